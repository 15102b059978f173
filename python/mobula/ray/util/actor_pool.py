"""Spreads values over a fixed set of actors."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any

from .._objects import get, wait

# Takes an actor and a value, and returns the reference of a call.
Submit = Callable[[Any, Any], Any]


class ActorPool:
    """Gives each value to an idle actor, and queues the values for which there is none.

    pool = ActorPool([Model.remote(), Model.remote()])
    list(pool.map(lambda model, text: model.score.remote(text), texts))
    """

    def __init__(self, actors: Iterable[Any]) -> None:
        # Libraries derive from this class, and use its attributes by Ray's names.
        self._idle_actors = list(actors)
        self._pending_submits: list[tuple[Submit, Any]] = []
        #: The index and the actor of each unread result, in the order of submission.
        self._future_to_actor: dict[Any, Any] = {}
        self._next_task_index = 0

    def map(self, fn: Submit, values: Iterable[Any]) -> Iterator[Any]:
        """Submits all values at once, and yields the results in their order. Earlier results are dropped."""
        return self._map(fn, values, self.get_next)

    def map_unordered(self, fn: Submit, values: Iterable[Any]) -> Iterator[Any]:
        """Like `map`, but yields each result as soon as it exists."""
        return self._map(fn, values, self.get_next_unordered)

    def submit(self, fn: Submit, value: Any) -> None:
        if self._idle_actors:
            ref = fn(self._idle_actors[-1], value)
            call = tuple(ref) if isinstance(ref, list) else ref
            self._future_to_actor[call] = self._next_task_index, self._idle_actors.pop()
            self._next_task_index += 1
        else:
            self._pending_submits.append((fn, value))

    def has_next(self) -> bool:
        """Whether a result has not been read yet."""
        return bool(self._future_to_actor)

    def get_next(self, timeout: float | None = None, ignore_if_timedout: bool = False) -> Any:
        """Returns the oldest result. Raises `TimeoutError`, or `StopIteration` if there is none."""
        return self._take(list(islice(self._future_to_actor, 1)), timeout, ignore_if_timedout)

    def get_next_unordered(self, timeout: float | None = None, ignore_if_timedout: bool = False) -> Any:
        """Like `get_next`, but returns any result."""
        return self._take(list(self._future_to_actor), timeout, ignore_if_timedout)

    def has_free(self) -> bool:
        return bool(self._idle_actors)

    def pop_idle(self) -> Any:
        """Removes an idle actor from the pool and returns it, or returns None."""
        return self._idle_actors.pop() if self._idle_actors else None

    def push(self, actor: Any) -> None:
        """Adds an actor. Raises `ValueError` if the pool has it already."""
        if actor in self._idle_actors or any(actor == busy[1] for busy in self._future_to_actor.values()):
            raise ValueError(f"{actor} already belongs to this pool")
        self._return_actor(actor)

    def _map(self, fn: Submit, values: Iterable[Any], take: Callable[[], Any]) -> Iterator[Any]:
        while self._future_to_actor:
            self._return_actor(self._future_to_actor.pop(next(iter(self._future_to_actor)))[1])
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
            self._return_actor(self._future_to_actor.pop(call)[1])
        if not ready:
            raise TimeoutError(f"no result arrived within {timeout} s")
        return get(call)

    def _return_actor(self, actor: Any) -> None:
        self._idle_actors.append(actor)
        if self._pending_submits:
            self.submit(*self._pending_submits.pop(0))
