"""Waiting with a deadline, and telling the user what takes so long."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from math import inf
from threading import get_ident
from time import monotonic
from typing import TYPE_CHECKING, TextIO

from .driver import status_of
from .errors import GetTimeoutError
from .notes import note
from .session import LONG_WAIT_S, Handle, Session

if TYPE_CHECKING:
    import asyncio

REPORT_INTERVAL_S = 10.0
# A task that waits longer returns its share of the processors.
BLOCKED_AFTER_S = 0.002
# An actor needs no core to answer.
BLOCKED_ON_ACTOR_AFTER_S = LONG_WAIT_S
# A value that exists gets this long to arrive, even with `timeout=0`.
TRANSFER_S = 1.0
REDRAW_INTERVAL_S = 0.1


class Deadline:
    """The end of one call that waits."""

    def __init__(self, timeout: float | None) -> None:
        self.timeout = timeout
        self.began = monotonic()
        self.end = inf if timeout is None else self.began + timeout

    def wait(self, handle: Handle, name: str) -> None:
        # Most waits end before a generator would have been worth making.
        if handle.wait(self._first_interval(handle.session)):
            return
        for seconds in self._later_intervals(handle.session, name):
            if handle.wait(seconds):
                return

    def wait_for_actor(self, handle: Handle, name: str) -> None:
        if not handle.wait(min(self.left(), BLOCKED_ON_ACTOR_AFTER_S)):
            self.wait(handle, name)

    def wait_for_transfer(self, handle: Handle, name: str) -> None:
        if not handle.wait(TRANSFER_S):
            self.wait(handle, name)

    def intervals(self, session: Session, name: str) -> Iterator[float]:
        """Yields the times to wait, reports between them, and raises at the deadline."""
        yield self._first_interval(session)
        yield from self._later_intervals(session, name)

    def left(self) -> float:
        return inf if self.timeout is None else max(self.end - monotonic(), 0)

    def _first_interval(self, session: Session) -> float:
        # A process without cores to lend spares the kernel a timer that is due so soon.
        return min(self.left(), REPORT_INTERVAL_S, BLOCKED_AFTER_S if session.has_cores else LONG_WAIT_S)

    def _later_intervals(self, session: Session, name: str) -> Iterator[float]:
        with session.waiting():
            while self.left() > REPORT_INTERVAL_S:
                yield REPORT_INTERVAL_S
                if session.depth > 0:
                    # The driver reports for all tasks below it.
                    continue
                waited = f"waiting for {name} for {monotonic() - self.began:.0f} s"
                note("; ".join([waited, *_unfinished(session)]))
            yield self.left()
        raise GetTimeoutError(f"{name} did not finish within {self.timeout} s")


class ProgressLine:
    """A count that is redrawn in place. Files and pipes get nothing."""

    def __init__(self, total: int, stream: TextIO | None) -> None:
        self.stream = stream if stream and (stream.isatty() or "ipykernel" in sys.modules) else None
        self.done, self.total, self.began = 0, total, monotonic()
        self._draw()

    def advance(self) -> None:
        self.done += 1
        if monotonic() - self.drawn > REDRAW_INTERVAL_S:
            self._draw()

    def close(self) -> None:
        self._draw("\n")

    def _draw(self, end: str = "") -> None:
        self.drawn: float = monotonic()
        if self.stream:
            bar = "#" * (30 * self.done // max(self.total, 1))
            line = f"\r[{bar:30}] {self.done}/{self.total} in {self.drawn - self.began:.0f} s"
            print(line, end=end, file=self.stream, flush=True)


async def settled(handle: Handle) -> Handle:
    """Waits for an outcome without blocking the event loop."""
    import asyncio

    loop, session, thread = asyncio.get_running_loop(), handle.session, get_ident()
    future: asyncio.Future[None] = loop.create_future()

    def finish() -> None:
        if not future.done():
            future.set_result(None)

    def wake() -> None:
        # Only a channel that the loop itself is reading can spare it the wake-up.
        if channel is not None and channel.reading_loop is loop and thread == get_ident():
            return finish()
        # The loop may have been closed meanwhile.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(finish)

    if (channel := handle.channel) is not None:
        channel.attend(loop)
    handle.add_callback(wake)
    try:
        await (_lending(session, future) if session.has_cores else future)
    finally:
        if handle.callbacks:
            handle.forget(wake)
    return handle


async def _lending(session: Session, future: asyncio.Future[None]) -> None:
    """Waits for the future, and lends out the cores if that takes long."""
    with ExitStack() as held:
        timer = future.get_loop().call_later(LONG_WAIT_S, lambda: held.enter_context(session.waiting()))
        held.callback(timer.cancel)
        await future


def _unfinished(session: Session) -> Iterator[str]:
    tasks = status_of(session)["tasks"]
    for task in tasks:
        states = {
            "running": "running",
            "waiting_for_arguments": "waiting for arguments",
            # Unless a placement has lacked something, they wait for their actor or for an earlier call.
            "waiting_for_room": "waiting for room" if task["missing"] else "queued",
        }
        counts = ", ".join(f"{task[state]} {words}" for state, words in states.items() if task[state])
        if counts:
            yield f"{task['name']}: {counts}" + (f" ({task['missing']})" if task["missing"] else "")
    if any(task["waiting_for_room"] and "its reservation" in task["missing"] for task in tasks):
        # That module needs this module.
        from .reservations import describe_unplaced

        yield from describe_unplaced()
