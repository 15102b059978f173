"""The frames between this process and its node. `features/tasks/src/python/frames.rs` describes them."""

from __future__ import annotations

import operator
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from struct import Struct, pack, unpack_from

from .._platform import IS_PORTABLE, NO_SIGNAL

VERSION = 5
# Larger data becomes an object in shared memory.
INLINE_BYTES_MAX = 64 << 10
# The kernel takes so many parts in one write.
PARTS_MAX = 1_024
SPLICE_BYTES_MIN = 4 << 20
# The kernel takes a frame of this size whole or not at all, even if a signal arrives.
ATOMIC_BYTES_MAX = 2 << 10
# So many small values are released together.
RELEASE_BATCH = 128
# Whether `call_locked` keeps its promise. Earlier versions run signal handlers before a `finally`.
LOCKS_EXCLUDE_SIGNALS = sys.version_info >= (3, 11)
# Ids from here on are chosen by the node.
FIRST_NODE_ID = 1 << 63

REQUEST_HEADER = Struct("<BQQIIQ")
HEADER_AND_INPUT = Struct(f"{REQUEST_HEADER.format}Q")
NOTICE_HEADER = Struct("<BQQ")
VALUE_HEADER = Struct("<QII")

Buffer = bytes | memoryview

# Python 3.11 has the quicker one.
_call = getattr(operator, "call", operator.methodcaller("__call__"))


class Request:
    """The kinds of frames to the node."""

    HELLO, PLAN, PUT, SUBMIT, SPAWN, CALL, RELEASE, CANCEL, WATCH = range(9)
    FETCH, NAME, LOOKUP, STATUS, OUTPUT, RESULT, RAISED, RETURNED, WAITING = range(9, 18)
    FAILURE, ENVIRONMENT, FEATURE, ASK, BEGAN, STATE, KEY_STATE, LEFT, EXIT = range(18, 27)
    ATTACH, KILL_DETACHED, CRASH, KEYS, MONITOR, PART, TOPIC, DRAIN, OWN_ACTOR = range(27, 36)
    OFFER, HAND_OVER, CLOSED, ACCEPTED, RAN, OFFER_FOR_TASKS = range(36, 42)


class Notice:
    """The kinds of frames from the node."""

    VALUE, READY, ERROR, RAISED, OUTPUT, SETUP, RUN, CANCEL, RECALL, ASK, RESUME, LEAVE = range(12)
    STORED, NOT_STORED = range(12, 14)


class Mode:
    """What a worker does with a call."""

    FUNCTION, CONSTRUCT, METHOD, OPEN_STREAM, NEXT_ITEM, CLOSE_STREAM, KEYED, FROM_RUST, OFFER = range(9)
    STATE = 9


class CancelMode:
    """The bits with which a cancellation differs from the usual one."""

    FORCED, SPARES_CHILDREN = 1, 2


class Encoded(bytes):
    """A result for Rust, which is sent as it is and not as a pickle."""


def frame(
    kind: int,
    number: int,
    parts: Sequence[Buffer] = (),
    argument: int = 0,
    inputs: Sequence[int] = (),
    references: Sequence[int] = (),
) -> bytes | list[Buffer]:
    """Encodes a frame. A large one stays in parts, so that its data is not copied."""
    # Nearly every call and result has this shape, which is encoded in one go.
    if len(parts) == 1 and not references and (size := len(parts[0])) <= INLINE_BYTES_MAX:
        if not inputs:
            return REQUEST_HEADER.pack(kind, number, argument, 0, 0, size) + parts[0]
        if len(inputs) == 1:
            return HEADER_AND_INPUT.pack(kind, number, argument, 1, 0, size, inputs[0]) + parts[0]
    size = sum(map(len, parts))
    head = REQUEST_HEADER.pack(kind, number, argument, len(inputs), len(references), size)
    if inputs or references:
        head += pack(f"<{len(inputs) + len(references)}Q", *inputs, *references)
    return head + b"".join(parts) if size <= INLINE_BYTES_MAX else [head, *parts]


def notices(connection: socket.socket) -> Iterator[tuple[int, int, bytes]]:
    """Yields the kind, id and body of each frame until the socket ends."""
    data = bytearray()
    with suppress(OSError):
        while chunk := connection.recv(INLINE_BYTES_MAX):
            data += chunk
            at = 0
            while (start := at + NOTICE_HEADER.size) <= len(data):
                kind, number, size = NOTICE_HEADER.unpack_from(data, at)
                if start + size > len(data):
                    break
                at = start + size
                yield kind, number, bytes(data[start:at])
            del data[:at]


def values_in(body: bytes) -> Iterator[tuple[int, tuple[int, ...], bytes]]:
    """Yields the loan, the references and the data of each value."""
    at = 0
    while at < len(body):
        loan, count, size = VALUE_HEADER.unpack_from(body, at)
        at += VALUE_HEADER.size
        references = unpack_from(f"<{count}Q", body, at) if count else ()
        at += 8 * count + size
        yield loan, references, body[at - size : at]


