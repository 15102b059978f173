"""Payloads: many bytes, in memory that this process and its node share.

Each side makes segments, owns them, and alone writes to them. The other one gives a segment back when
nothing reads the payload in it any more.
"""

from __future__ import annotations

import mmap
import os
from collections import deque
from struct import Struct

from .._platform import fix_size, free_pages, memory
from .pack import Extension
from .wire import FREE, HEADER, SEGMENT, Violation, Wire

PAYLOAD = 4
PLACE = Struct("<QQ")
# Payloads up to this size stay in their messages.
INLINE_BYTES_MAX = 64 << 10
SEGMENTS_MAX = 256
SEGMENT_BYTES_MIN = 1 << 20
# A free segment that is larger gives its pages back.
WARM_BYTES_MAX = 64 << 20
# A payload that arrives is read, so its pages are mapped at once. Only Linux can do that.
READ_AT_ONCE = mmap.MAP_SHARED | getattr(mmap, "MAP_POPULATE", 0)


class Borrowed(mmap.mmap):
    """A payload of the node. Whoever reads it keeps it alive; after the last one it goes back."""

    unsent: deque[bytes]
    number: int

    def __del__(self) -> None:
        # On any thread, and in the middle of anything: the next flush takes it along.
        self.unsent.append(HEADER.pack(0, FREE, self.number))


class Segments:
    """The memory that is shared over one wire."""

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.is_on = False
        # Of the node: a descriptor and a size for each number.
        self.theirs: dict[int, tuple[int, int]] = {}
        # Our own, by number, and which of them are free.
        self.ours: list[mmap.mmap] = []
        self.free: set[int] = set()

    def announced(self, number: int, size: int) -> None:
        """The node has created a segment."""
        if not self.wire.descriptors:
            raise Violation("a segment without its descriptor")
        descriptor = self.wire.descriptors.popleft()
        if number in self.theirs or len(self.theirs) >= SEGMENTS_MAX:
            raise Violation("a segment that came twice, or is one too many")
        self.theirs[number] = descriptor, size

    def returned(self, number: int) -> None:
        """The node no longer reads a segment of ours."""
        if number >= len(self.ours):
            raise Violation("a segment that was never made")
        if len(self.ours[number]) > WARM_BYTES_MAX:
            free_pages(self.ours[number])
        self.free.add(number)

    def take_back(self, place: Extension) -> None:
        """The message with this payload was not sent."""
        self.returned(PLACE.unpack(place.data)[0])

    def read(self, place: bytes) -> memoryview:
        """The payload of the node at this place, not copied."""
        number, size = PLACE.unpack(place)
        descriptor, size_max = self.theirs[number]
        if not 0 < size <= size_max:
            raise ValueError("a payload larger than its segment")
        borrowed = Borrowed(descriptor, size, flags=READ_AT_ONCE, prot=mmap.PROT_READ)
        borrowed.unsent, borrowed.number = self.wire.unsent, number
        return memoryview(borrowed)

    def write(self, payload: memoryview) -> bytes | Extension:
        """How a payload stands in its message: as it is, or as a place in shared memory."""
        if payload.nbytes <= INLINE_BYTES_MAX or not self.is_on:
            return payload.tobytes()
        number = self.take(payload.nbytes)
        if number is None:
            return payload.tobytes()
        data = payload if payload.c_contiguous else memoryview(payload.tobytes())
        self.ours[number][: data.nbytes] = data.cast("B")
        return Extension(PAYLOAD, PLACE.pack(number, data.nbytes))

    def take(self, size: int) -> int | None:
        """The smallest free segment that is large enough, or a new one; None if there can be no more."""
        fitting = [number for number in self.free if len(self.ours[number]) >= size]
        if fitting:
            number = min(fitting, key=lambda number: len(self.ours[number]))
            self.free.remove(number)
            return number
        if len(self.ours) >= SEGMENTS_MAX:
            return None
        try:
            return self.make(size)
        except OSError:
            # The system has no such memory, or no more of it.
            return None

    def make(self, size: int) -> int:
        number = len(self.ours)
        size = max(SEGMENT_BYTES_MIN, 1 << (size - 1).bit_length())
        descriptor = memory()
        try:
            fix_size(descriptor, size)
            segment = mmap.mmap(descriptor, size)
            self.wire.send_descriptor(self.wire.frame(SEGMENT, number, size), descriptor)
            self.ours.append(segment)
        finally:
            os.close(descriptor)
        return number
