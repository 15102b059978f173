"""Finds out whether the timers of a key come to an end, once the input has ended."""

from __future__ import annotations

import json
from typing import Any

from .actors import Context
from .entries import Entries, Entry
from .errors import StreamStuck
from .setting import CANCEL_WAKE, FORGET, WAKE_AT, current

TIMERS_AFTER_END_MAX = 256


def timers_end(stage: Entries, entry: Entry, ctx: Context) -> bool:
    """Tries the timers of the running key on a copy of its state."""
    # What the windows of the copy find is of no interest.
    current.orders = None
    try:
        copied = stage.codec.load(json.loads(stage.encoded(ctx.key, entry.state)))
        return _rehearse(copied, set(entry.timers or ()), ctx)
    except StreamStuck:
        return False
    finally:
        current.orders = ctx._orders


def _rehearse(actor: Any, timers: set[int], real: Context) -> bool:
    """Fires the timers of an actor without any effect, and returns whether none is left in the end."""
    orders = real._orders
    for _ in range(TIMERS_AFTER_END_MAX + len(timers) + 1):
        for order, time in orders:
            if order == FORGET:
                return True
            if order == WAKE_AT:
                timers.add(time)
            elif order == CANCEL_WAKE:
                timers.discard(time)
        if not timers:
            return True
        ctx = Context()
        ctx.key, ctx.time, orders = real.key, min(timers), ctx._orders
        timers.remove(ctx.time)
        try:
            actor.wake(ctx)
        except Exception:
            orders.clear()
    return False