def call_locked(lock: threading.Lock | threading.RLock, builtin: Callable[[], object]) -> None:
    """Holds the lock without running Python code, and so without a signal handler that could wait for it."""
    steps = map(_call, (lock.acquire, builtin, lock.release))
    results: list[object] = []
    try:
        results.extend(steps)
    finally:
        # `builtin` has raised, so the release is still to come.
        if results == [True]:
            lock.release()


class Writer:
    """Writes frames in batches on a thread of its own, where no signal can cut one in half."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        # Frames, ids to release, and functions to call once all that precedes them is written.
        self.queue: deque[bytes | list[Buffer] | int | Callable[[], object]] = deque()
        self.wakeups: SimpleQueue[bool] = SimpleQueue()
        self.unreleased: list[int] = []
        #: Grows with each request that nothing on a channel may overtake. `send_now` and releases are none.
        self.count = 0
        self.is_closed = False
        self.lock = threading.Lock()
        threading.Thread(target=self._run, name="mobula-writer", daemon=True).start()

    def send(self, item: bytes | list[Buffer] | int | Callable[[], object], is_counted: bool = True) -> None:
        """Queues an item. This takes no lock, so finalizers can call it, except with a large frame."""
        if is_counted and type(item) is not int:
            self.count += 1
        self.queue.append(item)
        if self.wakeups.empty():
            self.wakeups.put(True)
        if type(item) is list:
            # The caller may change the data as soon as this returns.
            self.wait()

    def send_answered(self, parts: list[Buffer]) -> None:
        """Queues large frames, whose data must not change until the node has answered the last frame."""
        self.count += 1
        self.queue.append(parts)
        if self.wakeups.empty():
            self.wakeups.put(True)

    def send_now(self, item: bytes | list[Buffer]) -> None:
        """Writes a frame on the calling thread, which must not be interrupted."""
        if self.queue or not isinstance(item, bytes):
            self.queue.append(item)
            return self._flush()
        with self.lock:
            # `suppress` would take as long as the write.
            try:
                self.connection.sendall(item, NO_SIGNAL)
            except OSError:
                pass

    def send_awaited(self, item: bytes | list[Buffer]) -> None:
        """Like `send`, for a frame that no other is about to follow. A small one is written at once."""
        is_busy = self.queue or self.lock.locked() or self.is_closed or not LOCKS_EXCLUDE_SIGNALS
        if is_busy or not isinstance(item, bytes) or len(item) > ATOMIC_BYTES_MAX:
            return self.send(item)
        self.count += 1
        try:
            call_locked(self.lock, partial(self.connection.send, item, NO_SIGNAL))
        except OSError as error:
            # An error without a number comes from a signal handler. The reading thread reports the others.
            if error.errno is None:
                raise

    def release_later(self, number: int) -> None:
        """Releases a value that is too small to wake a thread for. This takes no lock either."""
        self.unreleased.append(number)
        if len(self.unreleased) >= RELEASE_BATCH:
            with suppress(IndexError):
                while True:
                    self.send(self.unreleased.pop())

    def wait(self) -> None:
        """Returns when everything that is queued has been written."""
        written = threading.Event()
        self.send(written.set)
        while not self.is_closed and not written.wait(1):
            pass

    def close(self) -> None:
        self.is_closed = True
        self.wakeups.put(False)

    def _run(self) -> None:
        while self.wakeups.get():
            self._flush()

    def _flush(self) -> None:
        with self.lock:
            try:
                batch: list[bytes] = []
                released: list[int] = []
                for _ in range(len(self.queue)):
                    item = self.queue.popleft()
                    if isinstance(item, bytes):
                        batch.append(item)
                    elif isinstance(item, int):
                        released.append(item)
                    else:
                        self._write_batch(batch, released)
                        item() if callable(item) else self._write_large(item)
                self._write_batch(batch, released)
            except OSError:
                # The reading thread reports a socket that has failed.
                pass

    def _write_batch(self, batch: list[bytes], released: list[int]) -> None:
        if released:
            batch.append(REQUEST_HEADER.pack(Request.RELEASE, 0, 0, len(released), 0, 0))
            batch.append(pack(f"<{len(released)}Q", *released))
        if batch:
            self.connection.sendall(b"".join(batch), NO_SIGNAL)
        batch.clear()
        released.clear()

    def _write_large(self, parts: list[Buffer]) -> None:
        # Each write wakes the node, so the parts go together unless one may be worth splicing.
        is_short = max(map(len, parts)) < SPLICE_BYTES_MIN
        sent = self.connection.sendmsg(parts[:PARTS_MAX], (), NO_SIGNAL) if is_short else 0
        for whole in parts:
            part, sent = whole[sent:], max(sent - len(whole), 0)
            if isinstance(part, memoryview) and len(part) >= SPLICE_BYTES_MIN and not IS_PORTABLE:
                # Some builds of Python lack ctypes.
                with suppress(ImportError):
                    from .splice import send_pages

                    part = part[send_pages(self.connection, part) :]
            if part:
                self.connection.sendall(part, NO_SIGNAL)
