"""Submits programs to a cluster, as `mobula submit` does.

client = JobSubmissionClient()
job = client.submit_job(entrypoint="python train.py", runtime_env={"working_dir": "."})
print(client.get_job_status(job), client.get_job_logs(job))
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any
from urllib.parse import urlsplit

from .._runtime.env import Env
from .._runtime.finding import INVITATION_PREFIX, place_of
from .._runtime.node import find_binary
from .._runtime.notes import note
from ._missing import getattr_of, lacks
from ._program import CLIENT_PREFIX, JOB_VARIABLE, Here
from .runtime_env import _env_of
from .util import log_once

__getattr__ = getattr_of(__name__)

POLL_INTERVAL_S = 0.5
CANCELLED = "the job was cancelled"
# The shell starts below `python -m mobula.ray`, so that its programs can say `import ray`.
SHELL = ["python", "-m", "mobula.ray", "-c", "import os, sys; os.execvp('sh', ['sh', '-c', sys.argv[1]])"]


class JobStatus(str, Enum):
    """A job that waits for capacity is `RUNNING` too."""

    PENDING = "PENDING"
    RUNNING = "RUNNING"
    STOPPED = "STOPPED"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"

    def __str__(self) -> str:
        return self.value

    def is_terminal(self) -> bool:
        return self not in (JobStatus.PENDING, JobStatus.RUNNING)


@dataclass
class JobDetails:
    """`job_id` is the id for `mobula submit`. Only the process that has submitted a job knows its inputs."""

    job_id: str
    submission_id: str
    entrypoint: str | None = None
    metadata: Mapping[str, str] | None = None
    runtime_env: Mapping[str, Any] | None = None
    status: JobStatus = JobStatus.PENDING
    message: str | None = None
    driver_exit_code: int | None = None


JobInfo = JobDetails

#: The jobs of this process, by the invitation to their cluster and their `submission_id`.
_submitted: dict[str, dict[str, JobDetails]] = {}


class JobSubmissionClient:
    """`address` is an invitation. None, `"auto"` and a dashboard on this host mean the cluster of `ray.init`.

    Raises `ConnectionError` if there is none. The methods raise `RuntimeError` for an unknown job.
    """

    def __init__(self, address: str | None = None, *, metadata: Mapping[str, str] | None = None) -> None:
        self._invitation, self._metadata = _invitation(address), metadata or {}
        self._jobs = _submitted.setdefault(self._invitation, {})

    def submit_job(
        self,
        *,
        entrypoint: str,
        job_id: str | None = None,
        runtime_env: Mapping[str, Any] | None = None,
        metadata: Mapping[str, str] | None = None,
        submission_id: str | None = None,
        entrypoint_num_cpus: float | None = None,
        entrypoint_num_gpus: float | None = None,
        entrypoint_memory: int | None = None,
        entrypoint_resources: Mapping[str, float] | None = None,
    ) -> str:
        """Starts a command of the shell, and returns its id. A `submission_id` holds only in this process."""
        if entrypoint_resources:
            raise NotImplementedError(lacks("submit_job(entrypoint_resources=)"))
        if (submission_id := submission_id or job_id) in self._jobs:
            raise RuntimeError(f"the job {submission_id!r} exists already: choose another `submission_id`")
        needs = {"cpus": entrypoint_num_cpus, "gpus": entrypoint_num_gpus, "memory": entrypoint_memory}
        flags = [f"--{name}={amount}" for name, amount in needs.items() if amount]
        flags += _flags_of(_env_of(runtime_env, {}))
        flags.append(f"--env={JOB_VARIABLE}={json.dumps(dict(runtime_env or {}), default=os.fspath)}")
        id = self._run(*flags, "--detach", "--", *SHELL, entrypoint).strip()
        job = JobDetails(
            id, submission_id or id, entrypoint, {**self._metadata, **(metadata or {})}, runtime_env
        )
        self._jobs[job.submission_id] = job
        return job.submission_id

    def get_job_info(self, job_id: str) -> JobDetails:
        return self._read(job_id)[0]

    def get_job_status(self, job_id: str) -> JobStatus:
        return self.get_job_info(job_id).status

    def get_job_logs(self, job_id: str) -> str:
        return self._read(job_id)[1]

    async def tail_job_logs(self, job_id: str) -> AsyncIterator[str]:
        """Yields the output as it appears, until the job has ended."""
        shown = ""
        while True:
            job, output = await asyncio.to_thread(self._read, job_id)
            if output != shown:
                yield output.removeprefix(shown)
            if job.status.is_terminal():
                return
            shown = output
            await asyncio.sleep(POLL_INTERVAL_S)

    def list_jobs(self) -> list[JobDetails]:
        """Returns the jobs that this process has submitted. `mobula top --services` lists all."""
        if log_once("mobula.ray lists own jobs"):
            note("`list_jobs` has only the jobs of this process: `mobula top --services` lists all")
        return [self.get_job_info(id) for id in list(self._jobs)]

    def stop_job(self, job_id: str) -> bool:
        """Kills a job, and returns whether it was still running."""
        job = self.get_job_info(job_id)
        if not job.status.is_terminal():
            self._run(f"--cancel={job.job_id}")
        return not job.status.is_terminal()

    def delete_job(self, job_id: str) -> bool:
        """Makes this process forget a job that has ended. The cluster forgets it when it needs the room."""
        if not self.get_job_status(job_id).is_terminal():
            raise RuntimeError(f"the job {job_id} has not ended: stop it first")
        return self._jobs.pop(job_id, None) is not None

    def _read(self, job_id: str) -> tuple[JobDetails, str]:
        job = self._jobs.get(job_id) or JobDetails(job_id, job_id)
        shown = json.loads(self._run(f"--show={job.job_id}"))
        message = (
            shown["error"] or (shown["status"] and f"the job ended with exit code {shown['status']}") or None
        )
        found = {"status": _status_of(shown), "message": message, "driver_exit_code": shown["status"]}
        return replace(job, **found), shown["output"]

    def _run(self, *arguments: str) -> str:
        variables = {**os.environ, "MOBULA_INVITATION": self._invitation} if self._invitation else None
        state = [] if self._invitation else [f"--state={_launched_state()}"]
        command = [find_binary(), "submit", *state, *arguments]
        done = subprocess.run(command, env=variables, capture_output=True, encoding="utf-8")
        if done.returncode != 0:
            raise RuntimeError(done.stderr.strip().removeprefix("error: "))
        return done.stdout


def _invitation(address: str | None) -> str:
    """Returns an empty text for the cluster of a launcher."""
    address = (address or os.environ.get("RAY_ADDRESS") or "auto").removeprefix(CLIENT_PREFIX)
    if address.startswith(INVITATION_PREFIX):
        return address
    if address != "auto" and urlsplit(address).hostname not in ("localhost", "127.0.0.1", "::1"):
        raise ConnectionError(
            f"Mobula has no server for jobs at {address}: pass the result of `mobula invite`"
        )
    if invitation := Here.test_cluster or os.environ.get("MOBULA_INVITATION"):
        return invitation
    _launched_state()
    return ""


def _launched_state() -> str:
    if (launched := place_of((), may_search=True).launched) is None:
        raise ConnectionError("found no cluster for jobs: start one with `mobula run -- mobula node`")
    return launched.state


def _flags_of(env: Env | None) -> list[str]:
    if env is None:
        return []
    flags = [f"--env={name}={value}" for name, value in env.variables.items()]
    flags += [f"--package={it}" for it in env.packages] + [f"--lock={env.lock}"] * bool(env.lock)
    flags += ["--keep-installed"] * env.keep_installed
    if env.folder is not None:
        flags += [f"--folder={env.folder}", "--no-gitignore"]
        flags += ["--ignore-file=.gitignore"] * (".gitignore" in env._ignore_files)
        flags += [f"--exclude={it}" for it in [*_ignored_in(env.folder), *env.exclude]]
    return flags


def _ignored_in(folder: str) -> list[str]:
    """The command knows only `.gitignore`, so it gets the lines of the outermost `.rayignore` as patterns."""
    if not os.path.isfile(path := os.path.join(folder, ".rayignore")):
        return []
    with open(path, encoding="utf-8") as file:
        return [line for line in file.read().splitlines() if line.strip() and not line.startswith("#")]


def _status_of(shown: Mapping[str, Any]) -> JobStatus:
    if not shown["is_finished"]:
        return JobStatus.RUNNING
    if shown["error"] == CANCELLED:
        return JobStatus.STOPPED
    return JobStatus.SUCCEEDED if shown["status"] == 0 else JobStatus.FAILED
