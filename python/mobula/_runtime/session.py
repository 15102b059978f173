"""The connection of a driver or a worker to its node."""

from __future__ import annotations

import itertools
import os
import pickle
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from .environment import Setup
from .errors import MobulaError
from .frames import LOCKS_EXCLUDE_SIGNALS, Buffer, Notice, Request, Writer, frame, values_in
from .handle import LONG_WAIT_S as LONG_WAIT_S
from .handle import Handle as Handle
from .handle import Outcome as Outcome
from .handle import Value as Value
from .inbox import Inbox
from .memory import SharedMemory
from .unread import Unread

if TYPE_CHECKING:
    from .channel import Channel

SEND_BUFFER_BYTES = 1 << 20


class Session:
    """Sends requests, and settles their handles on a thread that reads the socket."""

    #: The session of this process.
    current: Session | None = None
    #: What the processes of this program take over from its driver.
    setup: Setup
    #: Whether no other program can share its node.
    is_private = False
    #: The same, but also in the workers of that node.
    has_private_node = False
    #: Whether it may have cores to lend out.
    has_cores = False

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(None)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        self.connection = connection
        self.identity = os.urandom(8)
        self.numbers = itertools.count(1)
        self.lock = threading.RLock()
        self.pending: dict[int, Handle] = {}
        #: They are called like the callbacks of a handle, but with each handle that is settled.
        self.listeners: set[Callable[[Handle], object]] = set()
        self.unread = Unread()
        self.writer = Writer(connection)
        self.memory = SharedMemory(self.writer.send)
        # A relay replaces `_receive` for a time.
        self.inbox = Inbox(connection, lambda kind, number, body: self._receive(kind, number, body))
        #: The number of the latest call, if the main thread may use the socket for it.
        self.latest = -1
        #: Whether the program has asked for its result, and so seems to make one call after the other.
        self.is_sequential = False
        #: The count of the writer after that call.
        self.count_at_latest = -1
        #: Whether this process and its node can use channels, and the channels that this process has offered.
        self.has_channels = False
        self.channels: set[Channel] = set()
        self.reader = threading.Thread(target=self._read, name="mobula-reader", daemon=True)
        #: How many tasks are above the tasks that this process starts.
        self.depth = 0
        #: Why the session has ended.
        self.ended: str | None = None

    def expect(self, handle: Handle) -> Handle:
        """Keeps the handle until the node has answered under its number."""
        self.pending[handle.number] = handle
        if self.ended:
            self._fail_pending()
        return handle

    def ask(self, kind: int, data: bytes = b"", inputs: Sequence[Handle] = (), argument: int = 0) -> Handle:
        request = self.expect(Handle(self))
        self.writer.send_awaited(frame(kind, request.number, [data], argument, self.numbers_of(inputs)))
        return request

    def send_call(self, result: Handle, request: bytes | list[Buffer]) -> None:
        """Calls that follow each other without a wait are sent in batches."""
        result.is_call = True
        self.expect(result)
        if LOCKS_EXCLUDE_SIGNALS:
            self.latest = result.number
        if self.is_sequential:
            self.is_sequential = False
            self.writer.send_awaited(request)
        else:
            self.writer.send(request)
        self.count_at_latest = self.writer.count

    def enable_channels(self) -> None:
        """Called if the node has said that it has them."""
        self.has_channels = LOCKS_EXCLUDE_SIGNALS and self.inbox.main_thread is not None

    def close_channels(self) -> None:
        """Tells the node of all calls that have taken one."""
        for channel in self.channels.copy():
            channel.close()

    def ask_driver(self, topic: str, question: object) -> Any:
        """Returns the answer of `Driver.answer`."""
        return pickle.loads(self.ask(Request.ASK, pickle.dumps((topic, question), 4)).answer()[0])

    def numbers_of(self, handles: Sequence[Handle]) -> list[int]:
        numbers = [handle.number for handle in handles if handle.session is self]
        if len(numbers) != len(handles):
            raise MobulaError("a reference from before `mobula.shutdown()` or a fork cannot be used")
        for handle in handles:
            if handle.is_private:
                handle.make_known()
        return numbers

    def notify(self, kind: int, number: int, values: list[Value]) -> None:
        """Handles a frame that answers no request."""

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Lends out the cores of this process, because the block waits for work that may need them.

        A task lends them until it ends, and an actor until it has not waited for a second. Both keep their
        GPUs and other resources, and continue without waiting to get the cores back.
        """
        self.begin_wait()
        try:
            yield
        finally:
            self.end_wait()

    def blocked(self) -> None:
        """Like `waiting`, for code that polls or is about to wait."""
        if self.has_cores:
            self.begin_wait()
            self.end_wait()

    def begin_wait(self) -> None:
        """Like the start of `waiting`. Each call needs one of `end_wait`, from any thread."""

    def end_wait(self) -> None:
        """Like the end of `waiting`."""

    def fail_run(self, number: int) -> None:
        """Has the actor of this process restarted, once the call with this number has been answered."""

    def retire(self) -> None:
        """Makes the present task the last one of its worker. This does nothing outside a task."""

    def close(self, why: str) -> None:
        self.ended = self.ended or why
        self.writer.close()
        with suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)
        self._fail_pending()

    def _read(self) -> None:
        why = "the node of this program has ended: call `mobula.shutdown()` to start over"
        try:
            self.inbox.serve()
        except Exception as error:
            why = f"the connection to the node has failed: {error}"
        self.close(why)

    def _receive(self, kind: int, number: int, body: bytes) -> None:
        values: list[Value] = []
        for loan, ids, data in values_in(body):
            handles = [Handle(self, n) for n in ids] if ids else ()
            values.append((self.memory.view(loan, data) if loan else data, handles))
        if kind > Notice.RAISED:
            self.notify(kind, number, values)
        elif (handle := self.pending.pop(number, None)) is not None:
            if kind >= Notice.ERROR and (name := handle.name) is not None:
                self.unread.add(number, name, handle.callee, kind, values)
                # Another thread may have read it in the meantime.
                if handle.name is None:
                    self.unread.failures.pop(number, None)
            handle.settle((kind, values))

    def _fail_pending(self) -> None:
        outcome = Notice.ERROR, [(f"MobulaError {self.ended}".encode(), ())]
        with suppress(KeyError):
            while True:
                self.pending.popitem()[1].settle(outcome)


def _leave_after_fork() -> None:
    """A forked process has none of the threads, and must not keep the socket open."""
    session, Session.current = Session.current, None
    if session is not None:
        session.lock = threading.RLock()
        session.connection.close()
        session.inbox.main_thread = None
        session.unread, session.listeners = Unread(), set()
        for handle in session.pending.values():
            handle.callbacks.clear()
        session.has_channels = False
        for channel in session.channels.copy():
            channel.abandon()
        # The `close` of a worker would interrupt the task, which continues in this process.
        Session.close(session, "references cannot be used in a forked process")


os.register_at_fork(after_in_child=_leave_after_fork)
