"""The main program of a worker process."""

from __future__ import annotations

import itertools
import os
import pickle
import signal
import socket
import sys
import threading
from collections import deque
from contextvars import copy_context
from queue import SimpleQueue
from time import perf_counter
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Callable

from .._actors.resident import Resident
from .._runtime import pickling, raised, sources
from .._runtime.debugger import breakpoint_in_worker
from .._runtime.errors import ActorExit, EndOfStream
from .._runtime.frames import (
    FIRST_NODE_ID,
    INLINE_BYTES_MAX,
    VERSION,
    CancelMode,
    Encoded,
    Notice,
    Request,
    frame,
)
from .._runtime.output import Output, name_output, task_name
from .._runtime.reservations import gpus
from .._runtime.session import Session, Value
from .calls import Calls
from .parts import Parts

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
        #: Each call with its values. The actor's own calls, such as timers, have negative numbers.
        self.queue: deque[tuple[int, Any]] = deque()
        self.arrivals: SimpleQueue[None] = SimpleQueue()
        self.outputs = Output(self, 1), Output(self, 2)
        self.pool: EventLoop | Threads | None = None
        self.futures: dict[int, Future[Any]] = {}
        self.announced_name = ""
        self.own_numbers = itertools.count(-1, -1)
        self.is_leaving = False
        self.has_gpus = bool(gpus())
        # The numbers of attempts.
        self.running: int | None = None
        self.cancelled: int | None = None
        self.reported_waiting: int | None = None
        self.cancel_mode = 0

    def serve(self) -> None:
        sys.stdout, sys.stderr = (output.as_text() for output in self.outputs)
        signal.signal(signal.SIGINT, self._interrupt)
        self.writer.send_now(frame(Request.HELLO, 0, (), VERSION))
        self.reader.start()
        while not self.ended:
            if self.arrivals.empty():
                self.inbox.serve_briefly(self.arrivals.empty)
            self.arrivals.get()
            self._run_next()
        # As at the end of a program, finalizers run and files are flushed.
        if hasattr(self, "calls"):
            del self.calls
        if Resident.current is not None:
            Resident.current.instance = None

    def notify(self, kind: int, number: int, values: list[Value]) -> None:
        if kind == Notice.RUN:
            self._enqueue(number, values)
        elif kind == Notice.RECALL:
            self._give_back(lambda queued: queued != number)
        elif kind == Notice.CANCEL:
            self._cancel(number, values[0][0][0])
        elif kind == Notice.SETUP:
            self.setup = pickle.loads(values[0][0])
            self.calls = Calls(self, self.setup, self.deliver)
            self.setup.apply()
        elif kind == Notice.RESUME:
            self.calls.saved = values[0][0]
        elif kind == Notice.LEAVE:
            self._stop_taking_calls()
            self._enqueue(0, None)

    def deliver(self, name: str, function: Callable[[], Any], is_urgent: bool) -> None:
        """Queues a call that the actor makes to itself."""
        with self.lock:
            if not self.is_leaving:
                append = self.queue.appendleft if is_urgent else self.queue.append
                append((next(self.own_numbers), (name, function)))
                self.arrivals.put(None)
                self.inbox.wake_main()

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
        if self.calls.resident is None and self.calls.keys is None and not self.is_leaving:
            self._stop_taking_calls()
            self.writer.send(frame(Request.LEFT, 0))

    def close(self, why: str) -> None:
        with self.lock:
            self.queue.clear()
        super().close(why)
        for future in list(self.futures.values()):
            future.cancel()
        if self.running is not None:
            self._interrupt_main(self.running)
        self.arrivals.put(None)

    def _enqueue(self, number: int, values: list[Value] | None) -> None:
        with self.lock:
            if self.is_leaving and number:
                return self.writer.send(frame(Request.RETURNED, number))
            self.queue.append((number, values))
        self.arrivals.put(None)

    def _run_next(self) -> None:
        with self.lock:
            if not self.queue:
                return
            number, values = self.queue.popleft()
        if number <= 0:
            return self._run_own(number, *values) if number else self._leave()
        began, first_child = perf_counter(), next(self.numbers)
        try:
            try:
                call = self.calls.prepare(number, values)
            finally:
                if task_name.get() != self.announced_name:
                    self._announce(number)
            if self.calls.is_async or self.calls.concurrency > 1:
                return self._run_concurrently(number, call)
            result = self._call(number, call)
        except BaseException as error:
            self._fail(number, error, began)
        else:
            # With the arguments released first, the caller's next object can reuse their warm pages.
            values.clear()
            del call
            self._succeed(number, result, began)
        if self.cancelled == number and not self.cancel_mode & CancelMode.SPARES_CHILDREN:
            for child in [n for n in self.pending.copy() if first_child < n < FIRST_NODE_ID]:
                self.writer.send(frame(Request.CANCEL, child))

    def _run_own(self, number: int, name: str, function: Callable[[], Any]) -> None:
        name_output(name)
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
            self._run_own(next(self.own_numbers), "the last checkpoint", resident.save)
            self._await_futures()
        self.writer.send(frame(Request.LEFT, 0))

    def _await_futures(self) -> None:
        if self.futures:
            from concurrent.futures import wait

            wait(list(self.futures.values()))

    def _stop_taking_calls(self) -> None:
        with self.lock:
            self.is_leaving = True
            self._give_back(lambda _: True)

    def _announce(self, number: int) -> None:
        """Tells the node the name of this call and of the following ones, for its timeline."""
        self.announced_name = task_name.get()
        name = self.announced_name[:200].encode(errors="replace")
        self.writer.send_now(frame(Request.BEGAN, number, [name]))

    def _call(self, number: int, call: Callable[[], Any]) -> Any:
        try:
            self.running = number
            self._interrupt()
            result = call()
            if type(result) is CoroutineType:
                import asyncio

                return asyncio.run(result)
            return result
        finally:
            self.running = None

    def _run_concurrently(self, number: int, call: Callable[[], Any]) -> None:
        from .._actors.concurrency import EventLoop, Threads

        self.pool = self.pool or (EventLoop if self.calls.is_async else Threads)(self.calls.concurrency)
        context, began = copy_context(), perf_counter()
        future = self.futures[number] = self.pool.submit(call)
        future.add_done_callback(lambda _: context.run(self._finish_future, number, began))

    def _finish_future(self, number: int, began: float) -> None:
        try:
            result = self.futures.pop(number).result()
        except BaseException as error:
            self._fail(number, error, began)
        else:
            self._succeed(number, result, began)

    def _succeed(self, number: int, result: Any, began: float) -> None:
        if number < 0:
            return self._end_lines()
        try:
            parts, handles = _encoded(result)
            references = self.numbers_of(handles) if handles else ()
        except Exception as error:
            return self._fail(number, error, began)
        self._answer(
            frame(Request.RESULT, number, parts, int((perf_counter() - began) * 1e6), (), references)
        )

    def _fail(self, number: int, error: BaseException, began: float) -> None:
        if isinstance(error, ActorExit) and self.calls.resident is not None:
            self._stop_taking_calls()
            return self._answer(frame(Request.EXIT, 0))
        if self.has_gpus:
            # After some errors, CUDA fails for the rest of the process.
            self.retire()
        packed = raised.pack(error, task_name.get())
        is_cancelled = self.cancelled == number or type(error).__name__ == "CancelledError"
        if not is_cancelled and not isinstance(error, EndOfStream):
            self._end_lines()
            report = "\0".join([task_name.get()[:200], *raised.texts(packed)]).encode(errors="replace")
            self.writer.send(frame(Request.FAILURE, 0, [report[:INLINE_BYTES_MAX]]))
        if number < 0:
            # Nobody waits for the result of a timer.
            return print(raised.texts(packed)[1], file=sys.stderr)
        self._answer(frame(Request.RAISED, number, [packed], int((perf_counter() - began) * 1e6)))

    def _end_lines(self) -> None:
        for output in self.outputs:
            if output.rest:
                output.write(b"\n")

    def _answer(self, answer: Any) -> None:
        self._end_lines()
        # The node blames a crash on the first unanswered call, so this cannot wait for a batch.
        self.writer.send_now(answer)

    def _give_back(self, is_wanted: Callable[[int], bool]) -> bool:
        """Returns queued calls to the node, and tells whether there were any."""
        with self.lock:
            returned = [number for number, _ in self.queue if is_wanted(number)]
            self.queue = deque(call for call in self.queue if not is_wanted(call[0]))
            for number in returned:
                if number > 0:
                    self.writer.send(frame(Request.RETURNED, number))
        return bool(returned)

    def _cancel(self, number: int, mode: int) -> None:
        if self._give_back(lambda queued: queued == number):
            return
        if (future := self.futures.get(number)) is not None:
            future.cancel()
        # An interrupt could leave the state of an actor half changed.
        elif self.calls.resident is None:
            if mode & CancelMode.FORCED and self.running == number:
                os.kill(os.getpid(), signal.SIGKILL)
            self.cancel_mode = mode
            self._interrupt_main(number)

    def _interrupt_main(self, number: int) -> None:
        self.cancelled = number
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    def _interrupt(self, *_: object) -> None:
        if self.running is not None and self.running == self.cancelled:
            self.running = None
            raise KeyboardInterrupt("the task was cancelled")


def _encoded(result: Any) -> pickling.Pickled:
    if type(result) is Parts:
        return (), result.handles
    return ([result], ()) if type(result) is Encoded else pickling.dumps(result, "the result")
