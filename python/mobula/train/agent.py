"""The actor that holds one place in a gang. It forks each attempt, so a restart repeats no imports."""

from __future__ import annotations

import inspect
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from importlib import import_module
from multiprocessing import Pipe
from typing import Any, Callable, NoReturn

from .._tasks import pickling, raised
from .._tasks.errors import WorkerCrashedError
from .._tasks.output import task_name
from .result import Checkpoint, Report

# The longest that a request to stop waits behind a poll.
POLL_S = 0.1
OUTPUT_TIMEOUT_S = 1.0


class Worker:
    """The argument of a training function."""

    def __init__(self, pipe: Any, checkpoint: Checkpoint | None, device: str) -> None:
        self._pipe = pipe
        self.rank = int(os.environ["RANK"])
        self.size = int(os.environ["WORLD_SIZE"])
        self.restarts = int(os.environ["TORCHELASTIC_RESTART_COUNT"])
        #: `cuda:0` or `cpu`.
        self.device = device
        #: The newest complete state, or the list of all shards; None at the first start.
        self.restored: Any = checkpoint and checkpoint.load()
        #: The step after that state.
        self.first_step = checkpoint.step + 1 if checkpoint else 0

    def report(self, step: int, *, state: Any = None, shard: Any = None, **metrics: Any) -> None:
        """Sends metrics to the driver, without waiting for other workers.

        A `state` from any one rank is enough to restart from. A `shard` counts once every rank has sent
        one for this step.
        """
        pickles = [
            None if part is None else pickling.standalone(part, "the state") for part in (state, shard)
        ]
        _send(self._pipe, "report", (Report(self.rank, step, metrics), *pickles))


class Agent:
    def __init__(self, function: Callable[..., Any], device: str, imports: list[str]) -> None:
        self.function, self.device = function, device
        self.pid: int | None = None
        for name in imports:
            with suppress(ImportError):
                import_module(name)

    def reset(self) -> tuple[str, int]:
        """Kills the current attempt. Returns the name of this host, and a port that is free on it."""
        if self.pid is not None:
            self._reap(self.pid)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            return socket.gethostname(), probe.getsockname()[1]

    def start(self, environment: dict[str, str], checkpoint: Checkpoint | None) -> None:
        self.name = f"rank {environment['RANK']}"
        (self.pipe, sender), (reading, writing) = Pipe(duplex=False), os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            os.environ.update(environment)
            self._run(sender, writing, checkpoint)
        sender.close()
        os.close(writing)
        self.echo = threading.Thread(target=_echo, args=(reading, self.name), daemon=True)
        self.echo.start()

    def poll(self) -> bytes | None:
        """Returns the next pickled message, if one comes soon. Raises if the process has died."""
        assert self.pid is not None
        # Its own children may keep the pipe open.
        has_ended = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        with suppress(EOFError, OSError):
            if self.pipe.poll(0 if has_ended else POLL_S):
                return self.pipe.recv_bytes()
            if not has_ended:
                return None
        code = self._reap(self.pid)
        how = f"signal {-code}" if code < 0 else f"exit status {code}"
        raise WorkerCrashedError(f"{self.name} on {socket.gethostname()} ended with {how}")

    def _reap(self, pid: int) -> int:
        self.pid = None
        os.kill(pid, signal.SIGKILL)
        _, status = os.waitpid(pid, 0)
        self.pipe.close()
        self.echo.join(OUTPUT_TIMEOUT_S)
        return os.waitstatus_to_exitcode(status)

    def _run(self, pipe: Any, output: int, checkpoint: Checkpoint | None) -> NoReturn:
        try:
            os.dup2(output, 1)
            os.dup2(output, 2)
            _send(pipe, "done", self._call(Worker(pipe, checkpoint, self.device)))
            # Rank 0 hosts the rendezvous, which the others may still need.
            threading.Event().wait()
        except BaseException as error:
            _send(pipe, "raised", raised.pack(error, self.name))
        finally:
            os._exit(1)

    def _call(self, worker: Worker) -> Any:
        try:
            return self.function(worker) if inspect.signature(self.function).parameters else self.function()
        except SystemExit as exit:
            if exit.code:
                raise


def _send(pipe: Any, kind: str, content: Any) -> None:
    pipe.send_bytes(pickling.standalone((kind, content), f"the {kind}"))


def _echo(descriptor: int, name: str) -> None:
    task_name.set(name)
    with open(descriptor, errors="replace") as lines:
        sys.stdout.writelines(lines)
