"""The actor that holds one place in a gang, and runs each attempt in a process of its own."""

from __future__ import annotations

import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from queue import Empty, Queue
from typing import Any

from .._platform import IS_PORTABLE, host_id, process_group
from .._runtime import sources
from .._runtime.draining import DrainNotice
from .._runtime.driver import current, status
from .._runtime.frames import INLINE_BYTES_MAX
from .._runtime.objects import ObjectRef
from .._runtime.output import printer_pid, task_name
from ._relay import Relay
from ._worker import Start, forked

# The longest that a request to stop waits behind a poll.
POLL_S = 0.1
STOP_POLL_S = 0.01
OUTPUT_TIMEOUT_S = 1.0
# A worker with this many unread reports waits for the driver.
MESSAGES_MAX = 256
VISIBLE = "CUDA_VISIBLE_DEVICES"
ON_CPU = "ACCELERATE_USE_CPU"
PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from mobula.train._worker import main; main()"


class Agent:
    """Without a GPU it forks each attempt, so that a restart does not import the large libraries again.

    CUDA fails in a fork of a process that has used it, which an import may do. So an agent that forks hides
    all GPUs, and with a GPU each attempt is a new interpreter. The agent imports nothing of the user's,
    because modules may read the variables of torchrun when they are imported, as Lightning does.
    """

    def __init__(self, has_gpus: bool, imports: list[str]) -> None:
        self.has_gpus = has_gpus
        self.attempt: _Attempt | None = None
        self.drain: DrainNotice | None = None
        #: When this node stops, if it is being drained.
        self.drain_end: float | None = None
        # The node lists the variables of an `Env` there.
        self.sees_gpus = has_gpus or VISIBLE in os.environ.get("MOBULA_ENV_VARIABLES", "").split("=")
        if not self.sees_gpus:
            os.environ[VISIBLE] = ""
        # Nor do the libraries of macOS survive a fork.
        self.forks = not self.sees_gpus and not IS_PORTABLE
        for name in imports if self.forks else ():
            with suppress(ImportError):
                import_module(name)

    def address(self) -> tuple[str, int]:
        """Returns the name of this host, and a port that is free on it."""
        with socket.create_server(("127.0.0.1", 0)) as probe:
            return socket.gethostname(), probe.getsockname()[1]

    def join(self) -> tuple[str, int, str, list[str], str]:
        """Returns the fields of its `Member`. From now on, a drain of this node waits for the agent."""
        self.drain = self.drain or DrainNotice(self._note_drain)
        (host, port), node = self.address(), status()["node"]
        if not self.has_gpus:
            return host, port, host, [], node
        # Containers with one name may each have GPUs of their own.
        return host, port, f"{host} {host_id()}", os.environ.get(VISIBLE, "").split(","), node

    def start(
        self, environment: dict[str, str], inputs: list[ObjectRef[Any]], devices: list[str] | None = None
    ) -> None:
        """`inputs` are the function with its arguments, and the checkpoint."""
        session, self.inputs = current(), inputs
        if not self.sees_gpus and environment["WORLD_SIZE"] != "1":
            # Otherwise each worker of Hugging Face's `Trainer` would train a model of its own.
            environment.setdefault(ON_CPU, os.environ.get(ON_CPU, "true"))
        self.attempt = _Attempt(_fork if self.forks else _spawn, environment)
        # The path of the process already has the code, which may be large.
        setup, modules = session.setup._replace(code=b""), pickle.dumps(sources.digest(may_unload=False))
        devices = devices or ["cuda:0" if self.has_gpus else "cpu"]
        numbers = [ref._handle.number for ref in inputs]
        self.attempt.relay.tell(Start(modules, setup, session.depth, devices, *numbers))

    def poll(self) -> list[bytes]:
        """Returns the next pickled messages, if some come soon. The last message has the exit status."""
        assert self.attempt is not None
        messages = self.attempt.take(POLL_S)
        return self._news_of_drain() + messages

    def tell(self, kind: str, content: object) -> None:
        """Passes an order to the process, if there is one."""
        if self.attempt:
            self.attempt.relay.tell((kind, content), is_urgent=True)

    def finish(self) -> None:
        """Lets the process exit once its function has ended."""
        assert self.attempt is not None
        self.attempt.release()

    def stop(self, grace_s: float) -> list[bytes]:
        """Ends the processes of the attempt, first with SIGTERM. Returns their last messages."""
        attempt, self.attempt = self.attempt, None
        messages = attempt.stop(grace_s) if attempt else []
        return self._news_of_drain() + messages

    def _note_drain(self, left_s: float) -> None:
        self.drain_end = time.monotonic() + left_s

    def _news_of_drain(self) -> list[bytes]:
        return [] if self.drain_end is None else [pickle.dumps(("drain", self.drain_end - time.monotonic()))]


