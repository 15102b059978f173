"""Reads the stream of a workflow.

`features/serve/src/http/keys/stream.rs` sends the same server-sent events.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, NamedTuple

from .._runtime.features import Serialized
from . import values
from .errors import WorkflowError
from .requests import Request, check_may_block

POSITION_MAX = 2**64 - 1
KEEP_ALIVE = b": keep-alive\n\n"

Send = Callable[[Serialized], Request]


class StreamEvent(NamedTuple):
    """What a reader gets from the stream of a workflow."""

    #: Its place in the stream, from 1.
    position: int
    #: `item` has a `value`. `retry` says that the items of a `writer` no longer count, `gap` stands for
    #: events that are no longer kept, and `end` has the status of the workflow as its `value`.
    type: str
    value: Any = None
    #: The name of the step that has written an item.
    step: str = ""
    #: The attempt that has written an item, or that has failed.
    writer: int = 0


class Reader:
    """Yields pages of events. An empty one means that nothing has come for a few seconds."""

    def __init__(self, send: Send, after: int, kind: Any) -> None:
        if type(after) is not int or not 0 <= after <= POSITION_MAX:
            raise ValueError(f"`after` must be 0 or the position of an event, not {after!r}")
        self.send, self.after, self.kind, self.has_ended = send, after, kind, False

    def pages(self) -> Iterator[list[StreamEvent]]:
        check_may_block("read()", "read_async()")
        while not self.has_ended:
            yield self._page(self._ask().wait())

    async def pages_async(self) -> AsyncIterator[list[StreamEvent]]:
        while not self.has_ended:
            yield self._page(await self._ask())

    def _ask(self) -> Request:
        return self.send({"read": {"after": self.after}})

    def _page(self, answer: str) -> list[StreamEvent]:
        page = values.unpacked(b64decode(answer))
        events = [self._event(*it) for it in page or ()]
        self.has_ended = page is None or any(it.type == "end" for it in events[-1:])
        self.after = events[-1].position if events else self.after
        return events

    def _event(self, position: int, event: Any) -> StreamEvent:
        if event == "Gap":
            return StreamEvent(position, "gap")
        if "End" in event:
            return StreamEvent(position, "end", event["End"])
        if "Retry" in event:
            return StreamEvent(position, "retry", writer=event["Retry"]["writer"])
        item = event["Item"]
        try:
            value = values.decode_sent(bytes(item["value"]), self.kind, is_new=True, is_output=True)
        except Exception as error:
            raise WorkflowError(f"item {position} is {values.problem_of(error, self.kind)}") from None
        return StreamEvent(position, "item", value, item["step"], item["writer"])


def server_sent(send: Send, last_event_id: str | None) -> Iterator[bytes]:
    try:
        for page in _reader_after(send, last_event_id).pages():
            yield _encoded(page)
    except WorkflowError as error:
        yield _error(error)


async def server_sent_async(send: Send, last_event_id: str | None) -> AsyncIterator[bytes]:
    try:
        async for page in _reader_after(send, last_event_id).pages_async():
            yield _encoded(page)
    except WorkflowError as error:
        yield _error(error)


def _reader_after(send: Send, last_event_id: str | None) -> Reader:
    try:
        return Reader(send, int(last_event_id or 0), Any)
    except ValueError:
        raise WorkflowError("Last-Event-ID is not the id of an event") from None


def _encoded(page: list[StreamEvent]) -> bytes:
    return b"".join(map(_encoded_event, page)) or KEEP_ALIVE


def _encoded_event(event: StreamEvent) -> bytes:
    data = {
        "item": {"step": event.step, "writer": event.writer, "value": event.value},
        "retry": {"writer": event.writer},
        "end": {"status": event.value},
    }.get(event.type)
    try:
        # Bytes become a list of numbers, as they do in Rust.
        text = json.dumps(data, default=list, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise WorkflowError(f"item {event.position} has no form in JSON: {error}") from None
    name = "message" if event.type == "item" else event.type
    return f"event: {name}\nid: {event.position}\ndata: {text}\n\n".encode()


def _error(error: WorkflowError) -> bytes:
    return f"event: error\ndata: {json.dumps({'error': {'message': str(error)}})}\n\n".encode()
