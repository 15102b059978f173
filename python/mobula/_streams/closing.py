"""The windows that have an end, at which a timer closes them. They behave like
`features/streams/src/windows/panes.rs`, which states the invariants. What `dump` returns is a stored format.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b
from itertools import takewhile
from math import isfinite
from typing import Any

from .setting import CLOSED, CLOSING, DOUBT, FINAL, GAP, REOPENED, Origin, Survey, current
from .windows import Spanned, Stats, Window, field_of

#: In place of the first open window, this version of the format says that the other form follows.
WITH_REVISIONS = 3

#: A number that follows from the result of another window, with its time. A revision replaces it.
Part = tuple[int, Origin, float | None]


@dataclass
class Pane:
    __slots__ = ("end", "is_open", "results", "start", "value")
    start: int
    end: int
    #: How often it has been closed.
    results: int
    is_open: bool
    value: Stats

    def reopen(self) -> None:
        if not self.is_open:
            self.is_open = True
            current.note(REOPENED, self.end)


class Closing(Spanned):
    __slots__ = ("_horizon", "_id", "_missed_until", "_panes", "_parts", "_settled")
    # The end of the last window that was dropped. No earlier time can count any more.
    _horizon: int | None
    # They are in order, and do not overlap.
    _panes: list[Pane]
    _parts: list[Part]
    # Results up to this end may have become part of their panes.
    _settled: int | None
    # Tells this field from the others of its key, once a timer has closed a window of it.
    _id: int
    # The key has had events up to this time while its code lacked this field.
    _missed_until: int | None

    def add(self, time: int, value: float | None) -> int:
        """Adds a number to the window of its time, and returns the end of that window for `ctx.wake_at`.

        A window stays until it is closed, even if later windows open meanwhile. A late number opens its
        closed window again, within the `lateness` of the stream, and is left out beyond that.
        """
        number = float(value) if value is not None and isfinite(value) else None
        panes, index = self._panes, len(self._panes)
        while index and panes[index - 1].end > time:
            index -= 1
        start, end = self._span_for(time, index)
        is_usual = index == len(panes) - 1 and panes[index].is_open and panes[index].start <= time
        if is_usual and current.origin is None and current.lost_until is None:
            pane = panes[index]
            pane.end = end
        elif self._takes(time, start, end, index):
            pane = self._cover(start, end, index)
        else:
            current.leave_out()
            if current.sends_once and current.allows(end):
                current.note(FINAL, end)
            return end
        if current.origin is not None:
            self._add_part((time, current.origin, number))
        elif number is not None:
            pane.value._add(number)
        return end

    def end(self) -> int | None:
        """Returns the end of the oldest open window, if there is one."""
        return next((pane.end for pane in self._panes if pane.is_open), None)

    def close(self, now: int) -> Window | None:
        """Closes and returns the oldest open window, if it is over at `now`.

        A window of which the stream has seen only a part is withheld and counted.
        """
        if current.sends_once:
            current.note(CLOSING, self)
        pane = next((pane for pane in self._panes if pane.is_open), None)
        while pane is not None and pane.end <= now and self._is_partial(pane):
            pane.is_open = False
            current.note(DOUBT, "partial_window")
            self._drop_old(now)
            pane = next((pane for pane in self._panes if pane.is_open), None)
        if pane is None or pane.end > now:
            pane = self._sibling(now)
            if pane is None or self._is_partial(pane):
                return None
        if current.is_timer:
            current.has_later_window |= any(it.is_open and it.end > now for it in self._panes)
            self._id = self._id or _mix(current.call, len(current.closings))
            source = _mix(pane.start, pane.end) if isinstance(self, Tumbling) else self._id
            current.add_closing(self._id, Origin(source, pane.start, pane.end, pane.results, current.call))
        current.note(CLOSED, pane.end)
        pane.is_open, pane.results = False, pane.results + 1
        window = self._window_of(pane)
        self._drop_old(now)
        return window

    def dump(self) -> list[Any]:
        if current.survey is not None:
            self._show(current.survey)
        is_plain = not (self._id or self._parts or any(it.results or not it.is_open for it in self._panes))
        if is_plain and self._settled is None:
            return [self._span, self._horizon, *([it.start, it.end, *it.value.dump()] for it in self._panes)]
        panes = [[it.start, it.end, it.results, it.is_open, *it.value.dump()] for it in self._panes]
        parts = [[time, number, *origin] for time, origin, number in self._parts]
        return [self._span, self._horizon, WITH_REVISIONS, panes, parts, self._settled, self._id]

    def _restore(self, horizon: int | None = None, *rest: Any) -> None:
        if rest[:1] == (WITH_REVISIONS,):
            _, panes, parts, self._settled, self._id = rest
        else:
            panes, parts = [[*it[:2], 0, True, *it[2:]] for it in rest], []
            self._settled, self._id = None, 0
        self._horizon, self._missed_until = horizon, current.called_until
        self._panes = [Pane(it[0], it[1], it[2], it[3], Stats(*it[4:])) for it in panes]
        self._parts = [(time, Origin(*origin), number) for time, number, *origin in parts]

    def _view(self, _: int) -> list[Window]:
        return [self._window_of(pane) for pane in self._panes if pane.is_open]

    def _span_for(self, time: int, index: int) -> tuple[int, int]:
        """The span of the window of a time once the time is in it. The panes before `index` are over then."""
        raise NotImplementedError

    def _may_lack_a_part(self, time: int, start: int, end: int) -> bool:
        """Whether an earlier state of the key may have had a part of the window of a time."""
        raise NotImplementedError

    def _latest_partial_start(self, missed_until: int | None) -> int | None:
        """The latest start of a window that may lack a part, if events up to a time are missing."""
        raise NotImplementedError

    def _is_partial(self, pane: Pane) -> bool:
        """Whether some events of a window may have gone to no state, or to one that is lost."""
        start = self._latest_partial_start(_later(self._missed_until, current.missed_until))
        is_lost = current.lost_until is not None and pane.end <= current.lost_until
        return is_lost or (start is not None and pane.start <= start)

    def _show(self, survey: Survey) -> None:
        survey.open_ends += [pane.end for pane in self._panes if pane.is_open]
        if (last_end := self._panes[-1].end if self._panes else self._horizon) is not None:
            survey.last_ends.append(last_end)
        if isinstance(self, Tumbling):
            survey.open_tumbling += [(pane.start, pane.end) for pane in self._panes if pane.is_open]

    def _sibling(self, now: int) -> Pane | None:
        """Returns the closed pane that an overdue timer closes again."""
        if not (current.is_overdue and isinstance(self, Tumbling) and current.allows(now)):
            return None
        if (self._id, now) in current.closings:
            return None
        return next((pane for pane in reversed(self._panes) if pane.end == now), None)

    def _takes(self, time: int, start: int, end: int, index: int) -> bool:
        is_lost = any(it is not None and time < it for it in (self._horizon, current.lost_until))
        if is_lost or self._has_settled(current.origin):
            return False
        pane = self._panes[index] if index < len(self._panes) and self._panes[index].start < end else None
        if not ((pane is not None and pane.is_open) or current.allows(end)):
            return False
        has_earlier_time = index > 0 or self._horizon is not None or (pane is not None and pane.start <= time)
        return has_earlier_time or not self._may_lack_a_part(time, start, end)

    def _has_settled(self, origin: Origin | None) -> bool:
        if origin is None or not origin.revision or self._settled is None or self._settled <= origin.start:
            return False
        return not any(origin.replaces(earlier) for _, earlier, _ in self._parts)

    def _cover(self, start: int, end: int, index: int) -> Pane:
        """Returns an open pane with this span, which takes the place of all panes that it overlaps."""
        covered = list(takewhile(lambda pane: pane.start < end, self._panes[index:]))
        pane = covered[0] if covered else Pane(start, end, 0, True, Stats())
        for later in covered[1:]:
            pane.value._merge(later.value)
            pane.results = max(pane.results, later.results)
        self._panes[index : index + len(covered)] = [pane]
        pane.start, pane.end = start, end
        pane.reopen()
        return pane

    def _add_part(self, part: Part) -> None:
        current.has_seen_revision = True
        parts, origin, place = self._parts, part[1], len(self._parts)
        source = origin.source
        alike = [index for index, it in enumerate(parts) if it[1].source == source] if origin.revision else []
        if origin.revision and not any(
            origin.replaces(parts[index][1]) or origin.call == parts[index][1].call for index in alike
        ):
            missed_until = _later(self._missed_until, current.missed_until)
            current.is_unmatched |= missed_until is None or missed_until < origin.start
        for index in reversed(alike):
            if origin.replaces(parts[index][1]):
                # The earlier result of a session has another time, which may be in another window.
                time, place = parts.pop(index)[0], index
                self._pane_at(time).reopen()
                if time != part[0] and isinstance(self, Session):
                    current.note(DOUBT, "unsplit_session")
        parts.insert(place, part)
        now = origin.end if current.late_at is None else current.late_at
        while parts and (len(parts) > current.results or now - parts[0][1].end >= current.lateness):
            time, oldest, number = parts.pop(0)
            self._settled = oldest.end if self._settled is None else max(self._settled, oldest.end)
            if number is not None:
                self._pane_at(time).value._add(number)

    def _pane_at(self, time: int) -> Pane:
        return next(pane for pane in reversed(self._panes) if pane.start <= time)

    def _window_of(self, pane: Pane) -> Window:
        value = Stats(*pane.value.dump())
        for time, _, number in self._parts:
            if pane.start <= time < pane.end and number is not None:
                value._add(number)
        return Window(pane.start, pane.end, value)

    def _seal(self, until: int) -> None:
        """Makes the closed windows up to a time final, as if their lateness had passed."""
        closed = list(takewhile(lambda pane: not pane.is_open and pane.end <= until, self._panes))
        del self._panes[: len(closed)]
        ends = [pane.end for pane in closed] + ([] if self._horizon is None else [self._horizon])
        # A window that was empty is final too, since the result that was sent may be made of several fields.
        empty = until - until % self._span
        if isinstance(self, Tumbling) and (not self._panes or empty <= self._panes[0].start):
            ends.append(empty)
        if not ends:
            return
        self._horizon = horizon = max(ends)
        if dropped := [origin.end for time, origin, _ in self._parts if time < horizon]:
            self._settled = max(dropped if self._settled is None else [*dropped, self._settled])
            self._parts = [part for part in self._parts if part[0] >= horizon]

    def _drop_old(self, now: int) -> None:
        """Drops the closed windows that can no longer be revised."""
        closed = list(takewhile(lambda pane: not pane.is_open, self._panes))
        expired = sum(now - pane.end >= current.lateness for pane in closed)
        if count := max(expired, len(closed) - current.windows):
            self._horizon = horizon = closed[count - 1].end
            del self._panes[:count]
            self._parts = [part for part in self._parts if part[0] >= horizon]


class Tumbling(Closing):
    """Consecutive windows of one length, counted from 1970 in UTC, as in `Tumbling(minutes=5)`."""

    __slots__ = ()

    def _span_for(self, time: int, index: int) -> tuple[int, int]:
        later = self._panes[index] if index < len(self._panes) else None
        if later is not None and later.start <= time:
            return later.start, later.end
        # After a deploy that changes the length, a window has what its neighbours leave.
        start = time - time % self._span
        end = start + self._span if later is None else min(start + self._span, later.start)
        previous = self._panes[index - 1].end if index else self._horizon
        return (start if previous is None else max(start, previous)), end

    def _may_lack_a_part(self, time: int, start: int, end: int) -> bool:
        return current.late_at is not None and end <= current.late_at and current.may_have_lost(start)

    def _latest_partial_start(self, missed_until: int | None) -> int | None:
        return _later(missed_until, current.cut_at)


class Session(Closing):
    """Windows that start with a number and end a gap after their last number, as in `Session(minutes=30)`.

    A late number joins two sessions if it fills the gap between them.
    """

    __slots__ = ()

    def close(self, now: int) -> Window | None:
        """Closes and returns the oldest open session, if it is over at `now`."""
        current.note(GAP, self._span)
        return super().close(now)

    def _span_for(self, time: int, index: int) -> tuple[int, int]:
        start, end = time, time + self._span
        for pane in self._panes[index:]:
            if pane.start < time + self._span:
                start, end = min(start, pane.start), max(end, pane.end)
        return start, end

    def _may_lack_a_part(self, time: int, start: int, end: int) -> bool:
        return not current.allows(time + self._span) or current.may_have_lost(time - self._span)

    def _latest_partial_start(self, missed_until: int | None) -> int | None:
        return None if missed_until is None else missed_until + self._span - 1


def _later(first: int | None, second: int | None) -> int | None:
    return first if second is None else second if first is None else max(first, second)


def _mix(first: int, second: int) -> int:
    """Returns a hash that is the same in every version of Python."""
    return int.from_bytes(blake2b(f"{first} {second}".encode(), digest_size=8).digest(), "little")


def tumbling(**span: float) -> Tumbling:
    """Declares a field of a dataclass, as in `sales: Tumbling = tumbling(minutes=5)`."""
    return field_of(Tumbling(**span))


def session(**gap: float) -> Session:
    """Declares a field of a dataclass, as in `visit: Session = session(minutes=30)`."""
    return field_of(Session(**gap))
