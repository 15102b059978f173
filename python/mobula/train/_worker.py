"""The process in which a training function runs."""

from __future__ import annotations

import atexit
import faulthandler
import gc
import io
import operator
import os
import pickle
import signal
import socket
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn

from .._runtime import pickling, raised, sources
from .._runtime.annotations import signature_of
from .._runtime.debugger import breakpoint_in_worker
from .._runtime.environment import Setup
from .._runtime.notes import note
from .._runtime.output import task_name
from .._runtime.session import Session
from . import _gpus, _multiprocessing
from ._relay import Guest
from .result import Checkpoint, Report

# After this time, a worker says which threads keep it from ending.
SLOW_EXIT_S = 10.0


class Worker:
    """The first argument of a training function."""

    def __init__(
        self, pipe: Guest, checkpoint: Checkpoint | None, device: str, further_devices: Sequence[str] = ()
    ) -> None:
        self._pipe = pipe
        #: The number of this worker, from 0.
        self.rank = int(os.environ["RANK"])
        #: The number of workers.
        self.size = int(os.environ["WORLD_SIZE"])
        #: How often the run has been restarted after a failure.
        self.restarts = int(os.environ["TORCHELASTIC_RESTART_COUNT"])
        #: `cpu`, or its own among the GPUs that it sees, such as `cuda:1`.
        self.device = device
        #: All its own devices, of which `device` is the first.
        self.devices = [device, *further_devices]
        #: The newest complete state, or the list of all shards; None at the first start.
        self.restored: Any = checkpoint and checkpoint.load()
        #: The step after that state.
        self.first_step = checkpoint.step + 1 if checkpoint else 0

    def report(self, step: int, *, state: Any = None, shard: Any = None, **metrics: Any) -> None:
        """Sends metrics to the driver, without waiting for other workers.

        A `state` from any one rank is enough to restart from. A `shard` counts once every rank has sent
        one for this step. Raises `SerializationError` for references and actor handles.

        If the gang is about to move, a report with a state or a shard ends the function with `SystemExit`.
        """
        if isinstance(step, Mapping):
            raise TypeError("`report` takes a step, and then metrics by name: `me.report(step, loss=loss)`")
        pickles = [
            None if part is None else pickling.standalone(part, "the state") for part in (state, shard)
        ]
        is_due = self._pipe.orders.is_due(step)
        self._pipe.send_bytes(_message("report", (Report(self.rank, step, metrics), *pickles)))
        if is_due and any(pickles):
            self._pipe.orders.pause()

    def should_save(self, step: int) -> bool:
        """Whether to report a state for this step, because a node is being drained or the gang can grow.

        All workers get the same answer for the same step, so they can collect the state together.

            if me.should_save(step) or step % 1000 == 0:
                me.report(step, shard=model.state_dict())
        """
        is_due = self._pipe.orders.is_due(operator.index(step))
        if is_due:
            self._pipe.orders.is_warned = True
        return is_due

    def gather(self, value: Any = None) -> list[Any]:
        """Waits until every worker has called this, and returns their values by rank.

        It passes through the driver and takes up to 0.1 s, so it suits small values and rare occasions.

            seed = me.gather(random.random())[0]
        """
        values = self._pipe.orders.gather(pickling.standalone(value, "the value"))
        return [pickle.loads(it) for it in values]


class Start(NamedTuple):
    """What the process learns from its agent."""

    #: Unpickling this makes the driver's modules available.
    modules: bytes
    setup: Setup
    depth: int
    devices: list[str]
    #: The numbers of the agent's handles for the function with its arguments, and for the checkpoint.
    work: int
    checkpoint: int


def main() -> None:
    """The program of a new interpreter, whose first argument is the descriptor of its socket."""
    connection = socket.socket(fileno=int(sys.argv[1]))
    connection.set_inheritable(False)
    del sys.argv[1:]
    faulthandler.enable()
    sys.breakpointhook = breakpoint_in_worker
    sources.adopt({}, may_unload=False)
    _run(connection)


def forked(connection: socket.socket) -> NoReturn:
    """The same for a fork of the agent. It must not return into the agent's code, so it ends by itself."""
    status = 1
    try:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        _seed_anew()
        _run(connection)
        threading._shutdown()  # type: ignore[attr-defined]
        atexit._run_exitfuncs()
        _flush_files()
        status = 0
    finally:
        os._exit(status)


def _run(connection: socket.socket) -> None:
    task_name.set(f"rank {os.environ['RANK']}")
    Session.current = session = Guest(connection)
    _multiprocessing.send_code_by_value()
    atexit.register(session.unread.report_all)
    try:
        value = _call(session)
        outcome = _message("stopped", None) if session.orders.is_warned else _message("done", value)
    except BaseException as error:
        # The driver is about to stop all workers, and this worker is already on its way out.
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        outcome = _message("raised", raised.pack(error, task_name.get()))
    session.send_bytes(outcome)
    # The others may still need the rendezvous of rank 0, and their errors would hide the cause of a failure.
    session.orders.is_released.wait()
    reminder = threading.Timer(SLOW_EXIT_S, _name_threads)
    reminder.daemon = True
    reminder.start()


def _call(session: Guest) -> Any:
    start: Start = session.next_order()
    session.setup, session.depth = start.setup, start.depth
    pickle.loads(start.modules)
    _gpus.choose(start.devices[0])
    with _gpus.watching(start.devices):
        return _call_function(session, start)


def _call_function(session: Guest, start: Start) -> Any:
    device, *further_devices = start.devices
    try:
        function, args = session.borrow(start.work)
    finally:
        start.setup.check_packages()
    worker = Worker(session, session.borrow(start.checkpoint), device, further_devices)
    try:
        return function(worker, *args) if signature_of(function).parameters else function()
    except SystemExit as exit:
        if exit.code:
            raise


def _seed_anew() -> None:
    """All forks would otherwise draw the same numbers, which new interpreters do not."""
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()
    if "torch" in sys.modules:
        sys.modules["torch"].default_generator.seed()


def _message(kind: str, content: Any) -> bytes:
    return pickling.standalone((kind, content), "the result" if kind == "done" else f"the {kind}")


def _name_threads() -> None:
    threads = [it.name for it in threading.enumerate() if not it.daemon and it is not threading.main_thread()]
    note(f"this worker ends after its exit hooks and its threads: {', '.join(threads) or 'none is left'}")


def _flush_files() -> None:
    """An interpreter that ends does this by closing them."""
    for value in gc.get_objects():
        if type(value) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with suppress(OSError, ValueError):
                value.flush()
