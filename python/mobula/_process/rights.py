"""Rights to answer the calls in messages."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from math import inf
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from .._text import readable, shown
from .answer import Answer
from .pack import Extension
from .values import CallError, Err, Unknown, Unsendable
from .wire import REPLY

if TYPE_CHECKING:
    from .actor import Method
    from .node import Node


class CallerGone(BaseException):
    """The caller of a stream has given up."""


def answer(right: Right | None, value: Any) -> None:
    """Answers a message, if it asks for that."""
    if right is not None:
        right.send(value)
    elif isinstance(value, Unsendable):
        logging.getLogger("mobula").error("a message failed: %s", value)


def parted(fields: Any, method: Method | None) -> tuple[Reply | Stream | None, Any]:
    """The right to answer that a message has, and its other fields.

    Several rights are fields. So is one that the method has a parameter for, by the name of its field:
    the method answers when it likes.
    """
    kind = type(fields)
    if kind in RIGHTS:
        return fields, ()
    if kind is list:
        places = [i for i, field in enumerate(fields) if type(field) in RIGHTS]
        if len(places) == 1:
            (i,) = places
            return fields[i], (*fields[:i], *fields[i + 1 :])
    elif kind is dict:
        places = [name for name, field in fields.items() if type(field) in RIGHTS]
        if len(places) == 1 and not (method and places[0] in method.names):
            return fields.pop(places[0]), fields
    return None, fields


def rights_in(value: Any) -> Iterator[Reply | Stream]:
    """All rights to answer in a value."""
    if isinstance(value, RIGHTS):
        yield value
    elif isinstance(value, (list, tuple, dict)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from rights_in(part)


class Reply:
    """The right to answer a call, once. Methods usually return their answer instead. A `Reply` is for
    messages with several calls in them; it may be kept, or passed on in a message. If it is dropped, the
    call fails.
    """

    __slots__ = ("_node", "call", "deadline", "number")

    def __init__(self, node: Node, number: int) -> None:
        self._node = node
        self.number: int | None = number
        # The call that it is for when it was handed on, and how long that may take.
        self.call, self.deadline = 0, inf

    def send(self, value: Any = None) -> None:
        """Answers the call."""
        number, self.number = self.number, None
        if number is not None:
            self._node.answer(number, value)

    def fail(self, error: CallError) -> None:
        """Ends the call with an error, which is a `CallError`."""
        number, self.number = self.number, None
        if number is not None:
            self._node.fail(number, error)

    def settle(self, value: Any, error: CallError | None = None) -> None:
        """Passes on the answer of the actor that it was handed to."""
        self.send(value) if error is None else self.fail(error)

    def give_up(self) -> None:
        """Stops waiting for the actor that it was handed to."""
        self.fail(Unknown("Dropped"))

    def extension(self) -> Extension:
        return self._node.register(self)

    def waits_for(self, call: int) -> bool:
        """Whether it is for this call."""
        return call == self.number

    def __del__(self) -> None:
        if self.number is not None:
            self.fail(Unknown("Dropped"))


class Together:
    """The rights to answer calls that are handled together."""

    def __init__(self, rights: tuple[Reply | Stream | None, ...]) -> None:
        self.rights = rights

    def send(self, answers: Any) -> None:
        """Gives each call its answer."""
        if isinstance(answers, (Err, Unsendable)):
            answers = [answers] * len(self.rights)
        if len(answers) != len(self.rights):
            raise ValueError(f"{len(answers)} answers to {len(self.rights)} calls")
        for right, value in zip(self.rights, answers):
            answer(right, value)

    def fail(self, error: CallError) -> None:
        for right in self.rights:
            if right is not None:
                right.fail(error)

    def waits_for(self, call: int) -> bool:
        # The others still wait.
        return False


class Stream:
    """The right to answer a call many times: what a generator yields. Each answer takes a right, and
    the caller grants more as it takes items. The last right is for the end.
    """

    def __init__(self, node: Node, calls: Iterable[int]) -> None:
        self.node = node
        self.calls = deque(calls)
        # Where more of them will come.
        self.more: Answer | None = None

    async def send_all(self, items: Any, pause: Callable[[], Awaitable[None]]) -> None:
        """Sends each item as soon as the caller has room for it, and the end. Awaits `pause()` between."""
        last: Any = "End"
        try:
            if isinstance(items, CoroutineType):
                items = await items
            if hasattr(items, "__aiter__"):
                async for item in items:
                    await self.send_item(item)
                    await pause()
            else:
                for item in several(items):
                    await self.send_item(item)
                    await pause()
        except Err as refusal:
            last = {"Failed": readable(str(refusal.value))}
        except Unsendable as error:
            last = {"Failed": error.text}
        self.node.answer(self.calls.popleft(), last)

    def send(self, value: Any) -> None:
        """Ends at once: a method that handles calls together has no items."""
        self.node.answer(self.calls.popleft(), {"Failed": f"one answer instead of a stream: {shown(value)}"})

    async def send_item(self, item: Any) -> None:
        if self.more is not None and (self.more.is_over or len(self.calls) < 2):
            await self.take_more()
        more = self.more or Answer(self.node, inf)
        right = self.node.register(more) if self.more is None else None
        try:
            self.node.push(REPLY, self.calls[0], {"Item": [item, right]})
        except CallError:
            if right is not None:
                self.node.calls.pop(more.call)
            raise
        self.more = more
        self.calls.popleft()

    async def take_more(self) -> None:
        assert self.more is not None
        try:
            granted = await self.more
        except CallError:
            raise CallerGone from None
        self.more = None
        for reply in granted:
            self.calls.append(reply.number)
            reply.number = None

    def fail(self, error: CallError) -> None:
        """Ends the stream with an error."""
        if self.calls:
            self.node.fail(self.calls.popleft(), error)

    def waits_for(self, call: int) -> bool:
        """Whether it is one of the stream's."""
        return call in self.calls


def several(items: Any) -> Iterable[Any]:
    """What a method returned to a caller who waits for a stream."""
    if isinstance(items, (Err, Unsendable)):
        raise items
    if not hasattr(items, "__iter__"):
        raise Unsendable(f"a stream has items, and this is none: {shown(items)}")
    iterable: Iterable[Any] = items
    return iterable


RIGHTS = (Reply, Stream)
Right = Reply | Stream | Together
