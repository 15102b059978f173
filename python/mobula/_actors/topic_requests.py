"""What topics ask of the node. `features/tasks/src/python/client/topics.rs` describes the frames."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Any, Generic, NamedTuple, TypeVar

from .._process.pack import MALFORMED
from .._process.values import CallError
from .._runtime.driver import current
from .._runtime.errors import GetTimeoutError, SerializationError, TopicError
from .._runtime.frames import Buffer, Request, frame
from .._runtime.session import Handle
from .._runtime.waiting import BLOCKED_AFTER_S, settled
from . import rust

PUBLISH, FLUSH, STREAM, SUBSCRIBE, UNSUBSCRIBE, NEXT, ADVANCE, PRESENCE, JOIN, SET, LIST, WATCH = range(12)
PUBLISH_LATER = 12

T = TypeVar("T")


class Missed(NamedTuple):
    """Stands in the place of messages that a subscriber does not get. The subscription goes on."""

    #: How many they are, or None if that is not known.
    messages: int | None
    #: A sentence.
    reason: str


def ask(
    operation: int,
    text: str = "",
    value: bytes = b"",
    number: int = 0,
    opened: Handle | None = None,
    call: int = 0,
) -> Handle:
    """Sends a request. What it opens stays open for as long as the result is kept."""
    session, name = current() if opened is None else opened.session, text.encode()
    request = session.expect(Handle(session))
    inputs = len(name), number, call if opened is None else opened.number
    session.writer.send_awaited(frame(Request.TOPIC, request.number, [name + value], operation, inputs))
    return request


def done(request: Handle) -> Handle:
    """Waits for the answer, and raises it if it is an error."""
    request.answer()
    return request


def advance(stream: Handle, count: int) -> bytes | list[Buffer]:
    """Returns the frame that removes messages from a stream on the node."""
    return frame(Request.TOPIC, 0, (), ADVANCE, (0, count, stream.number))


def encode(value: Any) -> bytes:
    try:
        return rust.encode(value)
    except (CallError, TypeError) as error:
        raise SerializationError(f"a topic takes only plain data, as a Rust actor does: {error}") from None


def answers(request: Handle) -> list[tuple[Any, Any] | Missed]:
    """Returns each value of an answer with its header."""
    outcome = done(request).outcome
    return [_decode(bytes(data)) for data, _ in outcome[1]] if outcome else []


def _decode(data: bytes) -> tuple[Any, Any] | Missed:
    try:
        header, at = rust.read(data, 0)
        return Missed(*header) if at == len(data) else (header, rust.read(data, at)[0])
    except MALFORMED as error:
        return Missed(1, f"a message could not be read: {error}")


class Reader(Generic[T]):
    """Iterates over messages or changes, with `for` or `async for`, until it is closed or dropped."""

    def __init__(
        self, opened: Handle, make: Callable[[Any, Any], T], on_missed: Callable[[Missed], Any] | None
    ) -> None:
        self._opened, self._make, self._on_missed = opened, make, on_missed
        self._items: deque[tuple[Any, Any] | Missed] = deque()
        self._request: Handle | None = None
        self._has_ended = False

    def get(self, timeout: float | None = None) -> T:
        """Returns the next message or change.

        Raises `GetTimeoutError` after `timeout`, and `TopicError` at the end.
        """
        try:
            return self._next(timeout)
        except StopIteration:
            raise TopicError("the stream has been closed") from None

    def close(self) -> None:
        """Ends the iteration, also on other threads."""
        self._has_ended = True
        self._items.clear()
        self._opened.session.writer.send(self._opened.number)

    def __iter__(self) -> Reader[T]:
        return self

    def __next__(self) -> T:
        return self._next(None)

    def __aiter__(self) -> Reader[T]:
        return self

    async def __anext__(self) -> T:
        while not self._is_ready():
            self._receive(await settled(self._ask()))
        if not self._items:
            raise StopAsyncIteration
        return self._pop()

    def __enter__(self) -> Reader[T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> Any:
        raise TypeError("the stream of a topic belongs to its process: pass the topic instead")

    def _next(self, timeout: float | None) -> T:
        while not self._is_ready():
            request = self._ask()
            if not request.wait(BLOCKED_AFTER_S):
                request.session.blocked()
                if not request.wait(timeout):
                    raise GetTimeoutError(f"nothing has arrived within {timeout} s")
            self._receive(request)
        if not self._items:
            raise StopIteration
        return self._pop()

    def _is_ready(self) -> bool:
        while self._items and isinstance(missed := self._items[0], Missed):
            if self._on_missed is None and missed.messages is not None:
                break
            self._items.popleft()
            (self._on_missed or _warn)(missed)
        return self._has_ended or bool(self._items)

    def _ask(self) -> Handle:
        """A request outlasts a wait that is given up, so that nothing is lost."""
        self._request = self._request or ask(NEXT, opened=self._opened)
        return self._request

    def _receive(self, request: Handle) -> None:
        if self._request is request and not self._has_ended:
            self._request, items = None, answers(request)
            self._items.extend(items)
            self._has_ended = not items
            request.session.writer.send(advance(self._opened, len(items)))

    def _pop(self) -> T:
        item = self._items.popleft()
        if isinstance(item, Missed):
            raise TopicError(f"{item.reason}; pass `on_missed` to be told without an exception")
        return self._make(*item)


def _warn(missed: Missed) -> None:
    logging.getLogger("mobula.actors").warning("in a topic, %s; pass `on_missed` to react", missed.reason)
