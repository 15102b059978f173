"""The keys of a stage in one worker, with their states and timers. It behaves like
`features/streams/src/steps/table`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from copy import copy
from heapq import heappop, heappush
from typing import Any

from .._durable.kept import Kept
from .._durable.reading import Doubt, Mismatch
from .._serving.answers import encode
from .actors import keep_of, kind_of
from .calls import CallLog
from .cursor import Cursor
from .errors import StreamStuck, explained
from .events import encode_plain
from .setting import Survey, current
from .states import WINDOWS, codec_of, without_names

#: As the only timer of a key, this says that it was forgotten at its last event, except for late events.
HIDDEN = -(1 << 63)
#: Among the stored timers, this comes before the two times of `Entry.past`.
PAST = HIDDEN + 1
#: This follows them, and comes before the two times of `Entry.cut`.
CUT = HIDDEN + 2
NEVER = -(1 << 60)


class Entry:
    __slots__ = (
        "calls",
        "cut",
        "kept",
        "last_event",
        "past",
        "since",
        "snapshot",
        "state",
        "timers",
        "woken_at",
    )

    def __init__(self, state: Any, last_event: int, since: int = 0, timers: set[int] | None = None) -> None:
        #: The actor, or its JSON until the first event after a restart.
        self.state = state
        self.last_event, self.timers = last_event, timers
        #: The stored fields of the state that this code does not know.
        self.kept: Kept | None = None
        #: Up to when its windows are lost, and as of when it was last hidden. While it is hidden, the latter
        #: is later by the gap of its sessions.
        self.past: tuple[int, int] | None = None
        #: The latest start and end of the `Tumbling` windows that were open when it was forgotten.
        self.cut: tuple[int, int] | None = None
        #: The time of its latest timer.
        self.woken_at = NEVER
        #: The state as it was last stored, with the time of the key's last event then. A new key has none.
        self.snapshot: tuple[str, int] | None = (state, last_event) if type(state) is str else None
        #: The position from which the events of its key in the log of the stage are its own.
        self.since = since
        #: Its other calls that have succeeded since the snapshot, in the forms that `undo.py` describes.
        self.calls: list[tuple[Any, ...]] = []

    def hide(self, time: int, gap: int) -> None:
        """Notes as of when it is forgotten. `gap` is the longest one of its sessions, or 0."""
        lost_until, hidden_at = self.past or (NEVER, NEVER)
        self.last_event = max(time, hidden_at)
        if gap:
            self.past = lost_until, self.last_event + gap

    def lose_windows(self, until: int) -> None:
        lost_until, hidden_at = self.past or (NEVER, NEVER)
        self.past = max(lost_until, until), hidden_at

    def cut_windows(self, windows: list[tuple[int, int]]) -> None:
        """Notes the `Tumbling` windows that are open while it is being forgotten."""
        if windows:
            starts, ends = zip(*windows, *([self.cut] if self.cut else []))
            self.past, self.cut = self.past or (NEVER, NEVER), (max(starts), max(ends))

    def is_new(self, position: int) -> bool:
        """Whether no call has succeeded for it between its creation and the event at a position."""
        return self.snapshot is None and not self.calls and self.since >= position

    def is_hidden(self) -> bool:
        return self.timers is not None and HIDDEN in self.timers


class Entries:
    def __init__(self, cls: Any, cursor: Cursor) -> None:
        self.cls, self.kind, self.keep, self.codec = cls, kind_of(cls), keep_of(cls), codec_of(cls)
        self.cursor = cursor
        self.entries: dict[str, Entry] = {}
        self.changed: set[str] = set()
        #: The timers by time and key. A timer that its entry lacks has been cancelled.
        self.heap: list[tuple[int, str]] = []
        #: The size of the heap when the cancelled timers were last removed.
        self.live_timers = 0
        #: Whether any key has been hidden. Otherwise no event has to look for that.
        self.has_hidden_keys = False
        self.log = CallLog()

    def restore(self, sections: Iterable[list[Any]]) -> list[str]:
        for section in sections:
            for key, last_event, timers, state in section:
                past = (timers[1], timers[2]) if timers[:1] == [PAST] else None
                timers = timers[3:] if past else timers
                cut = (timers[1], timers[2]) if timers[:1] == [CUT] else None
                timers = timers[3:] if cut else timers
                self.entries[key] = entry = Entry(state, last_event, timers=set(timers) or None)
                entry.past, entry.cut = past, cut
                self.has_hidden_keys |= timers == [HIDDEN]
                for time in timers:
                    if time != HIDDEN:
                        heappush(self.heap, (time, key))
                if not state:
                    del self.entries[key]
        return []

    def save(self, _: object) -> list[str]:
        """Returns the states of the changed keys, and then a line with the rest of their entries."""
        if len(self.heap) > 2 * max(self.live_timers, len(self.entries)):
            timers = ((time, key) for key, it in self.entries.items() for time in it.timers or ())
            self.heap = sorted(it for it in timers if it[0] != HIDDEN)
            self.live_timers = len(self.heap)
        states, keys, deleted = [], [], Entry("", 0)
        for key in self.changed:
            entry = self.entries.get(key, deleted)
            states.append(self.take_snapshot(key, entry))
            past = (PAST, *entry.past) if entry.past else ()
            cut = (CUT, *entry.cut) if entry.cut else ()
            keys.append((key, entry.last_event, (*past, *cut, *(entry.timers or ()))))
        self.changed = set()
        self.log.clear()
        return [*states, encode_plain(keys)]

    def take_snapshot(self, key: str, entry: Entry) -> str:
        """Returns the state as a checkpoint has it, after which the logged calls are no longer needed."""
        if type(entry.state) is str:
            return entry.state
        current.called_until = max(entry.last_event, entry.woken_at - 1)
        try:
            stored = self.encoded(key, entry.state, entry.kept)
        finally:
            current.called_until = None
        entry.snapshot, entry.since, entry.calls = (stored, entry.last_event), self.log.position, []
        return stored

    def take_snapshots(self, keys: Iterable[str]) -> None:
        """The next checkpoint reports a state that cannot be stored, and until then its calls remain."""
        for key in keys:
            if entry := self.entries.get(key):
                try:
                    self.take_snapshot(key, entry)
                except StreamStuck:
                    self.share_log()

    def share_log(self) -> None:
        """Moves the events in the log to the calls of their keys."""
        for position, key, time, line in self.log.take_events():
            if (entry := self.entries.get(key)) and entry.since <= position:
                entry.calls.append((position, time, line))

    def sweep(self, _: object, now: int, lateness: int) -> list[str]:
        """Frees the memory of the expired keys, which the node has removed from its own table."""
        self.entries = {
            key: it for key, it in self.entries.items() if not self.has_expired(it, now, lateness)
        }
        return []

    def read(self, _: object, key: str, now: int, is_view: bool) -> list[str]:
        entry = self.entries.get(key)
        if entry is None or entry.is_hidden() or self.has_expired(entry, now, 0):
            return []
        self.cursor.set_key(key)
        state = self.live(key, entry)
        if not is_view:
            # The reader may know more fields than this code.
            return [self.encoded(key, state, copy(entry.kept))]
        stored = self.encoded(key, state)
        try:
            # It gets a copy, because results must not depend on who has read what.
            actor, view = self.codec.load(plain := json.loads(stored)), getattr(self.cls, "view", None)
            seen = view(actor, now) if callable(view) else _default_view(actor, without_names(plain), now)
            return [encode(seen)]
        except Exception as error:
            raise StreamStuck(f"its `view` has failed: {explained(error)}") from None

    def due(self) -> int | None:
        """Returns the time of the earliest timer, which is then the first in the heap."""
        while self.heap:
            time, key = self.heap[0]
            if (entry := self.entries.get(key)) and entry.timers and time in entry.timers:
                return time
            heappop(self.heap)
        return None

    def has_expired(self, entry: Entry, now: int, lateness: int) -> bool:
        if entry.timers:
            hidden_at = max(entry.past[1] if entry.past else NEVER, entry.cut[1] if entry.cut else NEVER)
            return HIDDEN in entry.timers and now - max(entry.last_event, hidden_at) >= lateness
        return self.keep is not None and now - entry.last_event >= self.keep

    def live(self, key: str, entry: Entry) -> Any:
        if type(entry.state) is str:
            self.load_snapshot(key, entry)
        return entry.state

    def load_snapshot(self, key: str, entry: Entry) -> None:
        """Gives a key the state that it had before its logged calls."""
        if entry.snapshot is None:
            entry.state = self.cls()
            return
        stored, current.called_until = entry.snapshot
        try:
            entry.state, entry.kept = self.codec.load_state(json.loads(stored))
        except Exception as error:
            self.cursor.set_key(key)
            problem = f"the stored state of {self.name(key)} does not fit its class: {_why(error)}"
            remedy = "give a new field a default, and one of another type a new name"
            raise StreamStuck(problem if isinstance(error, Doubt) else f"{problem}: {remedy}") from None
        finally:
            current.called_until = None

    def encoded(self, key: str, state: Any, kept: Kept | None = None) -> str:
        try:
            return state if type(state) is str else encode_plain(self.codec.dump(state, kept))
        except Exception as error:
            self.cursor.set_key(key)
            problem = f"the state of {self.name(key)} cannot be stored: {_why(error)}"
            raise StreamStuck(f"{problem}: declare each field with the type that it has") from None

    def survey(self, key: str, state: Any) -> Survey:
        """Returns what the windows of a state hold. Only storing it visits all its fields."""
        survey = current.survey = Survey()
        # The next checkpoint reports a state that cannot be stored.
        with suppress(StreamStuck):
            self.encoded(key, state)
        current.survey = None
        return survey

    def name(self, key: str) -> str:
        return f"{self.kind} {encode_plain(key)}"


def _default_view(actor: Any, stored: dict[str, Any], now: int) -> dict[str, Any]:
    """Returns the stored fields, but for each window what it holds at this time."""
    fields = {name: getattr(actor, name) for name in stored}
    return {name: it._view(now) if isinstance(it, WINDOWS) else stored[name] for name, it in fields.items()}


def _why(error: Exception) -> str:
    return str(error) if isinstance(error, Mismatch) else explained(error)
