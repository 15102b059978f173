"""Sends the items of a running generator to its mailbox.

A generator waits until each item has arrived, so that its crash loses none. Only a generator that has yielded
many items in quick succession continues at once, and its items travel in batches.
"""

from __future__ import annotations

import os
import threading
from collections.abc import AsyncIterable, Iterable
from functools import lru_cache
from time import monotonic
from typing import Any, NamedTuple

from .. import api
from .._runtime.clock import Clock
from .._tasks.parts import Parts
from ._items import Item, Stored, packed

# Batches begin after this many items.
UNBATCHED_ITEMS = 32
# An item waits this long for others. An item that took longer to compute does not wait.
BATCH_S = 0.001
# A batch ends with the item that reaches this size.
BATCH_BYTES = 32 << 10
# What an item counts besides its pickle.
ITEM_BYTES = 64


class Outlet(NamedTuple):
    """Where a running generator leaves its items."""

    mailbox: api.ActorHandle
    key: bytes
    may_batch: bool = False

    def send_all(self, items: Iterable[Any], is_replaceable: bool) -> Parts | None:
        """Returns the result of the task."""
        sender = _Sender(self, is_replaceable)
        try:
            for item in items:
                if sender.add(item):
                    sender.keep(api.get(sender.flush()))
        finally:
            sender.keep(api.get(sender.flush()))
        return sender.result()

    async def send_all_async(self, items: AsyncIterable[Any], is_replaceable: bool) -> Parts | None:
        sender = _Sender(self, is_replaceable)
        try:
            async for item in items:
                if sender.add(item):
                    sender.keep([await sent for sent in sender.flush()])
        finally:
            sender.keep([await sent for sent in sender.flush()])
        return sender.result()


def size_of(item: Item) -> int:
    """A reference ends its batch, so that the batch keeps no large value alive after it was read."""
    return len(item) + ITEM_BYTES if isinstance(item, bytes) else BATCH_BYTES


class _Sender:
    """The items of one attempt that have not arrived yet."""

    def __init__(self, outlet: Outlet, is_replaceable: bool) -> None:
        self.is_replaceable = is_replaceable
        self.outlet, self.session = outlet, outlet.mailbox._mobula_handle.session
        self.lock = threading.Lock()
        self.unsent: list[Item] = []
        self.sent: list[api.ObjectRef[Any]] = []
        #: The items that it keeps, because they may have to replace lost ones.
        self.repeated: dict[int, Stored] = {}
        self.sent_items = self.unconfirmed_bytes = 0
        #: When the generator began to compute its next item.
        self.resumed = monotonic()

    def add(self, value: Any) -> bool:
        """Returns whether the generator has to wait for `flush` now."""
        item = packed(value, self.session, self.is_replaceable)
        with self.lock:
            is_first = not self.unsent
            self.unsent.append(item)
        self.unconfirmed_bytes += size_of(item)
        began, self.resumed = self.resumed, monotonic()
        is_quick = self.sent_items >= UNBATCHED_ITEMS and self.resumed - began < BATCH_S
        if not (self.outlet.may_batch and is_quick and self.unconfirmed_bytes < BATCH_BYTES):
            return True
        if is_first:
            _clock(os.getpid()).at(self.resumed + BATCH_S, self._send)
        return False

    def flush(self) -> list[api.ObjectRef[Any]]:
        """Returns the calls after which all items have arrived."""
        self._send()
        sent, self.sent, self.unconfirmed_bytes = self.sent, [], 0
        return sent

    def keep(self, answers: list[dict[int, Stored]]) -> None:
        for items in answers:
            self.repeated.update(items)
        self.resumed = monotonic()

    def result(self) -> Parts | None:
        return Parts([None, self.repeated]) if self.is_replaceable else None

    def _send(self) -> None:
        with self.lock:
            if self.unsent:
                mailbox, key, _ = self.outlet
                self.sent.append(mailbox.add.remote(key, self.sent_items, self.unsent))
                self.sent_items, self.unsent = self.sent_items + len(self.unsent), []


@lru_cache(maxsize=1)
def _clock(process: int) -> Clock:
    clock = Clock()
    clock.start()
    return clock
