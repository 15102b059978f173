"""Generators as Ray has them.

Mobula's streams advance only as they are read. One of Ray's is a single task or call that runs to its end
unread, and can be retried. So it runs as an ordinary task, and leaves its items with a
*mailbox*: an actor that each process starts for the generators that it reads.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from .. import api
from .._runtime.driver import Driver, current
from .._runtime.session import Handle
from .._tasks.parts import split
from ._actor_table import OWN_PREFIX
from ._items import Item, node_of
from ._lineage import Lineage

# Pickles of all releases look for it here.
from ._mailbox import Mailbox as Mailbox
from ._mailbox import own_mailbox
from ._outlet import Outlet
from ._refs import ObjectRef, Part, adopted, has_failed, started

# How long the mailbox may take to send an item that it already has.
ARRIVAL_S = 1.0


class ObjectRefGenerator:
    """Yields a reference for each item of a remote generator, also with `async for`.

    If the generator fails, the last reference raises its exception. With `retries`, its lost items are
    computed again.
    """

    def __init__(self, start: Callable[[Outlet, Any], Any], ahead: int | None, retries: int = 0) -> None:
        ahead = ahead if ahead and ahead > 0 else None
        session = current()
        mailbox, key = own_mailbox(session), os.urandom(8)
        self._outlet = Outlet(mailbox, key, may_batch=ahead is None)
        # The generator must not send its first item before the mailbox knows it.
        opened = mailbox.open.remote(key, ahead)
        task = started(start(self._outlet, opened))
        self._lineage = Lineage(task, retries, key, mailbox)
        self._task = Part(split(task, 1)[0], task) if retries else task
        mailbox.end_with.remote(key, [self._task])
        # The end of a driver ends its tasks anyway.
        if ahead and not isinstance(session, Driver):
            mailbox.close_with.remote(key, node_of(session), os.getpid())
        # The mailbox does not read a failure, so it is still reported if nobody else does.
        self._name = self._task._handle.name = self._task._name
        self._index, self._has_ended = 0, False
        #: The unread items of `_next`, once the first of them has been read.
        self._batch: deque[Any] = deque()
        self._next: ObjectRef[Any] = self._request()

    def completed(self) -> ObjectRef[None]:
        """Returns a reference that is ready when the generator has ended, and raises its exception."""
        return self._task

    #: Libraries use this name.
    _generator_ref = property(completed)

    def next_ready(self) -> bool:
        """Whether `next` would return a reference without waiting."""
        return not self.is_finished() and self._next.done()

    def is_finished(self) -> bool:
        """Whether `next` would raise `StopIteration` without waiting."""
        if self._batch:
            return False
        self._watched()
        return self._has_ended or (self._next.done() and not api.get(self._next) and not self._has_failed())

    def __iter__(self) -> ObjectRefGenerator:
        return self

    def __next__(self) -> ObjectRef[Any]:
        if self._has_ended:
            raise StopIteration
        if items := self._batch or deque(api.get(self._next)):
            return self._advance(items, self._lineage.ref_of(self._index, items[0]))
        return self._last(StopIteration)

    def __aiter__(self) -> ObjectRefGenerator:
        return self

    async def __anext__(self) -> ObjectRef[Any]:
        from asyncio import to_thread

        if self._has_ended:
            raise StopAsyncIteration
        if not (items := self._batch or deque(await self._next)):
            return self._last(StopAsyncIteration)
        ref_of = partial(self._lineage.ref_of, self._index, items[0])
        return self._advance(items, ref_of() if isinstance(items[0], bytes) else await to_thread(ref_of))

    def __reduce__(self) -> Any:
        raise TypeError("a generator can be read only by the process that started it")

    def __del__(self) -> None:
        # The modules that this needs may be gone when the interpreter exits.
        with suppress(Exception):
            self._next._handle.mark_read()
            self._outlet.mailbox.close.remote(self._outlet.key)._handle.mark_read()

    @property
    def _handle(self) -> Handle:
        """With this, `_watched` and `_name`, `wait` treats it like a reference to its next item."""
        return self._next._handle

    def _watched(self) -> Handle:
        """Once the task has ended, its next item counts as ready, and is only a message away."""
        if self._task._handle.outcome is not None:
            self._next._watched().wait(ARRIVAL_S)
        return self._next._watched()

    def _request(self) -> ObjectRef[Any]:
        return adopted(self._outlet.mailbox.take.remote(self._outlet.key, self._index))

    def _advance(self, items: deque[Any], ref: ObjectRef[Any]) -> ObjectRef[Any]:
        self._batch, self._index = items, self._index + 1
        if len(items) == 1:
            self._next = self._request()
        items.popleft()
        return ref

    def _last(self, stop: type[Exception]) -> ObjectRef[Any]:
        self._has_ended = True
        if not self._has_failed():
            raise stop
        return self._task

    def _has_failed(self) -> bool:
        """The mailbox has seen the end of the task, so this process is about to."""
        self._task._watched().wait()
        return has_failed(self._task)


class DynamicObjectRefGenerator:
    """The result of a task with `num_returns="dynamic"`: the references to its items."""

    _lineage: Lineage | None = None

    def __init__(self, refs: list[Any], lineage: Lineage | None = None) -> None:
        #: With a lineage, each is an `Item` until it is first read.
        self._refs, self._lineage = refs, lineage

    def __iter__(self) -> Iterator[ObjectRef[Any]]:
        for index, item in enumerate(self._refs):
            if self._lineage is not None and not isinstance(item, ObjectRef):
                self._refs[index] = self._lineage.ref_of(index, item)
            yield self._refs[index]

    def __len__(self) -> int:
        return len(self._refs)


def dynamic_result(lineage: Lineage) -> ObjectRef[Any]:
    """A task has no reference to itself, so another one adds the lineage to its list of items."""
    result = Part(_lister.remote(split(lineage.task, 1)[0], lineage), lineage.task)
    result._handle.name = lineage.task._name
    return result


def _list(items: list[Item], lineage: Lineage) -> DynamicObjectRefGenerator:
    return DynamicObjectRefGenerator(items, lineage)


_lister = api.task(_list, cpus=0, name=f"{OWN_PREFIX}list")
