"""Reads the frames of the node.

A reading thread handles them, whatever the program does. Waking one thread in order to wake another
takes longer than a short call, so the main thread reads by itself while it waits. Each of the two has an
exclusive epoll, and the kernel wakes only the first of them in which a thread is waiting.
"""

from __future__ import annotations

import select
import socket
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import repeat
from struct import Struct

from .._platform import IS_PORTABLE
from .frames import INLINE_BYTES_MAX, NOTICE_HEADER, VALUE_HEADER, Notice, call_locked, notices

# After this time, the main thread leaves the socket to the reading thread.
OWN_WAIT_S = 0.02
# The reading thread looks this often for data that woke the main thread just before a signal did.
RECHECK_S = 5.0
# More than the socket, the bell and the channels of a worker.
EVENTS_MAX = 64
# A Python that was built for old kernels lacks the name.
EPOLLEXCLUSIVE = 1 << 28

ANSWER_HEADER = Struct(NOTICE_HEADER.format + VALUE_HEADER.format[1:])


class Inbox:
    """Calls `receive` with the kind, id and body of each frame, in their order."""

    def __init__(self, connection: socket.socket, receive: Callable[[int, int, bytes], None]) -> None:
        self.connection, self.descriptor, self.receive = connection, connection.fileno(), receive
        #: What has been read and not yet handled. An empty chunk is the end of the socket.
        self.chunks: deque[bytes] = deque()
        #: The beginning of a frame.
        self.rest = bytearray()
        received = map(connection.recv, repeat(INLINE_BYTES_MAX), repeat(socket.MSG_DONTWAIT))
        #: No Python code runs between receiving a chunk and storing it, and so no interrupt comes there.
        self.read_chunk = partial(next, map(self.chunks.append, received))
        self.reading, self.handling = threading.Lock(), threading.Lock()
        self.has_ended = self.is_main_waiting = False
        self.failure: Exception | None = None
        #: None if only the reading thread reads, because there is no epoll, or gevent has removed it.
        self.main_thread: int | None = None
        if not IS_PORTABLE and hasattr(select, "epoll"):
            self.main_thread = threading.main_thread().ident
            # It is always writable, so asking an epoll about it wakes the thread that waits there.
            self.bell = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self.main_poll, self.reader_poll = select.epoll(), select.epoll()
            for poll in self.main_poll, self.reader_poll:
                poll.register(connection, select.EPOLLIN | EPOLLEXCLUSIVE)
                poll.register(self.bell, select.EPOLLONESHOT)

    def serve(self) -> None:
        """Handles frames until the socket ends. Raises what `receive` has raised on either thread."""
        if self.main_thread is None:
            for notice in notices(self.connection):
                self.receive(*notice)
            return
        while not self.has_ended:
            self.reader_poll.poll(RECHECK_S, 2)
            self._handle_all()
            self.wake_main()
        for opened in self.main_poll, self.reader_poll, self.bell:
            opened.close()
        if self.failure is not None:
            raise self.failure

    def serve_briefly(self, has_work: Callable[[], object]) -> list[tuple[int, int]]:
        """Handles the next frames on the main thread, which must not be interrupted.

        Returns the events of `main_poll`, in which the caller may have further descriptors.
        """
        if self.main_thread is None:
            return []
        events = self._wait(has_work, OWN_WAIT_S)
        for descriptor, _ in events:
            if descriptor == self.descriptor:
                self._handle_all()
                if self.has_ended:
                    self._wake(self.reader_poll)
        return events

    def await_value(
        self, number: int, is_over: Callable[[], object], accept: Callable[[bytes], None], seconds: float
    ) -> None:
        """Calls `accept` on the main thread if the next thing to arrive is a plain value with this id.

        An interrupt loses nothing: the frame stays for the reading thread until it has been accepted.
        """
        is_all_handled = False
        try:
            if self._wait(is_over, min(seconds, OWN_WAIT_S)):
                self._read()
                if chunk := self._first_if_value(number):
                    accept(chunk[ANSWER_HEADER.size :])
                    self._discard(chunk)
            is_all_handled = not self.chunks
        except OSError:
            # Another thread may have closed the socket. Otherwise this comes from a signal handler.
            if not self.has_ended:
                raise
        finally:
            if not is_all_handled:
                self._wake(self.reader_poll)

    def wake_main(self) -> None:
        """Makes the main thread look again whether it still has to wait."""
        if self.is_main_waiting:
            self._wake(self.main_poll)

    def _wait(self, is_over: Callable[[], object], seconds: float) -> list[tuple[int, int]]:
        try:
            self.is_main_waiting = True
            return self.main_poll.poll(0 if is_over() else seconds, EVENTS_MAX)
        except (OSError, ValueError):
            if not self.has_ended:
                raise
            return []
        finally:
            self.is_main_waiting = False

    def _wake(self, poll: select.epoll) -> None:
        try:
            poll.modify(self.bell, select.EPOLLOUT | select.EPOLLONESHOT)
        except (OSError, ValueError):
            if not self.has_ended:
                raise

    def _read(self) -> None:
        try:
            call_locked(self.reading, self.read_chunk)
        except BlockingIOError:
            pass
        except ConnectionError:
            self.chunks.append(b"")

    def _first_if_value(self, number: int) -> bytes | None:
        try:
            chunk = self.chunks[0]
            # Earlier frames come first, such as the output of the task.
            if self.handling.locked() or self.rest or self.chunks[0] is not chunk:
                return None
        except IndexError:
            return None
        if not ANSWER_HEADER.size <= len(chunk) < INLINE_BYTES_MAX:
            return None
        size = len(chunk) - ANSWER_HEADER.size
        expected = Notice.VALUE, number, VALUE_HEADER.size + size, 0, 0, size
        return chunk if ANSWER_HEADER.unpack_from(chunk) == expected else None

    def _discard(self, chunk: bytes) -> None:
        # If the reading thread has taken it too, that finds the request answered.
        try:
            self.chunks.remove(chunk)
        except ValueError:
            pass

    def _handle_all(self) -> None:
        with self.handling:
            try:
                self._read()
                while self.chunks and not self.has_ended:
                    self._handle_chunk()
            except Exception as error:
                self.failure, self.has_ended = error, True

    def _handle_chunk(self) -> None:
        try:
            chunk = self.chunks.popleft()
        except IndexError:
            return
        self.has_ended = not chunk
        data: bytes | bytearray = chunk
        if self.rest:
            self.rest += chunk
            data = self.rest
        at = 0
        while (start := at + NOTICE_HEADER.size) <= len(data):
            kind, number, size = NOTICE_HEADER.unpack_from(data, at)
            if start + size > len(data):
                break
            at = start + size
            self.receive(kind, number, bytes(data[start:at]))
        if data is self.rest:
            del self.rest[:at]
        elif at < len(chunk):
            self.rest += chunk[at:]
        if len(chunk) == INLINE_BYTES_MAX:
            # The socket may have more, for which no thread is woken again.
            self._read()
