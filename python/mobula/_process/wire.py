"""Frames between this process and its node. `docs/internals/process-wire.md` of Mobula specifies them."""

from __future__ import annotations

import os
import socket
import threading
from array import array
from collections import deque
from collections.abc import Callable
from struct import Struct
from typing import Any

from .._platform import CLOSE_ON_EXEC
from .pack import MALFORMED, Read, Write

HELLO, START, READY, MESSAGE, REPLY, FAILED, FORGET, CREDIT, MONITOR, DOWN = range(1, 11)
SEGMENT, FREE, SAVE, STATE, KEPT, PING, PONG, STOP, ENDED = range(11, 20)
LOG = 128

# Length of the body, kind, number.
HEADER = Struct("<IBQ")
BODY_BYTES_MAX = (16 << 20) + (64 << 10)
READ_BYTES = 64 << 10
# Combining plain numbers is faster than combining the members of an enum.
DO_NOT_WAIT = int(socket.MSG_DONTWAIT)
DESCRIPTORS = socket.CMSG_SPACE(16 * array("i").itemsize)

# Deals with a frame: its kind, its number, and its value.
FrameHandler = Callable[[int, int, Any], None]


class Violation(Exception):
    """The node violated the protocol. The connection ends."""


class Wire:
    """One end of the socket.

    Frames may be pushed, and flushed, by any thread; one alone reads.
    """

    # Unknown kinds from here on are skipped.
    skipped_from = 128

    def __init__(self, descriptor: int, read_value: Read, write_value: Write) -> None:
        self.socket = socket.socket(fileno=descriptor)
        self.read_value, self.write_value = read_value, write_value
        self.descriptors: deque[int] = deque()
        # A frame that is not whole yet, and how many bytes of it are missing.
        self.parts: list[bytes] = []
        self.missing = 0
        # Whole frames: each step that other threads may come between is done by the deque itself.
        self.unsent: deque[bytes] = deque()
        # A signal handler may log while its thread has it.
        self.sending = threading.RLock()
        # The thread that is in the middle of a frame.
        self.sender = 0
        # Whether this is a fork of the process that the socket is for.
        self.is_left = False

    def frame(self, kind: int, number: int, *value: Any) -> bytes:
        """The bytes of a frame, with a value in it or none."""
        body = bytearray()
        for one in value:
            self.write_value(one, body)
        if len(body) > BODY_BYTES_MAX:
            raise OverflowError(f"{len(body):,} bytes, and a frame takes {BODY_BYTES_MAX:,} at most")
        return HEADER.pack(len(body), kind, number) + body

    def push(self, kind: int, number: int, *value: Any) -> None:
        """Leaves a frame for the next `flush`."""
        self.unsent.append(self.frame(kind, number, *value))

    def flush(self) -> None:
        """Sends what was pushed, all at once."""
        self.check_process()
        unsent = self.unsent
        # What is pushed in the middle of a frame leaves behind it.
        while unsent and self.sender != threading.get_ident():
            with self.sending:
                self.send([unsent.popleft() for _ in range(len(unsent))])

    def send(self, frames: list[bytes], *beside: Any) -> None:
        """Sends frames, and what belongs to the first of them. The caller has `sending`."""
        self.sender = threading.get_ident()
        try:
            data = b"".join(frames)
            sent = self.socket.sendmsg([data], beside) if beside else 0
            self.socket.sendall(memoryview(data)[sent:])
        finally:
            self.sender = 0

    def send_descriptor(self, frame: bytes, descriptor: int) -> None:
        """Sends a frame that a descriptor belongs to."""
        with self.sending:
            self.send([frame], (socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [descriptor])))

    def leave(self) -> None:
        """Leaves the socket to the process that this one was forked from."""
        self.is_left = True
        self.sending = threading.RLock()
        self.socket.close()

    def check_process(self) -> None:
        if self.is_left:
            raise RuntimeError("this process was forked from an actor, and is none: end it with `os._exit`")

    def read(self, handle: FrameHandler, flags: int = 0) -> None:
        """Waits for frames, and calls `handle(kind, number, value)` for each complete one; the value
        of an empty one is None. Raises `EOFError` when the node is gone.
        """
        self.check_process()
        size = max(READ_BYTES, min(self.missing, 16 * READ_BYTES))
        data, beside, _, _ = self.socket.recvmsg(size, DESCRIPTORS, CLOSE_ON_EXEC | flags)
        if not data:
            raise EOFError("the node is gone")
        for _, _, rights in beside:
            for descriptor in array("i", rights):
                os.set_inheritable(descriptor, False)
                self.descriptors.append(descriptor)
        if self.parts:
            self.parts.append(data)
            self.missing -= len(data)
            if self.missing > 0:
                return
            data = b"".join(self.parts)
            self.parts = []
        rest = self.split(data, handle)
        if rest < len(data):
            self.keep(data[rest:])

    def split(self, data: bytes, handle: FrameHandler) -> int:
        """Deals with the whole frames of `data`, and returns where the rest begins."""
        at, size = 0, len(data)
        read_value = self.read_value
        while size - at >= 13:
            length, kind, number = HEADER.unpack_from(data, at)
            begin = at + 13
            end = begin + length
            if end > size:
                break
            value, read_to = None, end
            try:
                if length and kind < self.skipped_from:
                    value, read_to = read_value(data, begin)
                if read_to == end:
                    handle(kind, number, value)
            except MALFORMED as error:
                raise Violation(f"a frame of kind {kind} that cannot be read: {error!r}") from error
            if read_to != end:
                raise Violation(f"a frame of kind {kind} with a value of another length")
            at = end
        return at

    def keep(self, part: bytes) -> None:
        """Keeps a frame that is not whole."""
        self.parts = [part]
        if len(part) < 13:
            self.missing = 13 - len(part)
            return
        length, kind, _ = HEADER.unpack_from(part)
        if length > BODY_BYTES_MAX:
            raise Violation(f"a frame of kind {kind} with {length:,} bytes, more than allowed")
        self.missing = 13 + length - len(part)
