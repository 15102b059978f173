"""What a process has of a request, a result or an actor."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from .errors import from_node
from .frames import Buffer, Notice, Request, frame

if TYPE_CHECKING:
    from .channel import Channel, Route
    from .session import Session

# After this time, any wait lends out the cores. Most need not, and each freed core starts one more process.
LONG_WAIT_S = 1.0

# A pickle, and the results and actors that it refers to.
Value = tuple[Buffer, Sequence["Handle"]]
# The kind of a notice, and its values.
Outcome = tuple[int, Sequence[Value]]

#: Tells the calls that a worker runs from each other. It is 0 outside of them.
running_call: ContextVar[int] = ContextVar("running_call", default=0)


class Handle:
    """Something that the node keeps for this process, and the node's answer about it."""

    __slots__ = (
        "callbacks",
        "callee",
        "channel",
        "is_call",
        "is_private",
        "name",
        "number",
        "outcome",
        "parent",
        "route",
        "session",
    )

    def __init__(self, session: Session, number: int | None = None) -> None:
        self.session = session
        self.number = next(session.numbers) if number is None else number
        self.outcome: Outcome | None = None
        #: Whoever removes one calls it. A lock would keep a signal handler from waiting for a task.
        self.callbacks: list[Callable[[], object]] = []
        #: The name of a task whose failure is reported, because nobody has asked for its result yet.
        self.name: str | None = None
        #: The number of its code or its actor.
        self.callee = 0
        self.is_call = False
        #: The `running_call` of an actor with which this task or call is cancelled, or else 0.
        self.parent = 0
        #: The way of the calls to an actor, or of the tasks of a plan. A call has it if it went to the node.
        self.route: Route | None = None
        #: The channel on which this call is unanswered.
        self.channel: Channel | None = None
        #: Whether it took a channel, and the node has not heard of it.
        self.is_private = False

    def mark_read(self) -> None:
        """Somebody has the outcome, or will get it through a task that depends on it."""
        if self.name is not None:
            self.name = None
            self.session.unread.failures.pop(self.number, None)

    def make_known(self) -> None:
        """Lets requests to the node refer to a call that took a channel."""
        if (channel := self.channel) is not None:
            channel.close()
        if self.is_private and self.outcome is not None and self.outcome[0] == Notice.VALUE:
            self.session.writer.send(frame(Request.PUT, self.number, [self.outcome[1][0][0]]))
            self.is_private = False

    def cancel(self, mode: int = 0) -> None:
        if (channel := self.channel) is not None:
            channel.close()
        self.session.writer.send(frame(Request.CANCEL, self.number, (), mode))

    def when_settled(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once there is an outcome. It runs on any thread and must not block."""
        if (channel := self.channel) is not None:
            # Nobody may be reading it.
            channel.close()
        self.add_callback(callback)

    def add_callback(self, callback: Callable[[], object]) -> None:
        """Like `when_settled`, for somebody who reads the channel."""
        self.callbacks.append(callback)
        if self.outcome is not None and self.forget(callback):
            callback()

    def forget(self, callback: Callable[[], object]) -> bool:
        """Returns whether it was still to be called."""
        try:
            self.callbacks.remove(callback)
        except ValueError:
            return False
        return True

    def settle(self, outcome: Outcome) -> None:
        if self.route is not None and self.is_call:
            self.route.unanswered.discard(self.number)
        self.outcome = outcome
        if self.callbacks:
            for callback in self.callbacks.copy():
                if self.forget(callback):
                    callback()
        if self.session.listeners:
            for listener in self.session.listeners.copy():
                listener(self)

    def wait(self, seconds: float | None = None) -> bool:
        """Returns whether there is an outcome within the time."""
        session, end = self.session, inf if seconds is None else monotonic() + seconds
        is_alone = self.number == session.latest and not self.callbacks and not session.listeners
        if (channel := self.channel) is not None:
            channel.wait(max(end - monotonic(), 0))
        elif is_alone and threading.get_ident() == session.inbox.main_thread:
            session.inbox.await_value(self.number, self._is_settled, self._accept, max(end - monotonic(), 0))
        if self.outcome is None:
            settled = threading.Lock()
            settled.acquire()
            self.when_settled(settled.release)
            if not settled.acquire(timeout=min(max(end - monotonic(), 0), LONG_WAIT_S)):
                if (left := end - monotonic()) > 0:
                    with session.waiting():
                        settled.acquire(timeout=-1 if seconds is None else left)
                self.forget(settled.release)
        return self.outcome is not None

    def answer(self) -> Value:
        """Waits for the answer to a request, and raises it if it is an error."""
        self.wait()
        assert self.outcome is not None
        kind, values = self.outcome
        if kind == Notice.ERROR:
            raise from_node(values[0][0])
        return values[0] if values else (b"", ())

    def __del__(self) -> None:
        if self.is_private:
            return
        # The result of a call arrives as a value only if it is small and refers to nothing.
        if self.is_call and self.outcome is not None and self.outcome[0] == Notice.VALUE:
            return self.session.writer.release_later(self.number)
        self.session.writer.send(self.number)
        if self.name is not None:
            self.session.unread.report(self.number)

    def _is_settled(self) -> bool:
        return self.outcome is not None

    def _accept(self, data: bytes) -> None:
        self.settle((Notice.VALUE, [(data, ())]))
        self.session.pending.pop(self.number, None)
