"""The actor that keeps the items of generators until they are read. Each reading process starts one."""

from __future__ import annotations

import os
import threading
from collections import OrderedDict
from functools import lru_cache
from typing import Any

from .. import api
from .._actors.actors import actor
from .._runtime.driver import current
from .._runtime.notes import note
from .._runtime.options import CONCURRENCY_MAX, COUNT_MAX
from .._runtime.session import Session
from .._runtime.waiting import settled
from .._tasks.parts import Parts, split
from ._actor_table import OWN_PREFIX
from ._items import Item, Stored, node_of, stored_among
from ._nodes import own_node
from ._outlet import BATCH_BYTES, size_of
from ._refs import adopted, has_failed
from .exceptions import ObjectLostError

# The retry of an unfinished generator keeps this much of what has been read. Nobody knows which of those
# items are still in use, and all of a long stream would fill the store.
RECENT_BYTES_MAX = 1 << 30
READER_CHECK_S = 0.5


class _Items:
    """The items of one generator."""

    def __init__(self, ahead: int | None) -> None:
        import asyncio

        self.ahead, self.changed = ahead, asyncio.Condition()
        self.unread: dict[int, Item] = {}
        self.read, self.has_ended, self.is_closed = 0, False, False
        #: The sizes of the stored items that were read last.
        self.recent: OrderedDict[int, int] = OrderedDict()
        self.recent_bytes = 0
        #: What later attempts have yielded in the place of items that may be lost.
        self.repeated: dict[int, Stored] = {}
        #: How many calls wait for such an item.
        self.seekers = 0

    def pop_batch(self, first: int) -> list[Item]:
        """Backpressure counts each item that is read, so then a batch has only one."""
        batch: list[Item] = []
        room = 1 if self.ahead else BATCH_BYTES
        while room > 0 and (item := self.unread.pop(first + len(batch), None)) is not None:
            batch.append(item)
            room -= size_of(item)
        for index, stored in stored_among(batch, first).items():
            while self.recent_bytes >= RECENT_BYTES_MAX:
                self.recent_bytes -= self.recent.popitem(last=False)[1]
            self.recent[index] = stored.size
            self.recent_bytes += stored.size
        return batch

    async def replacement(self, task: api.ObjectRef[Any], index: int) -> Stored:
        """Waits for the retry of a running generator, or has a finished one run again."""
        while not self.has_ended or index in self.repeated:
            if index not in self.recent and index not in self.repeated:
                raise _lost(task, index, "its retry keeps only the items that were read last")
            async with self.changed:
                await self.changed.wait_for(lambda: self.has_ended or index in self.repeated)
            if (item := self.repeated.pop(index, None)) and await _exists(item.ref):
                return item
        repeated = None
        if await _exists(task):
            first, repeated = split(task, 2)
            first._handle.mark_read()
            await settled(repeated._watched())
        # It is here even if that run has failed after yielding it.
        if (item := self.repeated.pop(index, None)) and await _exists(item.ref):
            return item
        if repeated is None:
            raise _lost(task, index, "the generator has failed")
        kept: dict[int, Stored] = await adopted(repeated)
        if index not in kept:
            raise _lost(task, index, "the generator has not yielded it again")
        return kept[index]


class Mailbox:
    def __init__(self) -> None:
        self.generators: dict[bytes, _Items] = {}

    async def open(self, key: bytes, ahead: int | None) -> None:
        self.generators[key] = _Items(ahead)

    async def add(self, key: bytes, first: int, batch: list[Item]) -> dict[int, Stored]:
        """Returns when the generator may continue, with those of its items that it has to keep.

        The items of a retry take the place of unread items, which may be lost.
        """
        if (items := self.generators.get(key)) is None:
            return {}
        is_sought = items.has_ended and items.seekers > 0
        kept = {at: it for at, it in stored_among(batch, first).items() if is_sought or at in items.recent}
        items.repeated.update(kept)
        async with items.changed:
            if not items.has_ended and not items.is_closed:
                items.unread.update((at, it) for at, it in enumerate(batch, first) if at >= items.read)
            items.changed.notify_all()
            if ahead := items.ahead:
                await items.changed.wait_for(
                    lambda: items.has_ended or items.is_closed or first + 1 - items.read < ahead
                )
        return kept

    async def take(self, key: bytes, index: int) -> list[Item]:
        """Returns some items from `index` on, and an empty list after the last item."""
        if (items := self.generators.get(key)) is None:
            raise api.ObjectLostError("the items of this generator were lost with their process")
        async with items.changed:
            for passed in range(items.read, index):
                items.unread.pop(passed, None)
            items.read = index
            items.changed.notify_all()
            await items.changed.wait_for(lambda: items.has_ended or items.is_closed or index in items.unread)
            return items.pop_batch(index)

    async def replace(self, key: bytes, task: list[api.ObjectRef[Any]], index: int, checksum: int) -> Parts:
        """Returns the item that takes the place of a lost one, as its only part."""
        if (items := self.generators.get(key)) is None:
            items = self.generators[key] = _Items(None)
            items.has_ended = items.is_closed = True
        items.seekers += 1
        try:
            item = await items.replacement(task[0], index)
        finally:
            items.seekers -= 1
            await self._announce(key, items)
        if item.checksum != checksum:
            note(f"item {index} of {task[0]._name} was computed again, and differs from the lost one")
        parts = Parts(())
        parts.handles.append(item.ref._handle)
        return parts

    async def end_with(self, key: bytes, task: list[api.ObjectRef[Any]]) -> None:
        await settled(task[0]._watched())
        if items := self.generators.get(key):
            items.has_ended = True
            await self._announce(key, items)

    async def close_with(self, key: bytes, node: str, pid: int) -> None:
        """Ends the backpressure if the reader, which is a worker of `node`, dies."""
        import asyncio

        while node == node_of(current()) and (items := self.generators.get(key)):
            if items.has_ended or items.is_closed:
                return
            try:
                os.kill(pid, 0)
            except OSError:
                return await self.close(key)
            await asyncio.sleep(READER_CHECK_S)

    async def close(self, key: bytes) -> None:
        if items := self.generators.get(key):
            items.is_closed = True
            items.unread.clear()
            await self._announce(key, items)

    async def _announce(self, key: bytes, items: _Items) -> None:
        """Wakes the calls that wait for a generator, and forgets a generator that nobody needs."""
        if items.has_ended and items.is_closed and not items.seekers:
            del self.generators[key]
        async with items.changed:
            items.changed.notify_all()


Mailbox.__name__ = f"{OWN_PREFIX}Mailbox"
# Its pickle has this name in all releases.
Mailbox.__module__ = f"{__package__}._generators"

_starting = threading.Lock()


def own_mailbox(session: Session) -> api.ActorHandle:
    with _starting:
        return _started(session.identity)


@lru_cache(maxsize=1)
def _started(session: bytes) -> api.ActorHandle:
    options: Any = {"restarts": COUNT_MAX, "concurrency": CONCURRENCY_MAX, "prefer_node": own_node()["id"]}
    return actor(Mailbox, **options).remote()


async def _exists(ref: api.ObjectRef[Any]) -> bool:
    await settled(ref._watched())
    return not has_failed(ref)


def _lost(task: api.ObjectRef[Any], index: int, why: str) -> ObjectLostError:
    return ObjectLostError(f"item {index} of {task._name} was lost with its node, and {why}")
