"""Lends out the cores of an actor while it waits for other work."""

from __future__ import annotations

from time import monotonic

from .._runtime.clock import Clock
from .._runtime.frames import Request, frame
from .._runtime.session import Session

# An actor that waits again within this time keeps lending, which spares the cluster two updates.
RECLAIM_AFTER_S = 1.0


class Lender:
    """Counts the waits of all threads and coroutines of an actor."""

    def __init__(self, session: Session, clock: Clock) -> None:
        self.session, self.clock = session, clock
        self.waits = 0
        self.last_wait = 0.0
        self.is_lending = False

    def begin_wait(self) -> None:
        with self.session.lock:
            self.waits += 1
            if not self.is_lending:
                self.is_lending = True
                self.session.writer.send(frame(Request.WAITING, 0))
                self.clock.at(monotonic() + RECLAIM_AFTER_S, self._reclaim_if_due)

    def end_wait(self) -> None:
        with self.session.lock:
            self.waits -= 1
            self.last_wait = monotonic()

    def _reclaim_if_due(self) -> None:
        with self.session.lock:
            due = (monotonic() if self.waits else self.last_wait) + RECLAIM_AFTER_S
            if monotonic() < due:
                return self.clock.at(due, self._reclaim_if_due)
            self.is_lending = False
            self.session.writer.send(frame(Request.WAITING, 0, argument=1))
