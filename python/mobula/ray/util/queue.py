"""A queue that tasks and actors share."""

from __future__ import annotations

import queue
from collections.abc import Awaitable, Iterable, Mapping
from typing import Any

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
        _check_room(get(self.actor.put.remote(item, _patience(block, timeout))))

    async def put_async(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        _check_room(await self.actor.put.remote(item, _patience(block, timeout)))

    def put_nowait(self, item: Any) -> None:
        self.put(item, block=False)

    def put_nowait_batch(self, items: Iterable[Any]) -> None:
        """Adds all items, or none."""
        _check_room(get(self.actor.put_all.remote(list(items))))

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        return _taken(get(self.actor.take.remote(_patience(block, timeout))))[0]

    async def get_async(self, block: bool = True, timeout: float | None = None) -> Any:
        return _taken(await self.actor.take.remote(_patience(block, timeout)))[0]

    def get_nowait(self) -> Any:
        return self.get(block=False)

    def get_nowait_batch(self, num_items: int) -> list[Any]:
        """Takes this many items, or none."""
        if num_items < 0:
            raise ValueError(f"`num_items` cannot be negative, as {num_items} is")
        return _taken(get(self.actor.take_all.remote(num_items)))

    def shutdown(self, force: bool = False, grace_period_s: float = 5) -> None:
        """Ends the actor. Without `force`, the calls that were made before get some time."""
        if self.actor is not None:
            if not force:
                wait([self.actor.__ray_ready__.remote()], timeout=grace_period_s)
            kill(self.actor)
        self.actor = None


class _QueueActor:
    """A full or an empty queue is an answer and no exception, which would be recorded as a failure."""

    def __init__(self, maxsize: int) -> None:
        import asyncio

        self.maxsize = maxsize
        self.queue: asyncio.Queue[Any] = asyncio.Queue(maxsize)

    def qsize(self) -> int:
        return self.queue.qsize()

    def empty(self) -> bool:
        return self.queue.empty()

    def full(self) -> bool:
        return self.queue.full()

    async def put(self, item: Any, timeout: float | None = None) -> bool:
        """As in Ray, a reference arrives here as its value."""
        if timeout == 0:
            return self.put_all([item])
        return await _within(self.queue.put(item), timeout) is not None

    def put_all(self, items: list[Any]) -> bool:
        fits = not 0 < self.maxsize < self.qsize() + len(items)
        for item in items if fits else ():
            self.queue.put_nowait(item)
        return fits

    async def take(self, timeout: float | None) -> list[Any] | None:
        return self.take_all(1) if timeout == 0 else await _within(self.queue.get(), timeout)

    def take_all(self, count: int) -> list[Any] | None:
        return [self.queue.get_nowait() for _ in range(count)] if count <= self.qsize() else None


async def _within(waiting: Awaitable[Any], timeout: float | None) -> list[Any] | None:
    """Returns a list with the result, or None after the time."""
    import asyncio

    task = asyncio.ensure_future(waiting)
    try:
        # Before Python 3.12, `wait_for` can drop a result that arrives together with the timeout.
        await asyncio.wait([task], timeout=timeout)
        return [task.result()] if task.done() else None
    finally:
        task.cancel()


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
