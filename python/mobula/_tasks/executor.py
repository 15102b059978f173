"""Runs the calls of a `concurrent.futures.Executor` as tasks."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from math import ceil, inf
from queue import Empty, SimpleQueue
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple

from .._runtime import pickling
from .._runtime.driver import current, status_of
from .._runtime.errors import MobulaError
from .._runtime.hints import P, T
from .._runtime.objects import ObjectRef, get
from .._runtime.options import TaskOptions
from .._runtime.session import Session
from .functions import RemoteFunction, task

if TYPE_CHECKING:
    from typing_extensions import Unpack

# The second task keeps a worker busy while the first result travels, and shows the autoscaler a demand.
TASKS_PER_WORKER = 2
RECOUNT_INTERVAL_S = 1.0
# The node keeps statistics for no more names than this.
NAMES_MAX = 1_024


class Executor(futures.Executor):
    """A `concurrent.futures.Executor` that runs each call as a task, with the options of `mobula.task`.

        with mobula.Executor(memory="2GB") as executor:
            print(list(executor.map(pow, [2, 3], [10, 2])))

    At most `max_workers` calls are in the cluster at a time, by default twice as many as its cores can run.
    These count as running. The others wait in this process, where they can be cancelled.
    """

    def __init__(self, max_workers: int | None = None, **options: Unpack[TaskOptions]) -> None:
        if max_workers is not None and (not isinstance(max_workers, int) or max_workers < 1):
            raise ValueError(f"`max_workers` must be a whole number of at least 1, not {max_workers!r}")
        self._max_workers = max_workers
        self._tasks = NamedTasks(_call, options)
        self._lock = threading.RLock()
        self._is_shut_down = False
        self._waiting: deque[_Call] = deque()
        # The thread exists while there are calls, so that a program waits for them before it exits.
        self._thread: threading.Thread | None = None
        # A task that has ended, or None for a new call.
        self._events: SimpleQueue[ObjectRef[Any] | None] = SimpleQueue()
        # Only the thread uses these.
        self._running: dict[ObjectRef[Any], futures.Future[Any]] = {}
        self._default_limit, self._counted_at = 0, -inf

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> futures.Future[T]:
        """Schedules `fn(*args, **kwargs)`. An argument that is an `ObjectRef` is replaced by its value.

        Raises `RuntimeError` after `shutdown`. All other errors are raised by the future.
        """
        future: futures.Future[T] = futures.Future()
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot submit a call to an executor that has been shut down")
            session = current()
            # A task that waits for a future does not say so, and would keep its cores from these calls.
            session.blocked()
            if self._thread is None:
                thread = threading.Thread(
                    target=self._run, args=[session], name="mobula-executor", daemon=False
                )
                thread.start()
                self._thread = thread
            self._waiting.append(_Call(future, session, fn, args, kwargs))
            self._events.put(None)
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        **newer: Any,
    ) -> Iterator[T]:
        """Like the built-in `map`. Each task makes `chunksize` calls, and `timeout` is for all of them.

        From Python 3.14 on, `buffersize` limits the tasks whose results have not been yielded yet.
        """
        if chunksize < 1:
            raise ValueError(f"`chunksize` must be at least 1, not {chunksize!r}")
        rows = zip(*iterables)
        chunks: Iterator[list[Any]] = iter(lambda: list(islice(rows, chunksize)), [])
        return _items_of(super().map(_Chunked(fn, len(iterables)), chunks, timeout=timeout, **newer))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Refuses further calls. `cancel_futures` cancels the calls that wait. The node keeps running."""
        cancelled = []
        with self._lock:
            self._is_shut_down, thread = True, self._thread
            if cancel_futures:
                cancelled = [call.future for call in self._waiting]
                self._waiting.clear()
        for future in cancelled:
            future.cancel()
            future.set_running_or_notify_cancel()
        if wait and thread is not None and thread is not threading.current_thread():
            thread.join()

    def _run(self, session: Session) -> None:
        with session.waiting():
            while True:
                self._start_waiting()
                with self._lock:
                    if not self._running and not self._waiting:
                        self._thread = None
                        return
                with suppress(Empty):
                    self._finish(self._events.get(timeout=RECOUNT_INTERVAL_S))

    def _start_waiting(self) -> None:
        while self._waiting and len(self._running) < self._limit():
            with self._lock:
                if not self._waiting:
                    return
                call = self._waiting.popleft()
            if call.future.set_running_or_notify_cancel():
                try:
                    ref = self._send(call)
                except BaseException as error:
                    call.future.set_exception(error)
                else:
                    self._running[ref] = call.future
                    ref._handle.when_settled(partial(self._events.put, ref))

    def _limit(self) -> int:
        if self._max_workers is not None:
            return self._max_workers
        session = Session.current
        if session is not None and monotonic() > self._counted_at + RECOUNT_INTERVAL_S:
            # If the node has ended, the calls report it.
            with suppress(MobulaError):
                self._default_limit = self._tasks.limit(session)
            self._counted_at = monotonic()
        return max(self._default_limit, 1)

    def _send(self, call: _Call) -> ObjectRef[Any]:
        # Without this, the calls that wait at `mobula.shutdown()` would start a new node.
        if call.session.ended:
            raise MobulaError(call.session.ended)
        function, args = call.function, call.args
        if isinstance(function, _Chunked):
            # The node replaces only references that are arguments themselves.
            args = tuple(chain.from_iterable(args[0]))
        # As in a pool of processes, a function may change the arrays that it is given.
        token = pickling.rules.set(pickling.Rules(shared_bytes_min=inf))
        try:
            return self._tasks.named(_name_of(function)).remote(function, *args, **call.kwargs)
        finally:
            pickling.rules.reset(token)

    def _finish(self, ref: ObjectRef[Any] | None) -> None:
        if ref is None:
            return
        future = self._running.pop(ref)
        try:
            result = get(ref, copy=True)
        except BaseException as error:
            future.set_exception(error)
        else:
            future.set_result(result)


