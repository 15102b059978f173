"""Sends a buffer by reference to its pages, so that the node's read into the store is the only copy."""

from __future__ import annotations

import ctypes
import fcntl
import os
import socket
from contextlib import suppress

PIPE_BYTES = 1 << 20


def send_pages(connection: socket.socket, data: memoryview) -> int:
    """Sends the beginning of `data` and returns its length. The caller sends the rest as a copy.

    The rest exceeds what the socket can hold. Once it is sent, the node has therefore read these pages,
    and the data may change.
    """
    data = data[: -2 * connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)]
    # ctypes gives only the address of writable buffers, and only Linux can splice.
    if not data or data.readonly or not hasattr(os, "splice"):
        return 0
    address, sent = ctypes.addressof(ctypes.c_char.from_buffer(data)), 0
    vmsplice = ctypes.CDLL(None).vmsplice
    reading, writing = os.pipe()
    # Sandboxes may refuse any of these calls; the caller then copies the rest.
    with open(reading, "rb", 0), open(writing, "wb", 0), suppress(OSError):
        fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        while sent < len(data):
            vector = (ctypes.c_size_t * 2)(address + sent, len(data) - sent)
            end = sent + vmsplice(writing, vector, ctypes.c_size_t(1), os.SPLICE_F_NONBLOCK)
            if end <= sent:
                break
            while sent < end:
                sent += os.splice(reading, connection.fileno(), end - sent)
    return sent
