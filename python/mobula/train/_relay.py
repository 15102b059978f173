"""Lets the process of a training function use the node, through the session of its agent.

The process has a session of its own, whose socket leads to the agent. The agent passes its frames on
unchanged, so for the node both are one worker. They never choose the same number for a handle.
"""

from __future__ import annotations

import itertools
import pickle
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from queue import SimpleQueue
from struct import unpack_from
from typing import Any

from .._runtime import pickling
from .._runtime.errors import MobulaError
from .._runtime.frames import (
    INLINE_BYTES_MAX,
    NOTICE_HEADER,
    REQUEST_HEADER,
    VALUE_HEADER,
    Notice,
    Request,
    Writer,
    frame,
    values_in,
)
from .._runtime.session import Handle, Session, Value
from ._orders import Orders

# The kind of the frames that only the agent and its process exchange.
PRIVATE = 255
# How many numbers each process has for its handles.
NUMBERS = 1 << 40

_first_numbers = itertools.count(NUMBERS, NUMBERS)


class Relay:
    """The agent's end. It calls `deliver` with each message of the process."""

    def __init__(self, session: Session, connection: socket.socket, deliver: Callable[[bytes], None]) -> None:
        self.session, self.connection, self.deliver = session, connection, deliver
        self.writer = Writer(connection)
        #: The handles and loans that the node keeps for the process, which may die without releasing them.
        self.held: set[int] = set()
        self.lock = threading.Lock()
        self.receive_own = session._receive
        vars(session)["_receive"] = self._receive
        self.reader = threading.Thread(target=self._read, name="mobula-relay", daemon=True)
        self.reader.start()
        self.tell(next(_first_numbers))

    def tell(self, order: object, *, is_urgent: bool = False) -> None:
        """Sends what `Guest.next_order` returns, or if it is urgent, the arguments of `Orders.obey`."""
        data = pickle.dumps(order)
        self._send(PRIVATE, int(is_urgent), VALUE_HEADER.pack(0, 0, len(data)) + data)

    def close(self) -> None:
        """Delivers what the ended process has sent, and releases what it had."""
        # Its own children may keep the socket open.
        self.connection.shutdown(socket.SHUT_RDWR)
        self.reader.join()
        with self.lock:
            held, self.held = self.held, set()
            del vars(self.session)["_receive"]
        for number in held:
            self.session.writer.send(number)
        self.writer.close()
        self.connection.close()

    def _read(self) -> None:
        for header, body in _requests(self.connection):
            kind, number, _, inputs, _, _ = REQUEST_HEADER.unpack(header)
            if kind == PRIVATE:
                self.deliver(body)
                continue
            with self.lock:
                if kind == Request.RELEASE:
                    self.held.difference_update(unpack_from(f"<{inputs}Q", body))
                elif number:
                    self.held.add(number)
            self.session.writer.send(header + body if len(body) <= INLINE_BYTES_MAX else [header, body])

    def _receive(self, kind: int, number: int, body: bytes) -> None:
        with self.lock:
            if kind <= Notice.RAISED and number in self.held:
                for loan, references, _ in values_in(body):
                    self.held.update([loan, *references] if loan else references)
                return self._send(kind, number, body)
        self.receive_own(kind, number, body)

    def _send(self, kind: int, number: int, body: bytes) -> None:
        self.writer.send(NOTICE_HEADER.pack(kind, number, len(body)) + body)


class Guest(Session):
    """The end of the process."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection)
        self.queued: SimpleQueue[bytes] = SimpleQueue()
        self.orders = Orders(lambda kind, content: self.send_bytes(pickle.dumps((kind, content))))
        self.reader.start()
        self.numbers = itertools.count(self.next_order())

    def next_order(self) -> Any:
        return pickle.loads(self.queued.get())

    def borrow(self, number: int) -> Any:
        """Returns the value behind a handle of the agent."""
        request = self.expect(Handle(self))
        self.writer.send(frame(Request.FETCH, request.number, inputs=[number]))
        return pickling.loads(request.answer())

    def send_bytes(self, message: bytes) -> None:
        """Returns when the agent is sure to get the message. Threads and signal handlers may call this."""
        if self.ended:
            raise MobulaError("only the process of the training function can report, not one that it forks")
        self.writer.send([REQUEST_HEADER.pack(PRIVATE, 0, 0, 0, 0, len(message)), message])

    def notify(self, kind: int, number: int, values: list[Value]) -> None:
        if number:
            self.orders.obey(*pickle.loads(values[0][0]))
        else:
            self.queued.put(bytes(values[0][0]))


def _requests(connection: socket.socket) -> Iterator[tuple[bytes, bytes]]:
    """Yields the header and the rest of each frame. A frame that was cut short by a death is left out."""
    with suppress(OSError), connection.makefile("rb") as stream:
        while len(header := stream.read(REQUEST_HEADER.size)) == REQUEST_HEADER.size:
            *_, inputs, references, size = REQUEST_HEADER.unpack(header)
            size += 8 * (inputs + references)
            if len(body := stream.read(size)) == size:
                yield header, body
