"""What the windows in a state know of the handler that is running, and what they tell its stage.

Windows are plain values whose methods take only a time and a value, so this passes through `current`. Outside
a handler, the defaults apply. `features/streams/src/windows/setting.rs` does the same.
"""

from __future__ import annotations

from typing import NamedTuple

# What a handler and its windows leave for the stage, each with a time.
WAKE_AT, CANCEL_WAKE, FORGET, REOPENED, CLOSED, LEFT_OUT = range(6)


class Origin(NamedTuple):
    """A result of a window."""

    #: A hash of the kind, the key and the span. Until the node has added the first two, it is the span.
    source: int
    start: int
    end: int
    revision: int

    def replaces(self, earlier: Origin) -> bool:
        overlaps = self.start < earlier.end and earlier.start < self.end
        return self.source == earlier.source and self.revision > earlier.revision and overlaps


class Setting:
    def __init__(self) -> None:
        #: For how long and how many closed windows can be revised, and when a quiet key is deleted.
        self.lateness, self.windows = 3_600_000, 60
        self.keep: int | None = None
        #: The time that the stream has reached, if the event is late.
        self.late_at: int | None = None
        #: The window from whose result the event follows.
        self.origin: Origin | None = None
        #: Whether that is a revision, and whether the handler or one of its windows has asked.
        self.is_revision = self.has_seen_revision = False
        #: Whether a timer is firing, and the last window that it has closed.
        self.is_timer = False
        self.closed: Origin | None = None
        #: Those of the context, during a round.
        self.orders: list[tuple[int, int]] | None = None

    def allows(self, end: int) -> bool:
        """Whether the event is within the lateness of a window with this end."""
        return self.late_at is None or self.late_at - end < self.lateness

    def may_have_lost(self, start: int) -> bool:
        """Whether a window from this time on may have been deleted together with its key."""
        return self.keep is not None and self.late_at is not None and self.late_at - start >= self.keep

    def note(self, finding: int, time: int) -> None:
        if self.orders is not None:
            self.orders.append((finding, time))

    def leave_out(self) -> None:
        self.has_seen_revision = True
        self.note(LEFT_OUT, 0)


current = Setting()
