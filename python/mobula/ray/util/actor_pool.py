"""Spreads values over a fixed set of actors."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Callable

from .._objects import get, wait

# Takes an actor and a value, and returns the reference of a call.
Submit = Callable[[Any, Any], Any]


class ActorPool:
    """Gives each value to an idle actor, and queues the values for which there is none.

    pool = ActorPool([Model.remote(), Model.remote()])
    list(pool.map(lambda model, text: model.score.remote(text), texts))
    """

    def __init__(self, actors: Iterable[Any]) -> None:
        self._idle = list(actors)
        self._queued: deque[tuple[Submit, Any]] = deque()
        #: The actor of each unread result, in the order of submission.
        self._busy: dict[Any, Any] = {}

    def map(self, fn: Submit, values: Iterable[Any]) -> Iterator[Any]:
        """Submits all values at once, and yields the results in their order. Earlier results are dropped."""
        return self._map(fn, values, self.get_next)

    def map_unordered(self, fn: Submit, values: Iterable[Any]) -> Iterator[Any]:
        """Like `map`, but yields each result as soon as it exists."""
        return self._map(fn, values, self.get_next_unordered)

    def submit(self, fn: Submit, value: Any) -> None:
        if self._idle:
            ref = fn(self._idle[-1], value)
            self._busy[tuple(ref) if isinstance(ref, list) else ref] = self._idle.pop()
        else:
            self._queued.append((fn, value))

    def has_next(self) -> bool:
        """Whether a result has not been read yet."""
        return bool(self._busy)

    def get_next(self, timeout: float | None = None, ignore_if_timedout: bool = False) -> Any:
        """Returns the oldest result. Raises `TimeoutError`, or `StopIteration` if there is none."""
        return self._take([next(iter(self._busy))] if self._busy else [], timeout, ignore_if_timedout)

    def get_next_unordered(self, timeout: float | None = None, ignore_if_timedout: bool = False) -> Any:
        """Like `get_next`, but returns any result."""
        return self._take(list(self._busy), timeout, ignore_if_timedout)

    def has_free(self) -> bool:
        return bool(self._idle)

    def pop_idle(self) -> Any:
        """Removes an idle actor from the pool and returns it, or returns None."""
        return self._idle.pop() if self._idle else None

    def push(self, actor: Any) -> None:
        """Adds an actor. Raises `ValueError` if the pool has it already."""
        if actor in self._idle or actor in self._busy.values():
            raise ValueError(f"{actor} already belongs to this pool")
        self._release(actor)

    def _map(self, fn: Submit, values: Iterable[Any], take: Callable[[], Any]) -> Iterator[Any]:
        while self._busy:
            self._release(self._busy.pop(next(iter(self._busy))))
        for value in values:
            self.submit(fn, value)
        return (take() for _ in iter(self.has_next, False))

    def _take(self, calls: list[Any], timeout: float | None, drops: bool) -> Any:
        if not calls:
            raise StopIteration("the pool has no more results")
        by_ref = {call[0] if isinstance(call, tuple) else call: call for call in calls}
        ready, _ = wait(list(by_ref), timeout=timeout)
        call = by_ref[ready[0]] if ready else calls[0]
        if ready or drops:
            self._release(self._busy.pop(call))
        if not ready:
            raise TimeoutError(f"no result arrived within {timeout} s")
        return get(call)

    def _release(self, actor: Any) -> None:
        self._idle.append(actor)
        if self._queued:
            self.submit(*self._queued.popleft())
