"""The calls of internal services, which carry pickles inside the JSON of ordinary calls.

Any member with the right `message` can send or answer such a call, and loading a pickle can run code. So each
pickle is signed with the token of its service, which only members with the right `code` can learn. It
reaches a replica as a variable of its environment, because the right `objects` reads the pickle of its class.
"""

from __future__ import annotations

import base64
import hmac
import os
import pickle
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from .._runtime import pickling, raised
from .files import ClassFile
from .marks import HttpError
from .methods import PICKLE, Endpoint, parse

# An error has its packed exception in place of the name of a field, after this mark.
RAISED = "mobula.raised:"
# The field of the error for a pickle with another signature, as after the service was started anew.
WRONG_TOKEN = "mobula.token"
TOKEN_VARIABLE = "MOBULA_SERVICE_TOKEN"
SIGNATURE_BYTES = 32
# With its message, an error must fit into a frame.
RAISED_CHARS_MAX = 48 << 10
# A body travels in pieces, so that a slow client holds back the application.
PIECE_BYTES_MAX = 256 << 10
# How many messages an application may send before the first of them has been taken.
MESSAGES_AHEAD_MAX = 4

# The types of ASGI.
Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Message, Receive, Send], Awaitable[None]]

#: A class, the arguments of its constructor, and the resolved annotations of its methods.
SentClass = tuple[type, Sequence[Any], Mapping[str, Any], dict[str, dict[str, Any]]]


class Internal(NamedTuple):
    """Marks the code of a version as that of an internal service."""

    code: SentClass | ClassFile
    #: A `TokenOfReplica` in a script, and a text once a replica has unpickled it.
    token: Any


class TokenOfReplica:
    """Is unpickled as the token in the environment, which works for the replicas of every release."""

    def __reduce__(self) -> tuple[Any, ...]:
        return os.getenv, (TOKEN_VARIABLE,)


class InternalEndpoint(Endpoint):
    """A method whose annotations are not checked, as in any call between Python functions."""

    def __init__(self, function: Callable[..., Any], token: str) -> None:
        super().__init__(function)
        self.token = token
        self.types = dict.fromkeys(self.types, Any)

    def arguments(self, parts: list[dict[str, Any]]) -> dict[str, Any]:
        args, kwargs = unpack_value(parse(bytes(parts[0]["data"])), self.token)
        named = dict(zip(self.types, args))
        if len(args) > len(named) or named.keys() & kwargs.keys():
            raise HttpError(422, f"the arguments do not fit the parameters ({', '.join(self.types)})")
        return self.checked({**named, **kwargs})

    def result(self, value: Any) -> dict[str, str]:
        return pack_pickle(pickling.standalone(value, "the result"), self.token)


def endpoint_of(instance: Any, name: str, token: str) -> Endpoint:
    method = getattr(instance, name)
    return InternalEndpoint(partial(_response, method) if name == "asgi" else method, token)


def pack_pickle(pickled: bytes, token: str) -> dict[str, str]:
    return {PICKLE: _signed(pickled, token)}


def unpack_value(packed: Any, token: str) -> Any:
    if type(packed) is not dict or PICKLE not in packed:
        raise HttpError(415, "the service is internal: call it with `mobula.service(name, internal=True)`")
    return pickle.loads(_verified(packed[PICKLE], token))


def pack_error(token: str, error: Exception) -> str | None:
    if isinstance(error, HttpError):
        return None
    text = RAISED + _signed(zlib.compress(raised.pack(error, "a replica")), token)
    return text if len(text) <= RAISED_CHARS_MAX else None


def unpack_error(field: str | None, token: str) -> Exception | None:
    if field is None or not field.startswith(RAISED):
        return None
    return raised.unpack(zlib.decompress(_verified(field.removeprefix(RAISED), token)))


def _signed(data: bytes, token: str) -> str:
    return base64.b64encode(hmac.digest(token.encode(), data, "sha256") + data).decode()


def _verified(text: str, token: str) -> bytes:
    signed = base64.b64decode(text)
    signature, data = signed[:SIGNATURE_BYTES], signed[SIGNATURE_BYTES:]
    if not hmac.compare_digest(signature, hmac.digest(token.encode(), data, "sha256")):
        raise HttpError(403, "the value is not signed with the token of the internal service", WRONG_TOKEN)
    return data


async def _response(app: Application, scope: Message, body: bytes) -> AsyncIterator[Message]:
    """Runs an ASGI application for one request of a `Router`, and yields the messages that it sends."""
    import asyncio

    unread = [{"type": "http.request", "body": body}]
    sent: asyncio.Queue[Message | None] = asyncio.Queue()
    room, is_complete = asyncio.Semaphore(MESSAGES_AHEAD_MAX), asyncio.Event()

    async def receive() -> Message:
        if unread:
            return unread.pop()
        await is_complete.wait()
        return {"type": "http.disconnect"}

    async def send(message: Message) -> None:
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


def ends_response(message: Message) -> bool:
    return message["type"] == "http.response.body" and not message.get("more_body")


def _pieces(message: Message) -> list[Message]:
    if message["type"] != "http.response.body":
        return [message]
    body = message.get("body", b"")
    *first, last = [
        bytes(body[at : at + PIECE_BYTES_MAX]) for at in range(0, len(body) or 1, PIECE_BYTES_MAX)
    ]
    return [*({**message, "body": piece, "more_body": True} for piece in first), {**message, "body": last}]
