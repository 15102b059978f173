"""Tells the node, or the caller on a channel, that a call has begun and how it has ended."""

from __future__ import annotations

import sys
from time import perf_counter
from typing import Any

from .._runtime import pickling, raised
from .._runtime.errors import EndOfStream
from .._runtime.frames import INLINE_BYTES_MAX, Buffer, Encoded, Request, frame
from .._runtime.output import Output, task_name
from .._runtime.session import Session
from .channels import Channel, Channels
from .parts import Parts


class Answers:
    def __init__(self, session: Session, channels: Channels) -> None:
        self.session, self.channels = session, channels
        self.outputs = Output(session, 1), Output(session, 2)
        #: The name of the latest call, and the number of its channel or else 0.
        self.announced = "", 0

    def announce(self, number: int, channel: Channel | None) -> None:
        """Tells the node which call runs, unless it follows from the last call. A crash is blamed on that."""
        name = task_name.get()
        if channel is not None:
            channel.name = name
        if (latest := (name, 0 if channel is None else number)) != self.announced:
            self.announced = latest
            self.session.writer.send_now(frame(Request.BEGAN, number, [name[:200].encode(errors="replace")]))

    def succeed(self, number: int, result: Any, began: float) -> None:
        """Raises an exception if the result cannot be sent. Nobody waits for that of a negative number."""
        self.end_lines()
        if number < 0:
            return
        value = _encoded(result)
        channel = self.channels.by_number.get(number)
        if channel is None or not self.channels.answer(channel, value, began):
            references = self.session.numbers_of(value[1]) if value[1] else ()
            self._send(number, frame(Request.RESULT, number, value[0], _micros_since(began), (), references))

    def fail(self, number: int, error: BaseException, began: float, is_cancelled: bool) -> None:
        self.end_lines()
        packed = raised.pack(error, task_name.get())
        if not (is_cancelled or type(error).__name__ == "CancelledError" or isinstance(error, EndOfStream)):
            report = "\0".join([task_name.get()[:200], *raised.texts(packed)]).encode(errors="replace")
            self.session.writer.send(frame(Request.FAILURE, 0, [report[:INLINE_BYTES_MAX]]))
        if number < 0:
            return print(raised.texts(packed)[1], file=sys.stderr)
        self._send(number, frame(Request.RAISED, number, [packed], _micros_since(began)))

    def end_lines(self) -> None:
        for output in self.outputs:
            if output.rest:
                output.write(b"\n")

    def _send(self, number: int, answer: bytes | list[Buffer]) -> None:
        # A forked process leaves the channel to its parent.
        if (channel := self.channels.by_number.get(number)) is not None and not self.session.ended:
            self.channels.remove(channel)
        # The node blames a crash on the first unanswered call, so this cannot wait for a batch.
        self.session.writer.send_now(answer)


def _encoded(result: Any) -> pickling.Pickled:
    if type(result) is Parts:
        return (), result.handles
    return ([result], ()) if type(result) is Encoded else pickling.dumps(result, "the result")


def _micros_since(began: float) -> int:
    return int((perf_counter() - began) * 1e6)
