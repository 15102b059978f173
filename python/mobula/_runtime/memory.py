"""Reads objects in place, in the shared memory of the node."""

from __future__ import annotations

import mmap
import weakref
from collections import deque
from collections.abc import Callable, MutableMapping
from pickle import PickleBuffer
from struct import Struct

from .._platform import inode_of_memory, open_memory

# Process id, descriptor, offset and length.
PLACE = Struct("<4Q")
# The node reuses segments, and mapping their pages again costs more than reading them.
WARM_SEGMENTS = 4
WARM_BYTES_MAX = 256 << 20


class Segment(mmap.mmap):
    """A read-only mapping of a whole segment, which knows where it can be opened again."""

    #: The process id of the node, and its descriptor.
    origin: tuple[int, int]
    inode: tuple[int, int]


class SharedMemory:
    """The segments of the node that this process has mapped."""

    def __init__(self, release: Callable[[int], None]) -> None:
        self.release = release
        self.segments: MutableMapping[tuple[int, int], Segment] = weakref.WeakValueDictionary()
        self.warm: deque[Segment] = deque(maxlen=WARM_SEGMENTS)

    def view(self, loan: int, place: bytes) -> memoryview:
        """Returns a read-only view. The loan is released with the last array that uses it."""
        pid, descriptor, offset, length = PLACE.unpack(place)
        whole = memoryview(self._segment(pid, descriptor))[offset : offset + length]
        weakref.finalize(whole, self.release, loan).atexit = False
        # Slices of `whole` would refer to the segment; slices of this view keep `whole` alive.
        return memoryview(PickleBuffer(whole))

    def _segment(self, pid: int, descriptor: int) -> Segment:
        inode = inode_of_memory(pid, descriptor)
        if (segment := self.segments.get(inode)) is not None:
            return segment
        with open(open_memory(pid, descriptor), "rb", buffering=0) as file:
            segment = self.segments[inode] = Segment(file.fileno(), 0, prot=mmap.PROT_READ)
        segment.origin, segment.inode = (pid, descriptor), inode
        if len(segment) <= WARM_BYTES_MAX:
            self.warm.append(segment)
        return segment


def segment_of(data: object) -> Segment | None:
    """Returns the segment behind a slice of `SharedMemory.view`, and None for all other data."""
    while isinstance(data, memoryview):
        data = data.obj
    return data if isinstance(data, Segment) else None
