"""A queue that tasks and actors share."""

from __future__ import annotations

import queue
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Callable

from .._objects import get, wait
from ..actor import ActorClass, kill


class Empty(queue.Empty):
    """The queue had too few items in time."""


class Full(queue.Full):
    """The queue had too little room in time."""


class Queue:
    """First in, first out, with the methods of `queue.Queue`. With `maxsize=0`, it has no bound.

    The items are in an actor, which has the `actor_options`. The queue can be passed to tasks and actors.
    """

    def __init__(self, maxsize: int = 0, actor_options: Mapping[str, Any] | None = None) -> None:
        self.maxsize = maxsize
        self.actor: Any = ActorClass(_QueueActor, actor_options or {}).remote(maxsize)

    def qsize(self) -> int:
        return int(get(self.actor.qsize.remote()))

    size = __len__ = qsize

    def empty(self) -> bool:
        return self.qsize() == 0

    def full(self) -> bool:
        return 0 < self.maxsize <= self.qsize()

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        _check_room(get(self.actor.put.remote(_patience(block, timeout), item)))

    async def put_async(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        _check_room(await self.actor.put.remote(_patience(block, timeout), item))

    def put_nowait(self, item: Any) -> None:
        self.put(item, block=False)

    def put_nowait_batch(self, items: Iterable[Any]) -> None:
        """Adds all items, or none."""
        _check_room(get(self.actor.put_all.remote(0, list(items))))

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        return _taken(get(self.actor.take.remote(_patience(block, timeout), 1)))[0]

    async def get_async(self, block: bool = True, timeout: float | None = None) -> Any:
        return _taken(await self.actor.take.remote(_patience(block, timeout), 1))[0]

    def get_nowait(self) -> Any:
        return self.get(block=False)

    def get_nowait_batch(self, num_items: int) -> list[Any]:
        """Takes this many items, or none."""
        if num_items < 0:
            raise ValueError(f"`num_items` cannot be negative, as {num_items} is")
        return _taken(get(self.actor.take.remote(0, num_items)))

    def shutdown(self, force: bool = False, grace_period_s: float = 5) -> None:
        """Ends the actor. Without `force`, the calls that were made before get some time."""
        if self.actor is not None:
            if not force:
                wait([self.actor.__ray_ready__.remote()], timeout=grace_period_s)
            kill(self.actor)
        self.actor = None


class _QueueActor:
    def __init__(self, maxsize: int) -> None:
        import asyncio

        self.maxsize, self.changed = maxsize, asyncio.Condition()
        self.items: deque[Any] = deque()

    async def qsize(self) -> int:
        return len(self.items)

    async def put(self, timeout: float | None, item: Any) -> bool:
        """As in Ray, a reference arrives here as its value."""
        return await self.put_all(timeout, [item])

    async def put_all(self, timeout: float | None, items: list[Any]) -> bool:
        async with self.changed:
            fits = await self._until(lambda: not 0 < self.maxsize < len(self.items) + len(items), timeout)
            self.items.extend(items if fits else ())
            return fits

    async def take(self, timeout: float | None, count: int) -> list[Any] | None:
        async with self.changed:
            has_enough = await self._until(lambda: len(self.items) >= count, timeout)
            return [self.items.popleft() for _ in range(count)] if has_enough else None

    async def _until(self, holds: Callable[[], bool], timeout: float | None) -> bool:
        """Also wakes the others, who run once the caller has changed the items."""
        import asyncio

        if not holds() and timeout != 0:
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self.changed.wait_for(holds), timeout)
        self.changed.notify_all()
        return holds()


def _patience(block: bool, timeout: float | None) -> float | None:
    if timeout is not None and timeout < 0:
        raise ValueError(f"`timeout` cannot be negative, as {timeout} is")
    return timeout if block else 0


def _check_room(had_room: bool) -> None:
    if not had_room:
        raise Full


def _taken(items: list[Any] | None) -> list[Any]:
    if items is None:
        raise Empty
    return items
