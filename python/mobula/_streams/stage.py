"""Runs the handlers of a stage in one worker. It behaves like `features/streams/src/steps/actors`, and
`features/streams/src/python/stage.rs` is the other side.

A *cause* is the index of an event in its round. The timers that fire get the numbers after the events.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container
from copy import copy
from heapq import heappop, heappush
from math import inf
from typing import Any

from .._runtime.poison import end_if_poisoned
from .actors import Context
from .endings import timers_end
from .entries import HIDDEN, NEVER, Entries, Entry
from .errors import StreamStuck, explained
from .events import Events, encode_plain
from .overdue import OverdueTimers
from .setting import (
    CANCEL_WAKE,
    CLOSED,
    DOUBT,
    FINAL,
    FORGET,
    GAP,
    LEFT_OUT,
    REOPENED,
    WAKE_AT,
    Origin,
    current,
)
from .undo import circumstances, undo

# How many timers may fire in one round, beyond one for each key. Each takes memory until the round ends.
TIMERS_MAX = 4 << 20
STATE_BYTES_MAX = 64 << 20
# Beyond this, snapshots replace the logged calls, since the next checkpoint may be far off.
CALL_LOG_BYTES = 32 << 20
# About what a logged timer takes.
CALL_BYTES = 100


class Stage(Entries):
    def run(
        self,
        events: Events,
        keys: list[str],
        times: list[int],
        lateness: dict[str, int],
        sends_once: bool,
        missed_until: int | None,
        freed_until: int | None = None,
        **rest: Any,
    ) -> list[str]:
        """Returns the outputs, and then a line about the round."""
        work = Round(self, events, **rest)
        current.lateness, current.windows, current.keep = lateness["span"], lateness["windows"], self.keep
        current.results, current.missed_until = lateness["results"], missed_until
        current.orders, current.sends_once = work.ctx._orders, sends_once
        current.freed_until = freed_until
        self.changed.update(keys)
        self.log.add_round(keys, times, events.lines)
        try:
            work.handle_all(keys, times)
        finally:
            current.orders = current.missed_until = current.freed_until = None
        self.log.size += CALL_BYTES * len(work.fired)
        if self.log.size > CALL_LOG_BYTES:
            self.take_snapshots(self.changed)
            self.log.clear()
        return work.report()


class Round:
    def __init__(
        self,
        stage: Stage,
        events: Events,
        watermark: int,
        until: int,
        unusual: list[list[Any]],
        skipped_timers: list[list[Any]],
        checked_keys: list[str] | None,
    ) -> None:
        self.stage, self.events, self.count, self.ctx = stage, events, len(events.lines), Context()
        self.watermark, self.until = watermark, until
        #: The position of its first event in the log.
        self.first = stage.log.position
        #: The own time and the origin of each event that is late or has one, and whether it is skipped.
        self.unusual = {index: rest for index, *rest in unusual}
        self.skipped_timers = skipped_timers
        #: The keys whose states are checked after each handler. None stands for all.
        self.checked_keys = checked_keys
        #: The time and the key of each timer that has fired, and the cause that has set an overdue one.
        self.fired: list[tuple[int, str, int | None]] = []
        self.bad: list[tuple[int, str | None]] = []
        #: The overdue timers by key. All were set at the moment `now`.
        self.overdue: dict[str, OverdueTimers] = {}
        self.now = 0
        #: After the end of the input, whether the timers of a key come to an end.
        self.endings: dict[str, bool] = {}
        #: They have the names that `features/streams/src/steps/doubts.rs` gives them.
        self.doubts: Counter[str] = Counter(shared_object=stage.codec.shared_objects)
        stage.codec.shared_objects = 0
        #: The start of each revised window whose earlier result a field has not had.
        self.unmatched: list[int] = []

    def handle_all(self, keys: list[str], times: list[int]) -> None:
        stage, ctx, overdue = self.stage, self.ctx, self.overdue
        entries, heap, position = stage.entries, stage.heap, stage.cursor.numbers
        cls, handle, keep = stage.cls, stage.cls.handle, stage.keep
        unusual = self.unusual if self.checked_keys == [] else range(self.count)
        for index, key, time, event in zip(range(self.count), keys, times, self.events):
            if overdue or (heap and heap[0][0] <= time):
                self._fire_before(index, key, time)
            position[0] = ctx._cause = index
            ctx.key, ctx.time, entry = key, time, entries.get(key)
            if entry is None or (keep and not entry.timers and time - entry.last_event >= keep):
                entry = entries[key] = Entry(cls(), time, self.first + index)
            elif entry.timers and stage.has_hidden_keys and HIDDEN in entry.timers:
                self._handle_for_hidden(index, entry, event, time)
                continue
            if entry.past or index in unusual:
                self._handle_unusual(index, entry, event, time)
                self._obey(entry, time, index)
                continue
            entry.last_event = time
            if type(entry.state) is str:
                stage.live(key, entry)
            try:
                handle(entry.state, event, ctx)
            except Exception as error:
                end_if_poisoned(error)
                stage.log.omit(self.first + index)
                self._give_up(entry, f"{stage.name(key)} has refused it: {explained(error)}")
            if ctx._orders:
                self._obey(entry, time, index)
        stage.log.position = self.first + self.count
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
            "unmatched": self.unmatched,
        }
        return [*ctx._outputs, encode_plain(report)]

    def _handle_for_hidden(self, index: int, hidden: Entry, event: Any, now: int) -> None:
        key, orders = self.ctx.key, self.ctx._orders
        hiding = hidden.last_event, hidden.past, hidden.timers
        entry = self.stage.entries[key] = self._revived(hidden, index, now)
        has_succeeded = self._handle_unusual(index, entry, event, now)
        if entry is hidden and (
            not has_succeeded
            or (
                any(order == FINAL for order, _ in orders)
                and all((FINAL, time) in orders for order, time in orders if order == WAKE_AT)
                and not self.stage.survey(key, entry.state).open_ends
            )
        ):
            # No `wake` is left that could forget the key again.
            entry.last_event, entry.past, entry.timers = hiding
            orders[:] = [it for it in orders if it[0] not in (WAKE_AT, CANCEL_WAKE, FORGET)]
        self._obey(entry, now, index)

    def _revived(self, entry: Entry, index: int, now: int) -> Entry:
        """Only an event from before a key was forgotten finds its state."""
        time = self.unusual.get(index, [now])[0]
        if self.stage.has_expired(entry, now, current.lateness):
            return Entry(self.stage.cls(), now, self.first + index)
        lost_until, hidden_at = entry.past[0] if entry.past else NEVER, entry.last_event
        if time >= hidden_at:
            lost_until, cut, entry = hidden_at, entry.cut, Entry(self.stage.cls(), now, self.first + index)
            entry.cut = cut
        entry.past, entry.timers = (lost_until, hidden_at), None
        return entry

    def _handle_unusual(self, index: int, entry: Entry, event: Any, now: int) -> bool:
        """Returns whether the handler has succeeded."""
        ctx, doubts = self.ctx, self.doubts
        ctx.time, origin, is_skipped = self.unusual.get(index, (now, None, False))
        self.stage.log.omit(self.first + index)
        is_overtaken = not entry.is_new(self.first + index) and entry.last_event > ctx.time
        entry.last_event = now
        if is_skipped:
            self._give_up(entry, None)
            return False
        current.origin = origin and Origin(**origin)
        current.is_revision = bool(origin and origin["revision"])
        current.has_seen_revision = current.has_seen_lateness = current.is_unmatched = False
        if has_succeeded := self._call(entry, now, (self.events.lines[index], event)):
            doubts["unseen_revision"] += current.is_revision and not current.has_seen_revision
            if current.is_unmatched and origin:
                self.unmatched.append(origin["start"])
            is_out_of_order = is_overtaken and ctx.time < now and origin is None
            doubts["out_of_order"] += is_out_of_order and ctx._has_emitted() and not current.has_seen_lateness
        current.origin, current.is_revision = None, False
        return has_succeeded

    def _fire_before(self, index: int, key: str, now: int) -> None:
        self.stage.log.position = self.first + index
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
        while (timers := self.overdue.get(key)) and (timer := timers.take_first(until)):
            self._wake(key, timer[0], self.now, timer[1])
        if not timers:
            self.overdue.pop(key, None)

    def _wake(self, key: str, time: int, now: int, root: int | None) -> None:
        stage, ctx = self.stage, self.ctx
        entry = stage.entries[key]
        stage.cursor.set_timer(time, key)
        ctx.key, ctx.time, ctx._cause = key, time, self.count + len(self.fired)
        self.fired.append((time, key, root))
        stage.changed.add(key)
        entry.woken_at = now
        if [time, key] in self.skipped_timers:
            self._give_up(entry, None)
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
        """Returns whether a field that has closed a window has a later window."""
        ctx, doubts = self.ctx, self.doubts
        without_window = len(ctx._outputs) - len(ctx._results)
        current.is_timer, current.is_overdue, current.call = True, is_overdue, current.call + 1
        current.has_later_window = current.is_mixed = current.has_seen_lateness = False
        has_succeeded = self._call(entry, now, None)
        current.is_timer = current.is_overdue = False
        if current.closed is not None and has_succeeded:
            doubts["unsent_revision"] += current.unsent is not None and current.closed.revision > 0
            doubts["unseen_revision"] += ctx._is_final() and current.closed.revision > 0
            doubts["mixed_results"] += current.is_mixed
        current.closed, current.closings, current.unsent = None, [], None
        if is_overdue and not current.has_seen_lateness:
            doubts["repeated_timer"] += len(ctx._outputs) - len(ctx._results) > without_window
        return current.has_later_window

    def _call(self, entry: Entry, now: int, event: tuple[bytes, Any] | None) -> bool:
        """Calls `handle` with an event after its line, or else `wake`. Returns whether it has succeeded."""
        stage, ctx = self.stage, self.ctx
        is_checked = self.checked_keys is None or ctx.key in self.checked_keys
        current.late_at = now if ctx.time < now else None
        current.lost_until = entry.past[0] if entry.past else None
        current.cut_at = entry.cut[0] if entry.cut else None
        try:
            refusal = self._refusal_of(stage.live(ctx.key, entry), event)
            if is_checked and refusal is None:
                self._check_state(entry)
        except StreamStuck as error:
            if not is_checked:
                raise
            refusal = str(error)
        if refusal is None:
            entry.calls.append((stage.log.position, ctx.time, event and event[0], *circumstances(current)))
        current.late_at = current.lost_until = current.cut_at = None
        if refusal is not None:
            self._give_up(entry, refusal)
        return refusal is None

    def _refusal_of(self, actor: Any, event: tuple[bytes, Any] | None) -> str | None:
        try:
            if event is None:
                actor.wake(self.ctx)
            else:
                actor.handle(event[1], self.ctx)
        except Exception as error:
            end_if_poisoned(error)
            return f"{self.stage.name(self.ctx.key)} has refused it: {explained(error)}"
        return None

    def _check_state(self, entry: Entry) -> None:
        stage, key = self.stage, self.ctx.key
        if (size := len(stage.encoded(key, entry.state, copy(entry.kept)).encode())) > STATE_BYTES_MAX:
            raise StreamStuck(f"the state of {stage.name(key)} would have {size} bytes, which is too large")

    def _give_up(self, entry: Entry, refusal: str | None) -> None:
        """Sets the event or the timer aside, and undoes its call. Without a refusal, it was skipped."""
        ctx = self.ctx
        self.bad.append((ctx._cause, refusal))
        while ctx._has_emitted():
            del ctx._causes[-1], ctx._outputs[-1]
            ctx._results.pop(len(ctx._outputs), None)
        ctx._orders.clear()
        if refusal is not None and type(entry.state) is not str:
            undo(self.stage, ctx.key, entry, self.events.read)
        if ctx._cause >= self.count:
            # Otherwise the next timer would meet the window that this timer should have closed.
            entry.lose_windows(ctx.time)
        elif entry.is_new(self.stage.log.position):
            ctx.forget()

    def _obey(self, entry: Entry, now: int, root: int) -> None:
        key, orders, timers = self.ctx.key, self.ctx._orders, entry.timers or set()
        final_ends: Container[int] = ()
        if len(orders) > 1 or (orders and orders[0][0] != WAKE_AT):
            self.doubts["left_out"] += (LEFT_OUT, 0) in orders
            for doubt in [name for order, name in orders if order == DOUBT]:
                self.doubts[doubt] += 1
            final_ends = {end for order, end in orders if order == FINAL}
            self.ctx._seal_windows()
        if self.ctx.time < now and any(it == CANCEL_WAKE for it, _ in orders):
            self._spare_timers_of_windows(entry)
        for order, time in orders:
            # A handler that sets no timers closes its windows by itself.
            if order == WAKE_AT or (order == REOPENED and any(it == WAKE_AT for it, _ in orders)):
                if time in final_ends and not self._has_window_to_close(entry, time):
                    # A `wake` may count on a window, so the timer of a final one does not fire again.
                    continue
                if time <= now:
                    self.overdue.setdefault(key, OverdueTimers()).set(time, root)
                    self.now = now
                elif time not in timers:
                    timers.add(time)
                    heappush(self.stage.heap, (time, key))
            elif order == CANCEL_WAKE:
                timers.discard(time)
                if key in self.overdue:
                    self.overdue[key].cancel(time)
            elif order == FORGET:
                self._forget(entry)
                timers = {HIDDEN}
                break
        entry.timers = timers or None
        orders.clear()

    def _forget(self, entry: Entry) -> None:
        """Deletes a key. A key that has had windows stays hidden, so that no part of a window is sent.

        It keeps its state for late events only if it has just closed a window.
        """
        stage, key, orders = self.stage, self.ctx.key, self.ctx._orders
        self.overdue.pop(key, None)
        survey = stage.survey(key, entry.state)
        entry.cut_windows(survey.open_tumbling)
        if any(it == CLOSED for it, _ in orders):
            entry.hide(self.ctx.time, max((gap for it, gap in orders if it == GAP), default=0))
        elif survey.last_ends or entry.past:
            entry.state, entry.kept, entry.snapshot, entry.calls = stage.cls(), None, None, []
            # With a past, all its further calls are unusual.
            entry.since = -NEVER
            entry.lose_windows(min(max(survey.last_ends, default=NEVER), self.ctx.time))
            entry.hide(entry.past[0] if entry.past else NEVER, 0)
        else:
            del stage.entries[key]
            return
        stage.has_hidden_keys = True

    def _has_window_to_close(self, entry: Entry, time: int) -> bool:
        return any(end <= time for end in self.stage.survey(self.ctx.key, entry.state).open_ends)

    def _spare_timers_of_windows(self, entry: Entry) -> None:
        """A handler that cancels its previous timer does not expect an earlier event.

        That timer stays if it is at the end of an open window, or would be moved to before one.
        """
        orders, ends = self.ctx._orders, self.stage.survey(self.ctx.key, entry.state).open_ends
        latest = max((time for it, time in orders if it == WAKE_AT), default=inf)
        orders[:] = [
            (order, time)
            for order, time in orders
            if order != CANCEL_WAKE or not any(end == time or latest < end < time for end in ends)
        ]

    def _timers_end(self, entry: Entry) -> bool:
        if self.ctx.key not in self.endings:
            self.endings[self.ctx.key] = timers_end(self.stage, entry, self.ctx)
        return self.endings[self.ctx.key]
