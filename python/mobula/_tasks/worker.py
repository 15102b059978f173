"""The main program of a worker process."""

from __future__ import annotations

import os
import pickle
import signal
import socket
import sys
import threading
from collections.abc import Callable
from contextvars import copy_context
from time import perf_counter
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from .._actors.resident import Resident
from .._runtime import sources
from .._runtime.debugger import breakpoint_in_worker
from .._runtime.environment import PRIVATE_VARIABLE
from .._runtime.errors import ActorDiedError, ActorExit
from .._runtime.frames import FIRST_NODE_ID, VERSION, CancelMode, Notice, Request, frame
from .._runtime.handle import running_call
from .._runtime.output import name_output
from .._runtime.poison import end_if_poisoned, is_poisoned
from .._runtime.reservations import gpus
from .._runtime.session import Session, Value
from .answers import Answers
from .backlog import LEAVE, Backlog
from .calls import Calls
from .channels import Channel, Channels, Offer

if TYPE_CHECKING:
    from concurrent.futures import Future

    from .._actors.concurrency import EventLoop, Threads


def main() -> None:
    connection = socket.socket(fileno=os.dup(1))
    os.dup2(2, 1)
    sys.breakpointhook = breakpoint_in_worker
    sources.adopt({}, may_unload=False)
    Session.current = worker = Worker(connection)
    worker.serve()


