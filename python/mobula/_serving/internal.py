"""The calls of internal services, which carry pickles inside the JSON of ordinary calls."""

from __future__ import annotations

import base64
import pickle
import zlib
from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Callable, NamedTuple

from .._runtime import pickling, raised
from .marks import HttpError
from .methods import PICKLE, Endpoint, parse

# An error has its packed exception in place of the name of a field, after this mark.
RAISED = "mobula.raised:"
# With its message, an error must fit into a frame.
RAISED_CHARS_MAX = 48 << 10
# A body travels in pieces, since an item that goes to another node has at most 1 MiB.
PIECE_BYTES_MAX = 256 << 10
# How many messages an application may send before the first of them has been taken.
MESSAGES_AHEAD_MAX = 4


class Internal(NamedTuple):
    """Marks the code of a version as that of an internal service."""

    code: Any


class InternalEndpoint(Endpoint):
    """A method whose annotations are not checked, as in any call between Python functions."""

    def __init__(self, function: Callable[..., Any]) -> None:
        super().__init__(function)
        self.types = dict.fromkeys(self.types, Any)

    def arguments(self, parts: list[dict[str, Any]]) -> dict[str, Any]:
        args, kwargs = unpack_value(parse(bytes(parts[0]["data"])))
        named = dict(zip(self.types, args))
        if len(args) > len(named) or named.keys() & kwargs.keys():
            raise HttpError(422, f"the arguments do not fit the parameters ({', '.join(self.types)})")
        return self.checked({**named, **kwargs})

    def result(self, value: Any) -> Any:
        return pack_value(value, "the result")


def endpoint_of(instance: Any, name: str) -> Endpoint:
    method = getattr(instance, name)
    return InternalEndpoint(partial(_response, method) if name == "asgi" else method)


def pack_value(value: Any, name: str) -> dict[str, str]:
    return {PICKLE: base64.b64encode(pickling.standalone(value, name)).decode()}


def unpack_value(packed: Any) -> Any:
    if type(packed) is not dict or PICKLE not in packed:
        raise HttpError(415, "the service is internal: call it with `mobula.service(name, internal=True)`")
    return pickle.loads(base64.b64decode(packed[PICKLE]))


def pack_error(error: Exception) -> str | None:
    if isinstance(error, HttpError):
        return None
    text = RAISED + base64.b64encode(zlib.compress(raised.pack(error, "a replica"))).decode()
    return text if len(text) <= RAISED_CHARS_MAX else None


def unpack_error(field: str | None) -> Exception | None:
    if field is None or not field.startswith(RAISED):
        return None
    return raised.unpack(zlib.decompress(base64.b64decode(field.removeprefix(RAISED))))


async def _response(app: Any, scope: dict[str, Any], body: bytes) -> AsyncIterator[dict[str, Any]]:
    """Runs an ASGI application for one request of a `Router`, and yields the messages that it sends."""
    import asyncio

    unread = [{"type": "http.request", "body": body}]
    sent: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue()
    room, is_complete = asyncio.Semaphore(MESSAGES_AHEAD_MAX), asyncio.Event()

    async def receive() -> dict[str, Any]:
        if unread:
            return unread.pop()
        await is_complete.wait()
        return {"type": "http.disconnect"}

    async def send(message: dict[str, Any]) -> None:
        for piece in _pieces(message):
            await room.acquire()
            sent.put_nowait(piece)
        if ends_response(message):
            is_complete.set()

    running = asyncio.ensure_future(app(scope, receive, send))
    running.add_done_callback(lambda _: sent.put_nowait(None))
    try:
        while (message := await sent.get()) is not None:
            room.release()
            yield message
        running.result()
    finally:
        running.cancel()


def ends_response(message: dict[str, Any]) -> bool:
    return message["type"] == "http.response.body" and not message.get("more_body")


def _pieces(message: dict[str, Any]) -> list[dict[str, Any]]:
    if message["type"] != "http.response.body":
        return [message]
    body = message.get("body", b"")
    *first, last = [
        bytes(body[at : at + PIECE_BYTES_MAX]) for at in range(0, len(body) or 1, PIECE_BYTES_MAX)
    ]
    return [*({**message, "body": piece, "more_body": True} for piece in first), {**message, "body": last}]
