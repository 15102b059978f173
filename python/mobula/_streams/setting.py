"""What the windows in a state know of the handler that is running, and what they tell its stage.

Windows are plain values whose methods take only a time and a value, so this passes through `current`. Outside
a handler, the defaults apply. `features/streams/src/windows/setting.rs` does the same.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import SystemRandom
from typing import Any, NamedTuple

# What a handler and its windows leave for the stage, each with a time or a length. `CLOSING` has the field
# on which `close` was called. `FINAL` has the end of a window that was sent once and has left the event out.
# `DOUBT` has a name that `features/streams/src/steps/doubts.rs` knows.
WAKE_AT, CANCEL_WAKE, FORGET, REOPENED, GAP, CLOSED, LEFT_OUT, CLOSING, FINAL, DOUBT = range(10)


class Origin(NamedTuple):
    """A result of a window."""

    #: A hash of the kind, the key and the field. The node adds the first two.
    source: int
    start: int
    end: int
    revision: int
    #: The results of one call of `wake` do not replace each other.
    call: int

    def replaces(self, earlier: Origin) -> bool:
        overlaps = self.start < earlier.end and earlier.start < self.end
        return self.source == earlier.source and self.revision > 0 and self.call != earlier.call and overlaps


@dataclass
class Survey:
    """What the `Tumbling` and `Session` fields of a state hold."""

    open_ends: list[int] = field(default_factory=list)
    #: The end of the latest window of each, even if that has been closed or dropped.
    last_ends: list[int] = field(default_factory=list)
    #: The start and the end of each open `Tumbling` window.
    open_tumbling: list[tuple[int, int]] = field(default_factory=list)


class Setting:
    def __init__(self) -> None:
        #: For how long closed windows can be revised, and how many of them and of the results of others.
        self.lateness, self.windows, self.results = 3_600_000, 60, 1_024
        #: When a quiet key is deleted.
        self.keep: int | None = None
        #: Whether a window is final once it has been sent by code that did not look at its revision.
        self.sends_once = False
        #: The stage has not seen all events up to this time, because it was added or rewound.
        self.missed_until: int | None = None
        #: Windows that begin by this time may have been deleted with their keys, under shorter settings.
        self.freed_until: int | None = None
        #: The time that the stream has reached, if the event is late.
        self.late_at: int | None = None
        #: The window from whose result the event follows.
        self.origin: Origin | None = None
        #: Whether that is a revision, and whether the handler or one of its windows has asked.
        self.is_revision = self.has_seen_revision = False
        #: Whether a field has got that revision without its earlier result.
        self.is_unmatched = False
        #: The windows of the key before this time are lost, because it was forgotten or a timer has failed.
        self.lost_until: int | None = None
        #: The `Tumbling` windows that have begun by this time were open when the key was forgotten.
        self.cut_at: int | None = None
        #: Whether a timer is firing, and a number that no other call of `wake` has.
        self.is_timer = self.is_overdue = False
        self.call = SystemRandom().getrandbits(62)
        #: The last window that it has closed, and the fields that have closed one, each with its end.
        self.closed: Origin | None = None
        self.closings: list[tuple[int, int]] = []
        #: Whether such a field has a later window, which forgetting the key would lose.
        self.has_later_window = False
        #: None if an event was emitted since that window, and otherwise whether unlike ones came before it.
        self.unsent: bool | None = None
        #: Whether it has emitted an event after unlike windows, and whether it has asked if it is late.
        self.is_mixed = self.has_seen_lateness = False
        #: While a state is searched for its windows, what they hold.
        self.survey: Survey | None = None
        #: While a state is loaded or stored, up to when its key has had calls. A window in a field that a
        #: deploy has added, or that this code does not know, has missed them.
        self.called_until: int | None = None
        #: The orders of the context, during a round.
        self.orders: list[tuple[int, Any]] | None = None

    def allows(self, end: int) -> bool:
        """Whether the event is within the lateness of a window with this end."""
        return self.late_at is None or self.late_at - end < self.lateness

    def may_have_lost(self, start: int) -> bool:
        """Whether a window from this time on may have been deleted together with its key."""
        if self.late_at is None:
            return False
        was_freed = self.freed_until is not None and start <= self.freed_until
        return was_freed or (self.keep is not None and self.late_at - start >= self.keep)

    def add_closing(self, field: int, window: Origin) -> None:
        """Windows with the same source that are closed in a row have one result."""
        self.closings.append((field, window.end))
        if self.closed is None or self.unsent is None:
            self.closed, self.unsent = window, False
        else:
            self.unsent |= (self.closed.source, self.closed.end) != (window.source, window.end)
            self.closed = window._replace(revision=max(window.revision, self.closed.revision))

    def take_result(self, window: Origin) -> Origin:
        """Notes that `wake` emits the result of the window that it has closed last."""
        self.is_mixed, self.unsent = self.is_mixed or bool(self.unsent), None
        return window

    def note(self, finding: int, subject: Any) -> None:
        if self.orders is not None:
            self.orders.append((finding, subject))

    def leave_out(self) -> None:
        self.has_seen_revision = True
        self.note(LEFT_OUT, 0)


current = Setting()
