"""The caller's end of a channel, on which calls go straight to a worker on the same host.

A channel carries one call at a time. The pickles are in shared memory, and a socket says when they are there.
Whatever else becomes of a call is left to the node: the channel is closed, and the call is *handed over*.
`docs/internals/python-calls.md` describes the whole.

Any thread or signal handler may use a channel while another is in the middle of doing so, and an interrupt
may end any step. So no lock is held while Python code runs, and each step can be repeated.
"""

from __future__ import annotations

import mmap
import os
import pickle
import select
import socket
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat
from struct import Struct
from typing import TYPE_CHECKING

from .._platform import CLOSE_ON_EXEC, NO_SIGNAL, check_user
from .frames import Buffer, Mode, Notice, Request, call_locked, frame
from .inbox import OWN_WAIT_S
from .session import Handle, Session

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

# A channel is closed after this time or so many calls. Only then do the nodes count these calls.
TERM_MS = 100
CALLS_MAX = 4096
# The most channels that a process offers, and the most that a worker accepts.
CHANNELS_MAX = 32
# The largest pickle of a call or a result.
MEMORY_BYTES = 4 << 20
# After a channel with fewer calls, the pause before the next offer doubles, up to so many calls.
USEFUL_CALLS_MIN = 8
PAUSE_CALLS_MAX = 1023

# The size of the result, and the run time in microseconds.
ANSWER = Struct("<IQ")


class Route:
    """Decides which calls through one handle of an actor, or which tasks of one function, take a channel."""

    def __init__(self, *, is_for_tasks: bool = False) -> None:
        self.is_for_tasks = is_for_tasks
        self.channel: Channel | None = None
        #: The numbers of the calls that went to the node and are unanswered. None of them may be overtaken.
        self.unanswered: set[int] = set()
        # A channel for tasks keeps their resources, and many functions are called only once.
        self.pause = self.pause_left = USEFUL_CALLS_MIN if is_for_tasks else 0

    def send(self, call: Handle, plan: Handle, parts: Sequence[Buffer] | None) -> bool:
        """Returns false if the call must go to the node, as a call without `parts` always does."""
        session, channel = call.session, self.channel
        # Nor does a call overtake other requests, such as one that kills an actor.
        is_quiet = session.is_sequential and session.writer.count == session.count_at_latest
        if parts is not None and is_quiet and not self.unanswered:
            if channel is None:
                self._offer(call, plan)
            elif channel.send(call, plan, parts):
                return True
        if channel is not None and channel.is_busy():
            channel.close()
        call.route = self
        self.unanswered.add(call.number)
        return False

    def forget(self, channel: Channel, calls: int) -> None:
        if self.channel is channel:
            self.channel = None
            self.pause = 0 if calls >= USEFUL_CALLS_MIN else min(2 * self.pause + 1, PAUSE_CALLS_MAX)
            self.pause_left = self.pause

    def _offer(self, call: Handle, plan: Handle) -> None:
        if self.pause_left > 0:
            self.pause_left -= 1
        elif call.session.has_channels and len(call.session.channels) < CHANNELS_MAX:
            # Without a free descriptor, calls keep going through the node.
            with suppress(OSError):
                Channel(self, call.session).offer(call, plan)