class NamedTasks:
    """A task that runs functions for a library, under their names unless the options give one."""

    def __init__(self, function: Callable[..., Any], options: TaskOptions) -> None:
        self.task: RemoteFunction[..., ObjectRef[Any]] = task(function, **options)
        self.options = options
        self.by_name: dict[str, RemoteFunction[..., ObjectRef[Any]]] = {}

    def named(self, name: str) -> RemoteFunction[..., ObjectRef[Any]]:
        if self.options.get("name") or (name not in self.by_name and len(self.by_name) >= NAMES_MAX):
            return self.task
        if name not in self.by_name:
            self.by_name[name] = self.task.options(name=name)
        return self.by_name[name]

    def limit(self, session: Session) -> int:
        """Returns how many of these tasks keep the cluster busy."""
        cores = sum(node["cpus"] for node in status_of(session)["nodes"])
        return TASKS_PER_WORKER * max(ceil(cores / (self.options.get("cpus") or 1)), 1)


class _Call(NamedTuple):
    future: futures.Future[Any]
    session: Session
    function: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class _Chunked:
    """Calls a function several times, each time with the next `width` arguments."""

    def __init__(self, function: Callable[..., Any], width: int) -> None:
        self.function, self.width = function, width

    def __call__(self, *args: Any) -> list[Any]:
        return [self.function(*args[at : at + self.width]) for at in range(0, len(args), self.width)]


def _call(function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    return function(*args, **kwargs)


def _name_of(function: Any) -> str:
    if isinstance(function, _Chunked):
        return _name_of(function.function)
    if isinstance(function, partial):
        return _name_of(function.func)
    return str(getattr(function, "__name__", type(function).__name__))


def _items_of(chunks: Iterator[list[T]]) -> Iterator[T]:
    """Unlike `chain`, a generator can be closed, which cancels the remaining calls."""
    for chunk in chunks:
        yield from chunk
