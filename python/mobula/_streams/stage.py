"""The keys of a stage in one worker. It behaves like `features/streams/src/steps/keyed.rs`, and
`features/streams/src/python/stage.rs` is the other side.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from copy import copy
from heapq import heappop, heappush
from typing import Any

from .._durable.kept import Kept
from .._durable.reading import Doubt, Mismatch
from .._serving.answers import encode
from .actors import CANCEL_WAKE, WAKE_AT, Context, keep_of, kind_of
from .cursor import Cursor
from .errors import StreamStuck, explained
from .events import encode_plain
from .states import WINDOWS, codec_of, without_names

# How many timers may fire in one round, beyond one for each key. Each takes memory until the round ends.
TIMERS_MAX = 4 << 20


class Entry:
    __slots__ = ("kept", "last_event", "state", "timers")

    def __init__(self, state: Any, last_event: int, timers: set[int] | None = None) -> None:
        #: The actor, or its JSON until the first event after a restart.
        self.state = state
        self.last_event, self.timers = last_event, timers
        #: The stored fields of the state that this code does not know.
        self.kept: Kept | None = None


class Stage:
    def __init__(self, cls: Any, cursor: Cursor) -> None:
        self.cls, self.kind, self.keep, self.codec = cls, kind_of(cls), keep_of(cls), codec_of(cls)
        self.cursor, self.ctx = cursor, Context()
        self.entries: dict[str, Entry] = {}
        self.changed: set[str] = set()
        #: The timers by time and key. One that its entry lacks has been cancelled.
        self.heap: list[tuple[int, str]] = []
        #: The number of events, timers and restored keys since expired keys were last removed.
        self.unswept = 0
        #: These two belong to the current round.
        self.fired: list[tuple[int, str]] = []
        self.bad: list[tuple[int, str | None]] = []

    def restore(self, sections: Iterable[list[Any]]) -> list[str]:
        for section in sections:
            self.unswept += len(section)
            for key, last_event, timers, state in section:
                self.entries[key] = Entry(state, last_event, set(timers) or None)
                for time in timers:
                    heappush(self.heap, (time, key))
                if not state:
                    del self.entries[key]
        return []

    def run(
        self,
        events: Iterable[Any],
        keys: list[str],
        times: list[int],
        watermark: int,
        until: int,
        skipped_events: list[int],
        skipped_timers: list[list[Any]],
    ) -> list[str]:
        """Returns the outputs, and then a line about the round."""
        ctx, entries, heap, position = self.ctx, self.entries, self.heap, self.cursor.numbers
        cls, handle, keep = self.cls, self.cls.handle, self.keep
        for index, key, time, event in zip(range(len(keys)), keys, times, events):
            if heap and heap[0][0] <= time:
                self._fire(time, watermark, len(keys), skipped_timers)
            position[0] = ctx._cause = index
            ctx.key, ctx.time, entry = key, time, entries.get(key)
            if entry is None or (keep and self._has_expired(entry, time)):
                entry = entries[key] = Entry(cls(), time)
            elif type(entry.state) is str:
                self._live(key, entry)
            entry.last_event = time
            if index in skipped_events:
                self.bad.append((index, None))
                continue
            try:
                handle(entry.state, event, ctx)
            except Exception as error:
                self._set_aside(error)
            if ctx._orders:
                self._obey(key, entry)
        self._fire(until, watermark, len(keys), skipped_timers)
        self.changed.update(keys)
        self.unswept += len(keys) + len(self.fired)
        return self._report()

    def save(self, _: object, now: int) -> list[str]:
        """Returns the states of the changed keys, and then a line with the rest of their entries."""
        if self.unswept > len(self.entries) // 2:
            self._sweep(now)
        states, keys, deleted = [], [], Entry("", 0)
        for key in self.changed:
            entry = self.entries.get(key, deleted)
            states.append(self._encoded(key, entry.state, entry.kept))
            keys.append((key, entry.last_event, tuple(entry.timers or ())))
        self.changed.clear()
        return [*states, encode_plain(keys)]

    def read(self, _: object, key: str, now: int, is_view: bool) -> list[str]:
        entry = self.entries.get(key)
        if entry is None or self._has_expired(entry, now):
            return []
        state = self._live(key, entry)
        if not is_view:
            # The reader may know more fields than this code.
            return [self._encoded(key, state, copy(entry.kept))]
        stored = self._encoded(key, state)
        try:
            # It gets a copy, because results must not depend on who has read what.
            actor, view = self.codec.load(plain := json.loads(stored)), getattr(self.cls, "view", None)
            return [
                encode(
                    view(actor, now) if callable(view) else _default_view(actor, without_names(plain), now)
                )
            ]
        except Exception as error:
            raise StreamStuck(f"its `view` has failed: {explained(error)}") from None

    def _fire(self, until: int, watermark: int, events: int, skipped: list[list[Any]]) -> None:
        ctx = self.ctx
        while (due := self._due()) is not None and due <= until:
            time, key = heappop(self.heap)
            entry = self.entries[key]
            assert entry.timers is not None
            entry.timers.remove(time)
            self.cursor.set_timer(time, key)
            ctx.key, ctx.time, ctx._cause = key, time, events + len(self.fired)
            self.fired.append((time, key))
            self.changed.add(key)
            if len(self.fired) > TIMERS_MAX + len(self.changed):
                problem = f"timers of {self.kind} fire millions of times across a gap in event time"
                raise StreamStuck(f"{problem}: let a periodic timer end when its key is quiet")
            actor = self._live(key, entry)
            if [time, key] in skipped:
                self.bad.append((ctx._cause, None))
                continue
            try:
                actor.wake(ctx)
            except Exception as error:
                self._set_aside(error)
            # After the end of the input, a periodic timer would fire for ever.
            if time > watermark:
                ctx._orders = [it for it in ctx._orders if it[0] != WAKE_AT]
            self._obey(key, entry)

    def _due(self) -> int | None:
        """Returns the time of the earliest timer, which is then the first in the heap."""
        while self.heap:
            time, key = self.heap[0]
            if (entry := self.entries.get(key)) and entry.timers and time in entry.timers:
                return time
            heappop(self.heap)
        return None

    def _obey(self, key: str, entry: Entry) -> None:
        timers = entry.timers or set()
        for order, time in self.ctx._orders:
            if order == WAKE_AT:
                if time not in timers:
                    timers.add(time)
                    heappush(self.heap, (time, key))
            elif order == CANCEL_WAKE:
                timers.discard(time)
            else:
                del self.entries[key]
                break
        entry.timers = timers or None
        self.ctx._orders.clear()

    def _set_aside(self, error: Exception) -> None:
        ctx = self.ctx
        self.bad.append((ctx._cause, f"{self._name(ctx.key)} has refused it: {explained(error)}"))
        while ctx._causes and ctx._causes[-1] == ctx._cause:
            del ctx._causes[-1], ctx._outputs[-1]
        ctx._orders.clear()

    def _report(self) -> list[str]:
        lines, causes = self.ctx._outputs, self.ctx._causes
        report = dict(timers=self.fired, causes=causes, bad=self.bad, keys=len(self.entries), due=self._due())
        self.ctx, self.fired, self.bad = Context(), [], []
        return [*lines, encode_plain(report)]

    def _sweep(self, now: int) -> None:
        """Frees the memory of expired keys and of cancelled timers."""
        self.unswept = 0
        if self.keep:
            for key in [key for key, entry in self.entries.items() if self._has_expired(entry, now)]:
                del self.entries[key]
                self.changed.add(key)
        if len(self.heap) > 2 * len(self.entries):
            self.heap = sorted((time, key) for key, it in self.entries.items() for time in it.timers or ())

    def _has_expired(self, entry: Entry, now: int) -> bool:
        return self.keep is not None and not entry.timers and now - entry.last_event >= self.keep

    def _live(self, key: str, entry: Entry) -> Any:
        if type(entry.state) is str:
            try:
                entry.state, entry.kept = self.codec.load_state(json.loads(entry.state))
            except Exception as error:
                problem = f"the stored state of {self._name(key)} does not fit its class: {_why(error)}"
                remedy = "give a new field a default, and one of another type a new name"
                raise StreamStuck(problem if isinstance(error, Doubt) else f"{problem}: {remedy}") from None
        return entry.state

    def _encoded(self, key: str, state: Any, kept: Kept | None = None) -> str:
        try:
            return state if type(state) is str else encode_plain(self.codec.dump(state, kept))
        except Exception as error:
            problem = f"the state of {self._name(key)} cannot be stored: {_why(error)}"
            raise StreamStuck(f"{problem}: declare each field with the type that it has") from None

    def _name(self, key: str) -> str:
        return f"{self.kind} {encode_plain(key)}"


def _default_view(actor: Any, stored: dict[str, Any], now: int) -> dict[str, Any]:
    """Returns the stored fields, but for each window what it holds at this time."""
    fields = {name: getattr(actor, name) for name in stored}
    return {name: it._view(now) if isinstance(it, WINDOWS) else stored[name] for name, it in fields.items()}


def _why(error: Exception) -> str:
    return str(error) if isinstance(error, Mismatch) else explained(error)