class Worker(Session):
    """Runs calls on the main thread, while the reading thread cancels them or gives them back."""

    calls: Calls
    has_cores = True

    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection)
        self.has_private_node = bool(os.environ.get(PRIVATE_VARIABLE))
        self.backlog = Backlog(self)
        self.callers = Channels(self)
        self.answers = Answers(self, self.callers)
        self.pool: EventLoop | Threads | None = None
        self.futures: dict[int, Future[Any]] = {}
        #: Its actor is about to restart.
        self.has_failed = False
        #: The `running_call` of each of these futures, and that of the latest call.
        self.parents: dict[int, int] = {}
        self.latest_parent = 0
        self.has_gpus = bool(gpus())
        # The numbers of attempts.
        self.running: int | None = None
        self.cancelled: int | None = None
        self.reported_waiting: int | None = None
        self.cancel_mode = 0

    def serve(self) -> None:
        sys.stdout, sys.stderr = (output.as_text() for output in self.answers.outputs)
        signal.signal(signal.SIGINT, self._interrupt)
        self.writer.send_now(frame(Request.HELLO, 0, (), VERSION))
        self.reader.start()
        while not self.ended:
            self._take_turn()
        # As at the end of a program, finalizers run and files are flushed.
        if hasattr(self, "calls"):
            del self.calls
        if Resident.current is not None:
            Resident.current.instance = None

    def notify(self, kind: int, number: int, values: list[Value]) -> None:
        if kind == Notice.RUN:
            self.backlog.add(number, values)
        elif kind == Notice.RECALL:
            self._recall(number)
        elif kind == Notice.CANCEL:
            self._cancel(number, values[0][0][0])
        elif kind == Notice.SETUP:
            self.setup = pickle.loads(values[0][0])
            self.calls = Calls(self, self.setup, self.backlog.add_own)
            self.setup.apply()
            sources.keep(self.setup.snapshots or {})
            if number:
                self.enable_channels()
        elif kind == Notice.RESUME:
            self.calls.saved = values[0][0]
        elif kind == Notice.STORED and self.calls.resident is not None:
            self.calls.resident.checkpoints.stored = number
        elif kind == Notice.NOT_STORED and self.calls.resident is not None:
            self.calls.resident.checkpoints.refused = number
        elif kind == Notice.LEAVE:
            self._stop_taking_calls()
            self.backlog.add(LEAVE, None)

    def begin_wait(self) -> None:
        if not self.has_cores:
            return
        if Resident.current is not None:
            Resident.current.lender.begin_wait()
        elif (running := self.running) is not None and running != self.reported_waiting:
            self.reported_waiting = running
            self.writer.send(frame(Request.WAITING, running))

    def end_wait(self) -> None:
        if self.has_cores and Resident.current is not None:
            Resident.current.lender.end_wait()

    def retire(self) -> None:
        if self.calls.resident is None and self.calls.keys is None and not self.backlog.is_closed:
            self._stop_taking_calls()
            self.writer.send(frame(Request.LEFT, 0))

    def fail_run(self, number: int) -> None:
        if self.backlog.is_closed:
            return
        self.has_failed = True
        self._stop_taking_calls()
        for other, future in list(self.futures.items()):
            if other != number:
                future.cancel()
        self.writer.send(frame(Request.LEFT, 0))

    def close(self, why: str) -> None:
        self.backlog.clear()
        self.callers.end_all()
        # This writes their reports, also of those that have just ended. The node still reads them.
        self.writer.send_now(b"")
        super().close(why)
        for future in list(self.futures.values()):
            future.cancel()
        if self.running is not None:
            self._interrupt_main(self.running)
        self.backlog.wake()

    def _take_turn(self) -> None:
        """Runs the calls on channels, and then the first queued call, which may have followed one of them."""
        backlog, callers = self.backlog, self.callers
        first = backlog.first()
        if first is None or callers.open:
            events = self.inbox.serve_briefly(backlog.first)
            for descriptor, _ in events:
                if descriptor in callers.open and (channel := callers.begin(descriptor)):
                    self._run(channel.number, [(channel.memory, ()), *channel.code], channel)
            if not events and first is None and Resident.current is None:
                # A channel for tasks keeps their resources, so it ends when its driver pauses.
                callers.end_idle()
        if first is None:
            if not callers.open and not self.ended:
                backlog.wait()
        elif backlog.take(first):
            number, values = first
            if number > 0:
                return self._run(number, values, None)
            self._leave() if number == LEAVE else self._run_own(number, *values)

    def _run(self, number: int, values: list[Any], channel: Channel | None) -> None:
        began, first_child = perf_counter(), next(self.numbers)
        self.latest_parent = first_child
        running_call.set(first_child)
        try:
            try:
                call = self.calls.prepare(number, values)
            finally:
                self.answers.announce(number, channel)
            if isinstance(call, Offer):
                return self.callers.accept(number, call)
            if self.calls.is_async or self.calls.concurrency > 1:
                return self._run_concurrently(number, call)
            result = self._call(number, call)
            # With the arguments released first, the caller's next object can reuse their warm pages.
            values.clear()
            del call
            self.answers.succeed(number, result, began)
        except BaseException as error:
            self._fail(number, error, began)
        if self.cancelled == number and not self.cancel_mode & CancelMode.SPARES_CHILDREN:
            for child in self.pending.copy().values():
                if first_child < child.number < FIRST_NODE_ID:
                    child.cancel()

    def _run_own(self, number: int, name: str, function: Callable[[], Any]) -> None:
        name_output(name)
        running_call.set(0)
        if self.pool is not None:
            return self._run_concurrently(number, function)
        try:
            self._call(number, function)
        except BaseException as error:
            self._fail(number, error, perf_counter())

    def _leave(self) -> None:
        """Sends the last state of an actor that moves, once its running calls have ended."""
        resident = self.calls.resident
        self._await_futures()
        if resident is not None and resident.keeps_state and resident.instance is not None:
            self._run_own(next(self.backlog.own_numbers), "the last checkpoint", resident.checkpoints.save)
            self._await_futures()
        if resident is not None:
            resident.report_dropped_timers()
        self.writer.send(frame(Request.LEFT, 0))

    def _await_futures(self) -> None:
        if self.futures:
            from concurrent.futures import wait

            wait(list(self.futures.values()))

    def _stop_taking_calls(self) -> None:
        with self.lock:
            self.backlog.close()
            self.callers.end_all()

    def _call(self, number: int, call: Callable[[], Any]) -> Any:
        try:
            self.running = number
            if self.cancelled == number:
                self._interrupt()
            result = call()
            if type(result) is CoroutineType:
                from .._actors.concurrency import run_coroutine

                return run_coroutine(result)
            return result
        finally:
            self.running = None

    def _run_concurrently(self, number: int, call: Callable[[], Any]) -> None:
        from .._actors.concurrency import EventLoop, Threads

        self.pool = self.pool or (EventLoop if self.calls.is_async else Threads)(self.calls.concurrency)
        context, began = copy_context(), perf_counter()
        self.parents[number] = running_call.get()

        def watch(future: Future[Any]) -> None:
            self.futures[number] = future
            future.add_done_callback(lambda _: context.run(self._finish_future, number, began))
            if self.has_failed:
                future.cancel()

        self.pool.submit(call, watch)

    def _finish_future(self, number: int, began: float) -> None:
        future = self.futures.pop(number)
        del self.parents[number]
        if future.cancelled() and self.has_failed:
            return self._abandon(number, getattr(future, "has_begun", False), began)
        # Raising it again would give it a frame that holds the future, and so keep the locals of the call.
        if not future.cancelled() and (failure := future.exception()) is not None:
            return self._fail(number, failure, began)
        try:
            self.answers.succeed(number, future.result(), began)
        except BaseException as error:
            self._fail(number, error, began)

    def _abandon(self, number: int, has_begun: bool, began: float) -> None:
        """Ends a call of an actor that restarts because of another call."""
        if has_begun:
            why = "the actor restarts, because another call has left a state that cannot be stored"
            self._fail(number, ActorDiedError(why), began)
        elif number > 0:
            self.writer.send(frame(Request.RETURNED, number))

    def _fail(self, number: int, error: BaseException, began: float) -> None:
        if isinstance(error, ActorExit) and self.calls.resident is not None:
            self._stop_taking_calls()
            self.answers.end_lines()
            return self.writer.send_now(frame(Request.EXIT, 0))
        resident = self.calls.resident
        if self.calls.keys is not None or (resident is not None and resident.instance is not None):
            end_if_poisoned(error)
        elif self.has_gpus or is_poisoned(error):
            # A task has no state to lose, so its caller gets the error, and the next task a new process.
            self.retire()
        self.answers.fail(number, error, began, is_cancelled=self.cancelled == number)

    def _recall(self, first: int) -> None:
        with self.lock:
            # A call on a channel may precede the call that the node takes for the first.
            self.backlog.give_back(lambda queued: queued != first or bool(self.callers.open))
            if Resident.current is None:
                self.callers.end_idle()
            else:
                self.callers.end_all()

    def _cancel(self, number: int, mode: int) -> None:
        if self.backlog.give_back(lambda queued: queued == number):
            return
        parent = self.latest_parent if self.running == number else self.parents.get(number)
        if (future := self.futures.get(number)) is not None:
            future.cancel()
            return self._cancel_children(parent, mode)
        if (channel := self.callers.by_number.get(number)) is not None:
            self.callers.end(number)
            if not channel.is_running:
                return
        # An interrupt could leave the state of an actor half changed.
        if self.calls.resident is None:
            if mode & CancelMode.FORCED and self.running == number:
                os.kill(os.getpid(), signal.SIGKILL)
            self.cancel_mode = mode
            self._interrupt_main(number)
        elif self.running == number:
            self._cancel_children(parent, mode)

    def _cancel_children(self, parent: int | None, mode: int) -> None:
        if parent and not mode & CancelMode.SPARES_CHILDREN:
            for child in self.pending.copy().values():
                if child.parent == parent:
                    child.cancel()

    def _interrupt_main(self, number: int) -> None:
        self.cancelled = number
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    def _interrupt(self, *_: object) -> None:
        if self.running is not None and self.running == self.cancelled:
            self.running = None
            raise KeyboardInterrupt("the task was cancelled")
