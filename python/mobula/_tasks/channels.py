"""The worker's ends of the channels on which callers of this host reach its actor or run tasks.

A channel has the number of the call that offered it. That call stays unanswered until the channel ends. It
then gets the outcome of the call that is running on the channel, or else it is returned.
"""

from __future__ import annotations

import mmap
import select
import socket
from contextlib import suppress
from time import perf_counter
from typing import NamedTuple

from .. import _platform
from .._runtime.channel import ANSWER, CHANNELS_MAX, MEMORY_BYTES, write
from .._runtime.frames import Request, frame
from .._runtime.pickling import Pickled, is_self_contained
from .._runtime.session import Session, Value


class Offer(NamedTuple):
    """What the call that offers a channel amounts to."""

    address: bytes
    #: The function of its tasks, or nothing for an actor.
    code: list[Value]


class Channel:
    def __init__(self, number: int, connection: socket.socket, memory: mmap.mmap, code: list[Value]) -> None:
        self.number, self.socket, self.memory, self.code = number, connection, memory, code
        self.is_open, self.is_running = True, False
        #: The name of its running call, and the count of the worker's frames when that began.
        self.name, self.count_before = "", 0
        #: For each name, how many calls were answered here, when the first began and when the last ended.
        self.runs: dict[str, tuple[int, float, float]] = {}


class Channels:
    """Only the main thread reads a call, and only to begin it. So a call that is unread has not run."""

    def __init__(self, session: Session) -> None:
        self.session = session
        #: The open channels by their descriptors.
        self.open: dict[int, Channel] = {}
        #: The channels whose offers are unanswered.
        self.by_number: dict[int, Channel] = {}
        self.has_ended = False

    def accept(self, number: int, offer: Offer) -> None:
        """Connects to the caller. The offer is returned if that is on another host, or if this fails."""
        session = self.session
        with session.lock:
            channel = None
            if session.has_channels and not self.has_ended and len(self.open) < CHANNELS_MAX:
                with suppress(OSError):
                    channel = self._connect(number, offer)
            if channel is not None:
                self.open[channel.socket.fileno()] = self.by_number[number] = channel
            session.writer.send_now(frame(Request.RETURNED if channel is None else Request.ACCEPTED, number))

    def begin(self, descriptor: int) -> Channel | None:
        """Returns the channel with this descriptor if it has a call, which counts as begun from now on."""
        with self.session.lock:
            if (channel := self.open.get(descriptor)) is None:
                return None
            try:
                if channel.socket.recv(1):
                    channel.is_running, channel.count_before = True, self.session.writer.count
                    return channel
            except BlockingIOError:
                return None
            except ConnectionError:
                pass
            self.end(channel.number)
            return None

    def answer(self, channel: Channel, result: Pickled, began: float) -> bool:
        """Returns false if the result must go through the node."""
        session, ended = self.session, perf_counter()
        # The answer must not overtake what the call has sent to the node, such as its output or its state.
        if session.writer.count != channel.count_before or session.ended:
            return False
        if not is_self_contained(result) or sum(map(len, result[0])) > MEMORY_BYTES:
            return False
        answer = ANSWER.pack(write(channel.memory, result[0]), int((ended - began) * 1e6))
        with session.lock:
            try:
                channel.socket.send(answer, _platform.NO_SIGNAL)
            except OSError:
                return False
            count, first, _ = channel.runs.get(channel.name) or (0, began, ended)
            channel.runs[channel.name], channel.is_running = (count + 1, first, ended), False
        return True

    def end(self, number: int) -> None:
        """Takes no further call from this channel, if it is one."""
        with self.session.lock:
            if (channel := self.by_number.get(number)) is None:
                return
            if channel.is_running:
                return self._shut_down(channel)
            self.remove(channel)
            self.session.writer.send(frame(Request.RETURNED, number), is_counted=False)

    def end_idle(self) -> None:
        """Ends the channels on which no call is running."""
        with self.session.lock:
            for channel in list(self.by_number.values()):
                if not channel.is_running:
                    self.end(channel.number)

    def end_all(self) -> None:
        """Also declines later offers."""
        with self.session.lock:
            self.has_ended = True
            for number in list(self.by_number):
                self.end(number)

    def remove(self, channel: Channel) -> None:
        """Closes a channel whose offer is about to be answered."""
        with self.session.lock:
            self._shut_down(channel)
            channel.socket.close()
            del self.by_number[channel.number]

    def _connect(self, number: int, offer: Offer) -> Channel:
        with socket.socket(socket.AF_UNIX) as connection, open(_platform.memory(), "rb", buffering=0) as file:
            connection.setblocking(False)
            connection.connect(offer.address)
            _platform.check_user(connection)
            _platform.fix_size(file.fileno(), MEMORY_BYTES)
            memory = mmap.mmap(file.fileno(), MEMORY_BYTES)
            socket.send_fds(connection, [b"."], [file.fileno()])
            channel = Channel(number, connection.dup(), memory, offer.code)
        self.session.inbox.main_poll.register(channel.socket, select.EPOLLIN)
        return channel

    def _shut_down(self, channel: Channel) -> None:
        if not channel.is_open:
            return
        channel.is_open = False
        del self.open[channel.socket.fileno()]
        # The inbox closes its epoll when the node has gone.
        with suppress(ValueError):
            self.session.inbox.main_poll.unregister(channel.socket)
        channel.socket.shutdown(socket.SHUT_RDWR)
        now = perf_counter()
        for name, (count, *times) in channel.runs.items():
            ago = [int((now - time) * 1e6) for time in times]
            ran = frame(Request.RAN, count, [name[:200].encode(errors="replace")], 0, ago)
            self.session.writer.send(ran, is_counted=False)
