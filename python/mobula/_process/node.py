"""The connection to the node of this process."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from math import ceil, inf
from select import select
from struct import Struct
from time import monotonic
from typing import Any

from .._text import shown
from . import arrays, forms
from .answer import Answer, Waiting
from .pack import Extension, reader, writer
from .refs import REFERENCE, Ref
from .rights import Reply, Stream
from .segments import PAYLOAD, Segments
from .values import CallError, Rejected, Unknown, Unsendable, body_of, error_of
from .wire import (
    CREDIT,
    DO_NOT_WAIT,
    DOWN,
    FAILED,
    FORGET,
    FREE,
    HELLO,
    KEPT,
    MESSAGE,
    PING,
    PONG,
    REPLY,
    SAVE,
    SEGMENT,
    START,
    STOP,
    Violation,
    Wire,
)

CALL, STREAM = 1, 3
VERSION = 1
SHARED_MEMORY = 1
# Calls of this process that are open at a time.
CALLS_MAX = 65_536
CALL_NUMBERS = Struct("<Q")


class Unreadable(str):
    """Replaces the variant of a message that cannot be decoded: the reason."""


class Node:
    """The node: what it has sent and has not been handled yet, and the calls that are open."""

    def __init__(self, descriptor: int) -> None:
        self.wire = Wire(descriptor, reader(self.extension, self.array), writer(self.plain))
        self.segments = Segments(self.wire)
        self.thread = threading.get_ident()
        self.me = Ref(self, 0)
        # What the actor is to be.
        self.start: dict[str, Any] | None = None
        # Messages: variant, fields, deadline. A variant of None stands for a `SAVE`.
        self.inbox: deque[tuple[str | None, Any, float]] = deque()
        # That of the message which was last taken from there.
        self.deadline = inf
        # The exit with which the actor is to stop.
        self.exit: Any = None
        # Calls whose callers have given up, and that may be in the inbox.
        self.forgotten: set[int] = set()
        # Called with each of them.
        self.cancel: Callable[[int], None] = self.forgotten.add
        # Called when messages may have arrived during another wait.
        self.messages_wait: Callable[[], None] = lambda: None
        self.calls: dict[int, Waiting] = {}
        self.numbers = count(1)
        self.monitors: dict[int, list[Answer]] = {}
        self.credit = 0
        # Held by whoever writes a payload.
        self.sharing = threading.RLock()
        # For each thread that writes a value: what has to be undone if that fails.
        self.undo: dict[int, list[Callable[[], object]]] = {}
        # What is wrong with the value that is being read.
        self.flaw = ""
        self.handlers: dict[int, Callable[[int, Any], object]] = {
            HELLO: self.handle_hello,
            START: lambda _, start: setattr(self, "start", start),
            MESSAGE: self.message,
            REPLY: lambda call, answer: self.settle(call, answer),
            FAILED: lambda call, body: self.settle(call, None, error_of(body)),
            FORGET: lambda call, _: self.cancel(call),
            CREDIT: lambda messages, _: self.add_credit(messages),
            DOWN: self.down,
            SEGMENT: self.segments.announced,
            FREE: lambda segment, _: self.segments.returned(segment),
            SAVE: lambda _number, _: self.inbox.append((None, None, inf)),
            KEPT: lambda _number, _: None,
            PING: lambda number, _: self.wire.push(PONG, number),
            STOP: lambda _, exit: setattr(self, "exit", exit),
        }

    def send_hello(self, credit: int) -> None:
        """Sends the first frame: the supported versions, and how many messages this side accepts ahead."""
        hello = {"first": VERSION, "last": VERSION, "features": SHARED_MEMORY, "credit": credit}
        self.tell(HELLO, 0, hello)

    def leave(self) -> None:
        """Closes this copy of the connection after a fork: the parent process continues as the actor."""
        self.wire.leave()
        self.inbox.clear()
        self.sharing = threading.RLock()

    def push(self, kind: int, number: int, *value: Any) -> None:
        """Leaves a frame, maybe with a value of the program, for the next `flush`. Raises `Unsendable` if
        there is no form for that, and then nothing has happened.
        """
        try:
            self.wire.push(kind, number, *value)
        except Exception as error:
            for step in self.undo.pop(threading.get_ident(), ()):
                step()
            raise encoding_error(error, *value) from None
        if self.undo:
            self.undo.pop(threading.get_ident(), None)

    def tell(self, kind: int, number: int, *value: Any) -> None:
        """Sends a frame at once."""
        self.wire.push(kind, number, *value)
        self.wire.flush()

    def listen(self) -> None:
        """Waits for frames of the node, and handles them."""
        self.wire.read(self.handle)

    def poll(self) -> bool:
        """Handles frames that have arrived. Returns whether there were any bytes."""
        try:
            self.wire.read(self.handle, DO_NOT_WAIT)
        except BlockingIOError:
            return False
        return True

    def wait(self, is_over: Callable[[], object], deadline: float) -> bool:
        """Handles frames until `is_over()`. Returns whether that was before the deadline."""
        self.check_thread()
        while not is_over():
            rest = None if deadline == inf else max(0, deadline - monotonic())
            if not select([self.wire.socket], [], [], rest)[0]:
                return False
            self.listen()
            self.wire.flush()
        self.messages_wait()
        return True

    def send(self, to: int, message: Any, timeout_s: float) -> None:
        """Sends a message to an actor, once there is credit for it."""
        self.check_thread()
        if not self.credit:
            self.wait(lambda: self.credit, inf)
        rest_ms = min(ceil(timeout_s * 1000), 0xFFFF_FFFF)
        self.push(MESSAGE, rest_ms << 32 | to, message)
        self.wire.flush()
        self.credit -= 1

    def check_thread(self) -> None:
        if self.wire.is_left or threading.get_ident() != self.thread:
            raise RuntimeError("other actors can be reached from the thread of the actor only")

    def register(self, waiting: Waiting) -> Extension:
        """Opens a call that `waiting` is for, and returns the right to answer it."""
        if len(self.calls) >= CALLS_MAX:
            now = monotonic()
            late = [answer for answer in self.calls.values() if answer.deadline < now]
            for answer in late:
                answer.give_up()
            if not late:
                raise Rejected("TooManyCalls")
        number = waiting.call = next(self.numbers)
        self.calls[number] = waiting
        return Extension(CALL, CALL_NUMBERS.pack(number))

    def answer(self, call: int, value: Any) -> None:
        """Answers a call of the node, which fails if there is no form for the answer."""
        try:
            self.push(REPLY, call, value)
        except Unsendable as error:
            self.fail(call, Unknown({"Undecodable": error.text}))

    def fail(self, call: int, error: CallError) -> None:
        """Ends a call of the node with an error."""
        self.wire.push(FAILED, call, body_of(error))

    def handle(self, kind: int, number: int, value: Any) -> None:
        if self.flaw:
            (kind, value), self.flaw = flawed(kind, value, self.flaw), ""
        handler = self.handlers.get(kind)
        if handler is not None:
            handler(number, value)
        elif kind < self.wire.skipped_from:
            raise Violation(f"a frame of kind {kind}, which has no place here")

    def handle_hello(self, _: int, hello: dict[str, Any]) -> None:
        if not hello["first"] <= VERSION <= hello["last"]:
            raise Violation(
                f"the node supports versions {hello['first']} to {hello['last']} of the wire format, and"
                f" this package {VERSION}: install the package of the same release"
            )
        self.segments.is_on = bool(hello["features"] & SHARED_MEMORY)
        self.add_credit(hello["credit"])

    def add_credit(self, messages: int) -> None:
        self.credit += messages

    def message(self, number: int, message: Any) -> None:
        rest_ms = number >> 32
        deadline = monotonic() + rest_ms / 1000 if rest_ms else inf
        if type(message) is str:
            self.inbox.append((message, (), deadline))
        else:
            ((variant, fields),) = message.items()
            self.inbox.append((variant, fields, deadline))

    def settle(self, call: int, value: Any, error: CallError | None = None) -> None:
        answer = self.calls.pop(call, None)
        if answer is not None:
            answer.settle(value, error)

    def down(self, reference: int, ended: Any) -> None:
        answers = self.monitors.get(reference)
        if answers:
            answers.pop(0).settle(ended)

    def array(self, value: dict[Any, Any]) -> Any:
        """What a map with a `dtype` stands for. A bad one is the fault of whoever sent it."""
        try:
            return arrays.read(value)
        except Exception as error:
            self.flaw = f"an array of {shown(value['dtype'])} cannot be read: {error}"
            return value

    def extension(self, type: int, data: bytes) -> Any:
        """What an extension in a message stands for."""
        if type == CALL:
            return Reply(self, CALL_NUMBERS.unpack(data)[0])
        if type == REFERENCE:
            return Ref(self, int.from_bytes(data, "little"))
        if type == PAYLOAD:
            return self.segments.read(data)
        if type == STREAM:
            return Stream(self, [number for (number,) in CALL_NUMBERS.iter_unpack(data)])
        raise ValueError(f"an extension of type {type}")

    def plain(self, value: Any) -> Any:
        """What stands in a message for something that is not a plain value."""
        if isinstance(value, Ref):
            return value.extension()
        if isinstance(value, Reply):
            right = value.extension()
            self.note(partial(self.calls.pop, value.call))
            return right
        if isinstance(value, memoryview):
            with self.sharing:
                place = self.segments.write(value)
            if isinstance(place, Extension):
                self.note(partial(self.segments.take_back, place))
            return place
        return forms.plain(value)

    def note(self, step: Callable[[], object]) -> None:
        """Has this done if the value that is being written cannot be sent."""
        self.undo.setdefault(threading.get_ident(), []).append(step)


def flawed(kind: int, value: Any, flaw: str) -> tuple[int, Any]:
    """Replaces a frame whose value has a flaw, so that only its call fails."""
    if kind == REPLY:
        return FAILED, {"Unknown": {"Undecodable": flaw}}
    if kind == MESSAGE:
        (fields,) = value.values()
        return MESSAGE, {Unreadable(flaw): fields}
    raise ValueError(flaw)


def encoding_error(error: Exception, value: Any = None) -> CallError:
    """The error for a value that could not be encoded."""
    if isinstance(error, CallError):
        return error
    if isinstance(error, UnicodeEncodeError):
        return Unsendable(f"text that is not valid Unicode cannot be sent: {shown(error.object)}")
    why = str(error)
    if isinstance(error, RecursionError):
        why = "it contains itself, or is nested too deeply"
    return Unsendable(f"{type(value).__qualname__} cannot be sent: {why}")
