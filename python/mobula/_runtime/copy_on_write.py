"""Maps parts of shared memory for one reader, who gets a copy of each page that it writes.

Python's `mmap` keeps a descriptor open for each mapping, and a model has more tensors than a process has
descriptors. This module therefore calls the system itself.
"""

from __future__ import annotations

import ctypes
import mmap
import weakref
from contextlib import suppress
from ctypes import c_int, c_long, c_size_t, c_void_p
from typing import Any

from .._platform import inode_of, open_memory
from .memory import Segment, segment_of

# Linux allows a process 65,530 mappings by default, and allocating memory needs them too.
MAPPINGS_MAX = 16_384
MAP_FAILED = c_void_p(-1).value

_libc = ctypes.CDLL(None)
_mmap = ctypes.CFUNCTYPE(c_void_p, c_void_p, c_size_t, c_int, c_int, c_int, c_long)(("mmap", _libc))
_munmap = ctypes.CFUNCTYPE(c_int, c_void_p, c_size_t)(("munmap", _libc))
# The addresses of the mappings that exist.
_mappings: set[int] = set()


def map_private(data: memoryview | bytearray) -> memoryview | None:
    """Returns a writable view of `data`, or None if it is not in shared memory or cannot be mapped."""
    segment = segment_of(data)
    if segment is None or len(_mappings) >= MAPPINGS_MAX:
        return None
    offset = _address_of(data) - _address_of(segment)
    margin = offset % mmap.PAGESIZE
    address = _map(segment, offset - margin, margin + len(data))
    if address is None:
        return None
    _mappings.add(address)
    # Pages that were never written still show the segment, so the node must keep the object in place.
    view = view_at(address + margin, len(data), owner=data)
    weakref.finalize(view.obj, _unmap, address, margin + len(data)).atexit = False
    return view


def view_at(address: int, size: int, owner: object) -> memoryview:
    """Returns a view of the memory at an address. It keeps `owner` alive."""
    array: Any = (ctypes.c_char * size).from_address(address)
    array.owner = owner
    return memoryview(array).cast("B")


def _map(segment: Segment, offset: int, size: int) -> int | None:
    with suppress(OSError), open(open_memory(*segment.origin), "rb", buffering=0) as file:
        # Once the node has ended, its id can belong to another process.
        if inode_of(file.fileno()) == segment.inode:
            access = mmap.PROT_READ | mmap.PROT_WRITE
            address: int = _mmap(None, size, access, mmap.MAP_PRIVATE, file.fileno(), offset)
            return None if address == MAP_FAILED else address
    return None


def _unmap(address: int, size: int) -> None:
    _mappings.discard(address)
    _munmap(address, size)


def _address_of(data: object) -> int:
    """Returns the address of a buffer. `ctypes.addressof` can do that only for writable buffers."""
    # This is room for a `Py_buffer`, whose first field is the address.
    fields = (c_size_t * 16)()
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(data), fields, 0)
    address: int = fields[0]
    ctypes.pythonapi.PyBuffer_Release(fields)
    return address
