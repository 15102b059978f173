"""The queue of jobs. A job is a Rust test program, a Python module, or all examples of the documentation."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from typing import NamedTuple

#: A job that takes longer is ended, so that its output is seen.
JOB_SECONDS_MAX = 30 * 60
#: Linux shares the cores evenly among sessions, so in one of its own a job would not outrank niced compilers.
OWN_GROUP = {"process_group": 0} if sys.version_info >= (3, 11) else {"start_new_session": True}


class Job(NamedTuple):
    name: str
    command: list[str]
    folder: str
    variables: dict[str, str]


class Result(NamedTuple):
    job: Job
    has_passed: bool
    output: str
    seconds: float
    processor_seconds: float

    def counts(self) -> tuple[int, int]:
        """Returns the numbers of tests that have passed and failed. A skipped test is among the first."""
        results = re.findall(r"^test result: \w+\. (\d+) passed; (\d+) failed", self.output, re.MULTILINE)
        passed, failed = (sum(int(result[column]) for result in results) for column in (0, 1))
        # For Rust's harness, a whole Python module is one test.
        module = re.search(r"^Ran (\d+) tests? in", self.output, re.MULTILINE)
        if module and self.has_passed:
            passed = int(module[1])
        return passed, max(failed, int(not self.has_passed))


class Queue:
    def __init__(self, at_once: int) -> None:
        self.at_once = at_once
        self.running: set[int] = set()

    def run(self, jobs: list[Job]) -> Iterator[Result]:
        """Starts the jobs in their order, and yields the results as they come."""
        pool = ThreadPoolExecutor(self.at_once)
        try:
            for future in as_completed([pool.submit(self.run_one, job) for job in jobs]):
                yield future.result()
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
            for group in list(self.running):
                kill(group)

    def run_one(self, job: Job) -> Result:
        # A pipe would stay open as long as any process that a test has left behind.
        with tempfile.TemporaryFile() as log:
            began = time.monotonic()
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            process = subprocess.Popen(job.command, cwd=job.folder, env=job.variables, **OWN_GROUP, **streams)
            self.running.add(process.pid)
            limit = threading.Timer(JOB_SECONDS_MAX, kill, [process.pid])
            limit.daemon = True
            limit.start()
            _, status, usage = os.wait4(process.pid, 0)
            limit.cancel()
            self.running.discard(process.pid)
            process.returncode = os.waitstatus_to_exitcode(status)
            log.seek(0)
            output = log.read().decode(errors="replace")
        if process.returncode < 0:
            output += f"\nended by signal {-process.returncode}; the limit is {JOB_SECONDS_MAX} s\n"
        seconds = time.monotonic() - began
        return Result(job, process.returncode == 0, output, seconds, usage.ru_utime + usage.ru_stime)


def kill(group: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)
