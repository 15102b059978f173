"""Runs the handlers of a stage in one worker. It behaves like `features/streams/src/steps/actors`, and
`features/streams/src/python/stage.rs` is the other side.

A *cause* is the index of an event in its round. The timers that fire get the numbers after the events.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Container, Iterable
from copy import copy
from heapq import heappop, heappush
from math import inf
from typing import Any, Callable

from .actors import Context
from .entries import HIDDEN, NEVER, Entries, Entry
from .errors import StreamStuck, explained
from .events import encode_plain
from .setting import (
    CANCEL_WAKE,
    CLOSED,
    CLOSING,
    FINAL,
    FORGET,
    GAP,
    LEFT_OUT,
    REOPENED,
    WAKE_AT,
    Origin,
    current,
)

# How many timers may fire in one round, beyond one for each key. Each takes memory until the round ends.
TIMERS_MAX = 4 << 20
TIMERS_AFTER_END_MAX = 256
STATE_BYTES_MAX = 512 << 10


class Stage(Entries):
    def run(
        self,
        events: Iterable[Any],
        keys: list[str],
        times: list[int],
        lateness: dict[str, int],
        sends_once: bool = False,
        **rest: Any,
    ) -> list[str]:
        """Returns the outputs, and then a line about the round."""
        work = Round(self, len(keys), **rest)
        current.lateness, current.windows, current.keep = lateness["span"], lateness["windows"], self.keep
        current.orders, current.sends_once = work.ctx._orders, sends_once
        try:
            work.handle_all(events, keys, times)
        finally:
            current.orders = None
        self.changed.update(keys)
        return work.report()


class Round:
    def __init__(
        self,
        stage: Stage,
        count: int,
        watermark: int,
        until: int,
        unusual: list[list[Any]],
        skipped_timers: list[list[Any]],
        checked_keys: list[str] | None,
    ) -> None:
        self.stage, self.count, self.ctx = stage, count, Context()
        self.watermark, self.until = watermark, until
        #: The own time and the origin of each event that is late or has one, and whether it is skipped.
        self.unusual = {index: rest for index, *rest in unusual}
        self.skipped_timers = skipped_timers
        #: The keys whose states are checked after each handler. None stands for all.
        self.checked_keys = checked_keys
        #: The time and the key of each timer that has fired, and the cause that has set an overdue one.
        self.fired: list[tuple[int, str, int | None]] = []
        self.bad: list[tuple[int, str | None]] = []
        #: The overdue timers by key and time, each with that cause. All were set at the moment `now`.
        self.overdue: dict[str, dict[int, int]] = {}
        self.now = 0
        #: After the end of the input, whether the timers of a key come to an end.
        self.endings: dict[str, bool] = {}
        #: They have the names that `features/streams/src/steps/doubts.rs` gives them.
        self.doubts: Counter[str] = Counter()

    def handle_all(self, events: Iterable[Any], keys: list[str], times: list[int]) -> None:
        stage, ctx, overdue = self.stage, self.ctx, self.overdue
        entries, heap, position = stage.entries, stage.heap, stage.cursor.numbers
        cls, handle, keep = stage.cls, stage.cls.handle, stage.keep
        unusual = self.unusual if self.checked_keys == [] else range(self.count)
        for index, key, time, event in zip(range(len(keys)), keys, times, events):
            if overdue or (heap and heap[0][0] <= time):
                self._fire_before(index, key, time)
            position[0] = ctx._cause = index
            ctx.key, ctx.time, entry = key, time, entries.get(key)
            if entry is None or (keep and not entry.timers and time - entry.last_event >= keep):
                entry = entries[key] = Entry(cls(), time)
            elif entry.timers and stage.has_hidden_keys and HIDDEN in entry.timers:
                self._handle_for_hidden(index, entry, event, time)
                continue
            entry.last_event = time
            if entry.past or index in unusual:
                self._handle_unusual(index, entry, event, time)
                self._obey(entry, time, index)
                continue
            if type(entry.state) is str:
                stage.live(key, entry)
            try:
                handle(entry.state, event, ctx)
            except Exception as error:
                self._set_aside(f"{stage.name(key)} has refused it: {explained(error)}")
            if ctx._orders:
                self._obey(entry, time, index)
        self._fire_overdue()
        self._fire(self.until)

    def report(self) -> list[str]:
        ctx, stage = self.ctx, self.stage
        # If such a stage revises a window without asking, it has sent nothing for it so far.
        timers = range(self.count, self.count + len(self.fired)) if current.sends_once else ()
        report = {
            "timers": self.fired,
            "causes": ctx._causes,
            "results": [(index, tuple(window)) for index, window in ctx._results.items()],
            "expecting": [*ctx._asking, *timers],
            "bad": self.bad,
            "keys": len(stage.entries),
            "due": stage.due(),
            "doubts": dict(self.doubts),
        }
        return [*ctx._outputs, encode_plain(report)]

    def _handle_for_hidden(self, index: int, hidden: Entry, event: Any, now: int) -> None:
        key, orders = self.ctx.key, self.ctx._orders
        hiding = hidden.last_event, hidden.past, hidden.timers
        entry = self.stage.entries[key] = self._revived(hidden, index, now)
        entry.last_event = now
        self._handle_unusual(index, entry, event, now)
        if (
            entry is hidden
            and any(order == FINAL for order, _ in orders)
            and all((FINAL, time) in orders for order, time in orders if order == WAKE_AT)
            and not self.stage.open_ends(key, entry.state)
        ):
            # No `wake` is left that could forget the key again.
            entry.last_event, entry.past, entry.timers = hiding
            orders[:] = [it for it in orders if it[0] not in (WAKE_AT, CANCEL_WAKE, FORGET)]
        self._obey(entry, now, index)

    def _revived(self, entry: Entry, index: int, now: int) -> Entry:
        """Only an event from before a key was forgotten finds its state."""
        time = self.unusual.get(index, [now])[0]
        if self.stage.has_expired(entry, now, current.lateness):
            return Entry(self.stage.cls(), now)
        lost_until, hidden_at = entry.past[0] if entry.past else NEVER, entry.last_event
        if time >= hidden_at:
            lost_until, entry = hidden_at, Entry(self.stage.cls(), now)
        entry.past, entry.timers = (lost_until, hidden_at), None
        return entry

    def _handle_unusual(self, index: int, entry: Entry, event: Any, now: int) -> None:
        self.ctx.time, origin, is_skipped = self.unusual.get(index, (now, None, False))
        if is_skipped:
            self.bad.append((index, None))
            return
        current.origin = origin and Origin(**origin)
        current.is_revision, current.has_seen_revision = bool(origin and origin["revision"]), False
        self._call(entry, now, lambda actor: actor.handle(event, self.ctx))
        self.doubts["unseen_revision"] += current.is_revision and not current.has_seen_revision
        current.origin, current.is_revision = None, False

    def _fire_before(self, index: int, key: str, now: int) -> None:
        # Overdue timers wait for the other events of their moment, which so cause only one revision.
        if now > self.now:
            self._fire_overdue()
        self._fire(now)
        self._fire_overdue_of(key, self.unusual.get(index, [now])[0])

    def _fire(self, until: int) -> None:
        while (due := self.stage.due()) is not None and due <= until:
            time, key = heappop(self.stage.heap)
            timers = self.stage.entries[key].timers
            assert timers is not None
            timers.remove(time)
            self._wake(key, time, time, None)
            self._fire_overdue()

    def _fire_overdue(self) -> None:
        for key in list(self.overdue):
            self._fire_overdue_of(key, self.now)

    def _fire_overdue_of(self, key: str, until: int) -> None:
        while (timers := self.overdue.get(key)) and (time := min(timers)) <= until:
            self._wake(key, time, self.now, timers.pop(time))
        if not timers:
            self.overdue.pop(key, None)

    def _wake(self, key: str, time: int, now: int, root: int | None) -> None:
        stage, ctx = self.stage, self.ctx
        entry = stage.entries[key]
        stage.cursor.set_timer(time, key)
        ctx.key, ctx.time, ctx._cause = key, time, self.count + len(self.fired)
        self.fired.append((time, key, root))
        stage.changed.add(key)
        if [time, key] in self.skipped_timers:
            self.bad.append((ctx._cause, None))
            # Otherwise the next timer would meet the window at which this one has failed.
            lost_until, hidden_at = entry.past or (NEVER, NEVER)
            entry.past = max(lost_until, time), hidden_at
            return
        if len(self.fired) > TIMERS_MAX + len(stage.changed):
            problem = f"timers of {stage.kind} fire millions of times across a gap in event time"
            raise StreamStuck(f"{problem}: let a periodic timer end when its key is quiet")
        has_later_window = self._call_wake(entry, now, root is not None)
        if (
            now > self.watermark
            and any(it == WAKE_AT for it, _ in ctx._orders)
            and not self._timers_end(entry)
        ):
            ctx._orders[:] = [it for it in ctx._orders if it[0] != WAKE_AT]
            self.doubts["endless_timers"] += 1
        if has_later_window or (root is not None and (entry.timers or self.overdue.get(key))):
            # In time, the key would have been forgotten before the events that have set those timers.
            ctx._orders[:] = [it for it in ctx._orders if it[0] != FORGET]
        self._obey(entry, now, ctx._cause if root is None else root)

    def _call_wake(self, entry: Entry, now: int, is_overdue: bool) -> bool:
        """Returns whether a field that has closed a window has a later one."""
        ctx, doubts = self.ctx, self.doubts
        without_window = len(ctx._outputs) - len(ctx._results)
        current.is_timer, current.is_overdue, current.call = True, is_overdue, current.call + 1
        current.has_later_window = current.is_mixed = current.has_seen_lateness = False
        self._call(entry, now, lambda actor: actor.wake(ctx))
        current.is_timer = current.is_overdue = False
        if current.closed is not None:
            doubts["unsent_revision"] += current.unsent is not None and current.closed.revision > 0
            doubts["unseen_revision"] += self._is_final() and current.closed.revision > 0
            doubts["mixed_results"] += current.is_mixed
            current.closed, current.closings, current.unsent = None, [], None
        if is_overdue and not current.has_seen_lateness:
            doubts["repeated_timer"] += len(ctx._outputs) - len(ctx._results) > without_window
        return current.has_later_window

    def _call(self, entry: Entry, now: int, handler: Callable[[Any], object]) -> None:
        stage, key = self.stage, self.ctx.key
        is_checked = self.checked_keys is None or key in self.checked_keys
        before = None
        current.late_at = now if self.ctx.time < now else None
        current.lost_until = entry.past[0] if entry.past else None
        try:
            actor = stage.live(key, entry)
            before = stage.encoded(key, actor, copy(entry.kept)) if is_checked else None
            refusal = self._refusal_of(handler, actor)
            if (
                is_checked
                and (size := len(stage.encoded(key, actor, copy(entry.kept)).encode())) > STATE_BYTES_MAX
            ):
                raise StreamStuck(
                    f"the state of {stage.name(key)} would have {size} bytes, which is too large"
                )
        except StreamStuck as error:
            if not is_checked:
                raise
            entry.state, refusal = before or entry.state, str(error)
        current.late_at = current.lost_until = None
        if refusal is not None:
            self._set_aside(refusal)

    def _refusal_of(self, handler: Callable[[Any], object], actor: Any) -> str | None:
        try:
            handler(actor)
        except Exception as error:
            return f"{self.stage.name(self.ctx.key)} has refused it: {explained(error)}"
        return None

    def _obey(self, entry: Entry, now: int, root: int) -> None:
        key, orders, timers = self.ctx.key, self.ctx._orders, entry.timers or set()
        final_ends: Container[int] = ()
        if len(orders) > 1 or (orders and orders[0][0] == LEFT_OUT):
            self.doubts["left_out"] += (LEFT_OUT, 0) in orders
            final_ends = {end for order, end in orders if order == FINAL}
            self._seal_windows()
        if self.ctx.time < now and any(it == CANCEL_WAKE for it, _ in orders):
            self._spare_timers_of_windows(entry)
        for order, time in orders:
            # A handler that sets no timers closes its windows by itself.
            if order == WAKE_AT or (order == REOPENED and any(it == WAKE_AT for it, _ in orders)):
                if time in final_ends and not self._has_window_to_close(entry, time):
                    # A `wake` may count on a window, so the timer of a final one does not fire again.
                    continue
                if time <= now:
                    self.overdue.setdefault(key, {})[time], self.now = root, now
                elif time not in timers:
                    timers.add(time)
                    heappush(self.stage.heap, (time, key))
            elif order == CANCEL_WAKE:
                timers.discard(time)
                self.overdue.get(key, {}).pop(time, None)
            elif order == FORGET:
                self.overdue.pop(key, None)
                if any(it == CLOSED for it, _ in orders):
                    timers, self.stage.has_hidden_keys = {HIDDEN}, True
                    entry.hide(self.ctx.time, max((gap for it, gap in orders if it == GAP), default=0))
                else:
                    del self.stage.entries[key]
                break
        entry.timers = timers or None
        orders.clear()

    def _has_window_to_close(self, entry: Entry, time: int) -> bool:
        return any(end <= time for end in self.stage.open_ends(self.ctx.key, entry.state))

    def _is_final(self) -> bool:
        """Whether what the running handler sends cannot be revised."""
        return current.sends_once and self.ctx._cause not in self.ctx._asking

    def _seal_windows(self) -> None:
        """Makes the windows final that the handler has closed and sent without looking at the revision."""
        ctx, orders = self.ctx, self.ctx._orders
        has_sent = self._is_final() and ctx._causes[-1:] == [ctx._cause]
        if has_sent and (ends := [end for order, end in orders if order == CLOSED]):
            for field in [it for order, it in orders if order == CLOSING]:
                field._seal(max(ends))

    def _spare_timers_of_windows(self, entry: Entry) -> None:
        """A handler that cancels its previous timer does not expect an earlier event.

        That timer stays if it is at the end of an open window, or would be moved to before one.
        """
        orders, ends = self.ctx._orders, self.stage.open_ends(self.ctx.key, entry.state)
        latest = max((time for it, time in orders if it == WAKE_AT), default=inf)
        orders[:] = [
            (order, time)
            for order, time in orders
            if order != CANCEL_WAKE or not any(end == time or latest < end < time for end in ends)
        ]

    def _timers_end(self, entry: Entry) -> bool:
        key = self.ctx.key
        if key not in self.endings:
            # What the windows of the copy find is of no interest.
            current.orders = None
            try:
                copied = self.stage.codec.load(json.loads(self.stage.encoded(key, entry.state)))
                self.endings[key] = _rehearse(copied, set(entry.timers or ()), self.ctx)
            except StreamStuck:
                self.endings[key] = False
            current.orders = self.ctx._orders
        return self.endings[key]

    def _set_aside(self, reason: str) -> None:
        ctx = self.ctx
        self.bad.append((ctx._cause, reason))
        while ctx._causes and ctx._causes[-1] == ctx._cause:
            del ctx._causes[-1], ctx._outputs[-1]
            ctx._results.pop(len(ctx._outputs), None)
        ctx._orders.clear()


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