# The id of a process, and a function that waits for its exit status.
_Process = tuple[int, Callable[[], int]]


class _Attempt:
    """A process and its descendants.

    They stay in the agent's process group, so that the node counts their memory and ends them with the agent.
    """

    def __init__(self, start: Callable[..., _Process], environment: dict[str, str]) -> None:
        self.others = process_group()
        self.messages: Queue[bytes] = Queue(MESSAGES_MAX)
        self.has_exited = False
        (ours, theirs), (reading, writing) = socket.socketpair(), os.pipe()
        with theirs, open(writing, "wb"):
            self.pid, wait = start(theirs, writing, environment)
        self.relay = Relay(current(), ours, self._deliver)
        self.echo = _thread(_echo, reading, f"rank {environment['RANK']}", self.pid)
        self.watcher = _thread(self._watch, wait)

    def take(self, timeout_s: float) -> list[bytes]:
        try:
            taken = [self.messages.get(timeout=timeout_s)]
        except Empty:
            return []
        taken += [self.messages.get() for _ in range(self.messages.qsize())]
        for _ in taken:
            self.messages.task_done()
        return taken

    def release(self) -> None:
        """The process no longer needs to wait for the other workers."""
        self.relay.tell(("release", None), is_urgent=True)

    def stop(self, grace_s: float) -> list[bytes]:
        deadline, messages = time.monotonic() + grace_s, []
        _signal(self._processes(), signal.SIGTERM)
        self.release()
        while (processes := self._processes()) or self.watcher.is_alive():
            if time.monotonic() > deadline:
                _signal(processes, signal.SIGKILL)
            messages += self.take(STOP_POLL_S)
        self.echo.join(OUTPUT_TIMEOUT_S)
        return messages + self.take(0)

    def _processes(self) -> set[int]:
        # The process may have left the group.
        return process_group() - self.others | (set() if self.has_exited else {self.pid})

    def _deliver(self, message: bytes) -> None:
        self.messages.put(message)
        # States are large, and must not pile up here.
        if len(message) > INLINE_BYTES_MAX:
            self.messages.join()

    def _watch(self, wait: Callable[[], int]) -> None:
        code = wait()
        self.has_exited = True
        self.relay.close()
        self.messages.put(pickle.dumps(("exited", code)))


def _fork(connection: socket.socket, output: int, environment: dict[str, str]) -> _Process:
    pid = os.fork()
    if pid == 0:
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.environ.update(environment)
        forked(connection)
    return pid, lambda: os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def _spawn(connection: socket.socket, output: int, environment: dict[str, str]) -> _Process:
    process = subprocess.Popen(
        [sys.executable, "-u", "-c", PROGRAM, str(connection.fileno()), *sys.path],
        stdout=output,
        stderr=output,
        env={**os.environ, **environment},
        pass_fds=[connection.fileno()],
    )
    return process.pid, process.wait


def _signal(processes: set[int], number: int) -> None:
    for pid in processes:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def _thread(function: Callable[..., None], *args: Any) -> threading.Thread:
    thread = threading.Thread(target=function, args=args, daemon=True)
    thread.start()
    return thread


def _echo(descriptor: int, name: str, pid: int) -> None:
    task_name.set(name)
    printer_pid.set(pid)
    with open(descriptor, errors="replace") as lines:
        sys.stdout.writelines(lines)