class Channel:
    def __init__(self, route: Route, session: Session) -> None:
        self.route, self.session = route, session
        #: The node answers under its number when the channel must be closed.
        self.request = Handle(session)
        self.listener: socket.socket | None = None
        self.socket: socket.socket | None = None
        #: Each call by its position, until it has its result. A position is taken by whoever comes first.
        self.calls: dict[int, tuple[Handle, Handle, Sequence[Buffer]] | None] = {}
        self.plans: dict[int, Handle] = {}
        #: A byte for each call that the socket has taken, and all the answers that it has given.
        self.sent, self.answers = bytearray(), bytearray()
        self.lock = threading.RLock()
        #: The event loops that read the socket, and the loop that is doing so now.
        self.loops: set[AbstractEventLoop] = set()
        self.reading_loop: AbstractEventLoop | None = None
        self.has_ended = self.is_closing = self.is_closed = False

    def offer(self, call: Handle, plan: Handle) -> None:
        """Asks the worker to connect. It has done so or declined by the time it answers this call."""
        session, address = self.session, f"\0mobula-channel-{os.urandom(16).hex()}".encode()
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.setblocking(False)
        self.listener.bind(address)
        self.listener.listen(1)
        data = pickle.dumps(((None, Mode.OFFER, None, call.name, session.depth), (address,), {}, ()), 4)
        self.request.when_settled(self.close)
        number = session.expect(self.request).number
        kind = Request.OFFER_FOR_TASKS if self.route.is_for_tasks else Request.OFFER
        session.writer.send_awaited(frame(kind, number, [data], plan.number, [call.callee, TERM_MS]))
        session.channels.add(self)
        self.route.channel = self
        if self.is_closing:
            self._leave()

    def send(self, call: Handle, plan: Handle, parts: Sequence[Buffer]) -> bool:
        """Returns whether the channel has taken the call."""
        if sum(map(len, parts)) > MEMORY_BYTES:
            return False
        position, entry = len(self.answers) // ANSWER.size, (call, plan, parts)
        if position >= CALLS_MAX or (self.socket is None and not self._accept()):
            self.close()
        if self.is_closing or self.calls.get(position - 1) is not None:
            return False
        call.channel, call.is_private = self, True
        self.session.pending[call.number] = call
        if self.calls.setdefault(position, entry) is not entry:
            call.channel, call.is_private = None, False
            return False
        self.plans[position] = plan
        write(self.memory, parts)
        try:
            call_locked(self.lock, self.ring)
        except ConnectionError:
            self.close()
        return True

    def is_busy(self) -> bool:
        """Whether a call is unanswered."""
        return self.calls.get(len(self.answers) // ANSWER.size) is not None

    def wait(self, seconds: float) -> None:
        """Waits for the answer to the call, and hands the call over if that takes long."""
        # A blocking read would also be woken when the worker reads the call.
        self.poll.poll(seconds if seconds < OWN_WAIT_S else OWN_WAIT_S, 1)
        if not self.receive():
            self.close()

    def attend(self, loop: AbstractEventLoop) -> None:
        """Lets an event loop read the answers from now on."""
        if loop not in self.loops:
            assert self.socket is not None
            try:
                loop.add_reader(self.socket.fileno(), self._read_in, loop)
            except NotImplementedError:
                return self.close()
            self.loops.add(loop)

    def receive(self) -> bool:
        """Settles the call if its answer has come, without waiting. Returns whether it has read one."""
        before = len(self.answers)
        try:
            call_locked(self.lock, self.read)
            if len(self.answers) == before:
                # This is the end of the socket.
                self.has_ended = True
        except BlockingIOError:
            pass
        except ConnectionError:
            self.has_ended = True
        position = len(self.answers) // ANSWER.size - 1
        if (entry := self.calls.get(position)) is not None:
            call, data = entry[0], self.memory[: ANSWER.unpack_from(self.answers, position * ANSWER.size)[0]]
            # If it has an outcome by now, the memory may already have had the next call.
            call.settle(call.outcome or (Notice.VALUE, [(data, ())]))
            self.session.pending.pop(call.number, None)
            call.channel = self.calls[position] = None
        return len(self.answers) > before

    def close(self) -> None:
        """When this returns, the node gets the unanswered call before any further request."""
        if self.is_closed:
            return
        self.is_closing = True
        if self.listener is not None:
            self.listener.close()
        if self.socket is not None:
            # From here on, neither a call nor an answer gets through. The worker answers the offer instead.
            self.socket.shutdown(socket.SHUT_RDWR)
            self.receive()
        count = len(self.answers) // ANSWER.size
        if (entry := self.calls.setdefault(count, None)) is not None:
            self._hand_over(*entry, is_sent=len(self.sent) > count)
        plans = [self.plans[position].number for position in range(count)]
        closed = frame(Request.CLOSED, self.request.number, [bytes(self.answers)], 0, plans)
        self.session.writer.send(closed, is_counted=False)
        self._leave()
        self.is_closed = True

    def abandon(self) -> None:
        """Leaves the channel to the parent of a forked process."""
        self.is_closing = self.is_closed = True
        self._leave()
        self.__del__()

    def __del__(self) -> None:
        # Until now, some thread might have been using the descriptors.
        for opened in self.listener, self.socket:
            if opened is not None:
                opened.close()

    def _accept(self) -> bool:
        assert self.listener is not None
        try:
            with self.listener, self.listener.accept()[0] as connection:
                check_user(connection)
                connection.setblocking(False)
                descriptors = socket.recv_fds(connection, 1, 1, CLOSE_ON_EXEC)[1]
                if not descriptors:
                    return False
                with open(descriptors[0], "rb", buffering=0) as file:
                    self.memory = mmap.mmap(file.fileno(), MEMORY_BYTES)
                self.poll, kept = select.epoll(), connection.dup()
            self.poll.register(kept, select.EPOLLIN)
        except OSError:
            return False
        # No Python code runs between using the socket and noting it, and so no interrupt comes there.
        self.ring = partial(next, map(self.sent.append, map(kept.send, repeat(b"."), repeat(NO_SIGNAL))))
        self.read = partial(next, map(self.answers.extend, map(kept.recv, repeat(ANSWER.size))))
        self.socket = kept
        return True

    def _read_in(self, loop: AbstractEventLoop) -> None:
        self.reading_loop = loop
        try:
            self.receive()
        finally:
            self.reading_loop = None
        if self.has_ended:
            assert self.socket is not None
            loop.remove_reader(self.socket.fileno())
            self.close()

    def _hand_over(self, call: Handle, plan: Handle, parts: Sequence[Buffer], is_sent: bool) -> None:
        request = frame(Request.HAND_OVER, call.number, parts, plan.number, [self.request.number, is_sent])
        # The reading thread must not wait for a large frame to be written.
        self.session.writer.send(request if isinstance(request, bytes) else b"".join(request))
        call.channel, call.is_private = None, False

    def _leave(self) -> None:
        self.session.channels.discard(self)
        self.route.forget(self, len(self.answers) // ANSWER.size)


def write(memory: mmap.mmap, parts: Sequence[Buffer]) -> int:
    """Puts a pickle at the beginning of the memory, and returns its size."""
    end = 0
    for part in parts:
        start, end = end, end + len(part)
        memory[start:end] = part
    return end
