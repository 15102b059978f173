"""What the actors of a `multiprocessing.Pool` compute, and the ways to wait for it.

The future of a chunk has a list with the outcome of each call: whether it has succeeded, and its result or
its packed exception.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import islice
from multiprocessing import TimeoutError
from typing import Any

from ..._runtime import raised
from ..._runtime.notes import warn
from ..._runtime.session import Session

Callback = Callable[[Any], object]


class PoolActor:
    def __init__(self, initializer: Callable[..., object] | None, arguments: tuple[Any, ...]) -> None:
        self.prepared, self.has_warned = _globals_of(initializer), False
        if initializer is not None:
            initializer(*arguments)

    def run(self, function: Callable[..., Any], calls: list[Any]) -> list[tuple[bool, Any]]:
        # Each function of a script arrives with globals of its own, which lack what the initializer has set.
        if (own := _globals_of(function)).get("__name__") == self.prepared.get("__name__"):
            own.update(self.prepared)
        before, outcomes = dict(own), []
        for arguments in calls:
            try:
                outcomes.append((True, function(*arguments)))
            except Exception as error:
                outcomes.append((False, raised.pack(error, "a pool")))
        # The function of a module has that module's globals, which last.
        module = sys.modules.get(own.get("__name__", ""))
        if not self.has_warned and own is not getattr(module, "__dict__", None):
            self._warn_of_assignment(before, own)
        return outcomes

    def _warn_of_assignment(self, before: dict[str, Any], after: dict[str, Any]) -> None:
        assigned = (name for name, it in after.items() if name not in before or before[name] is not it)
        # Python itself adds `__warningregistry__`.
        if name := next((it for it in assigned if not it.startswith("__")), None):
            self.has_warned = True
            remedy = "set it in the `initializer`, or move the function to a module"
            warn(f"a `Pool` forgets the assignment to the global `{name}` after each chunk: {remedy}")


class AsyncResult:
    """The result of `apply_async` or `map_async`. Its callback has run when it is ready."""

    def __init__(
        self,
        chunks: list[Future[Any]],
        callback: Callback | None,
        error_callback: Callback | None,
        *,
        is_single: bool = False,
    ) -> None:
        self._chunks, self._is_single = chunks, is_single
        self._callback, self._error_callback = callback, error_callback
        self._unfinished, self._lock, self._ready = len(chunks), threading.Lock(), threading.Event()
        self._value: Any = None
        self._error: BaseException | None = None
        for chunk in chunks:
            chunk.add_done_callback(self._count)
        if not chunks:
            self._finish()

    def get(self, timeout: float | None = None) -> Any:
        """Raises the first exception of the function, or `multiprocessing.TimeoutError`."""
        self.wait(timeout)
        if not self.ready():
            raise TimeoutError(f"the result did not arrive within {timeout} s")
        if self._error is not None:
            raise self._error
        return self._value

    def wait(self, timeout: float | None = None) -> None:
        with _lending_cores():
            self._ready.wait(timeout)

    def ready(self) -> bool:
        return self._ready.is_set()

    def successful(self) -> bool:
        if not self.ready():
            raise ValueError("the result is not ready: call `wait` first")
        return self._error is None

    def _count(self, chunk: Future[Any]) -> None:
        with self._lock:
            self._unfinished -= 1
            is_last = self._unfinished == 0
        if is_last:
            self._finish()

    def _finish(self) -> None:
        try:
            outcomes = [outcome for chunk in self._chunks for outcome in chunk.result()]
            self._error = next((raised.unpack(it) for is_result, it in outcomes if not is_result), None)
            self._value = outcomes[0][1] if self._is_single else [it for _, it in outcomes]
        except Exception as error:
            self._error = error
        try:
            if self._error is None and self._callback is not None:
                self._callback(self._value)
            if self._error is not None and self._error_callback is not None:
                self._error_callback(self._error)
        finally:
            self._ready.set()


class IMapIterator:
    """The results of `imap` or `imap_unordered`."""

    def __init__(self, chunks: Iterator[Future[Any]], processes: int, is_ordered: bool) -> None:
        self._chunks, self._is_ordered = chunks, is_ordered
        # A second chunk for each process keeps it busy while the first is read.
        self._submitted = list(islice(chunks, 2 * processes))
        self._unread: deque[tuple[bool, Any]] = deque()

    def next(self, timeout: float | None = None) -> Any:
        """Raises `multiprocessing.TimeoutError` after the time."""
        if not self._unread:
            self._unread += self._next_chunk(timeout).result()
        is_result, outcome = self._unread.popleft()
        return outcome if is_result else raised.unpack(outcome)

    def __iter__(self) -> IMapIterator:
        return self

    __next__ = next

    def _next_chunk(self, timeout: float | None) -> Future[Any]:
        if not self._submitted:
            raise StopIteration
        with _lending_cores():
            done, _ = wait(self._submitted[: 1 if self._is_ordered else None], timeout, FIRST_COMPLETED)
        if not done:
            raise TimeoutError(f"no result arrived within {timeout} s")
        self._submitted.remove(chunk := done.pop())
        self._submitted += islice(self._chunks, 1)
        return chunk


def _globals_of(function: Any) -> dict[str, Any]:
    if isinstance(function, partial):
        return _globals_of(function.func)
    code = function if hasattr(function, "__globals__") else type(function).__call__
    return getattr(code, "__globals__", {})


def _lending_cores() -> AbstractContextManager[Any]:
    return nullcontext() if Session.current is None else Session.current.waiting()
