"""Puts several internal services behind one port."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from .answers import encode
from .calls import service
from .deployment import ServiceError
from .internal import Message, Receive, Send, ends_response
from .marks import HttpError

# What describes a request. The rest of a scope belongs to the server of the router.
SCOPE_KEYS = "type asgi http_version method scheme path raw_path query_string headers client server".split()


class Router:
    """An ASGI application that passes each request to an internal service, by the beginning of its path.

        mobula.serving.start(Router({"/shop": "Shop", "/": "Home"}), concurrency=1024)

    The class of each service has a method `async def asgi(self, scope, receive, send)`, in whose scope the
    prefix is the `root_path`. The longest prefix wins, and a path without one gets 404. WebSockets are
    refused. Raises `ValueError` for a prefix that does not begin with a slash, or that ends with one.
    """

    def __init__(self, routes: Mapping[str, str]) -> None:
        for prefix in routes:
            if not prefix.startswith("/") or (prefix.endswith("/") and prefix != "/"):
                raise ValueError(f'a prefix is "/" or a path such as "/shop", unlike {prefix!r}')
        self.routes = dict(routes)

    async def __call__(self, scope: Message, receive: Any, send: Any) -> None:
        if scope["type"] == "websocket":
            remedy = "serve that application by itself, with `mobula serve FILE.py:app`"
            logging.getLogger("mobula.serving").warning("a router refuses WebSockets: %s", remedy)
            await send({"type": "websocket.close"})
        elif scope["type"] == "http" and (body := await _body(receive)) is not None:
            response = _Response(send)
            passing = asyncio.ensure_future(self._pass_on(scope, body, response))
            # The only message that can still come says that the client has left, or has its answer. In the
            # second case, the application may have work to do after that answer.
            leaving = asyncio.ensure_future(receive())
            leaving.add_done_callback(lambda _: response.is_complete or passing.cancel())
            try:
                with suppress(asyncio.CancelledError):
                    await passing
            finally:
                leaving.cancel()

    async def _pass_on(self, scope: Message, body: bytes, response: _Response) -> None:
        try:
            prefix = self._prefix_of(scope["path"])
            request = {**{key: scope.get(key) for key in SCOPE_KEYS}, "root_path": prefix.rstrip("/")}
            async for message in await service(self.routes[prefix], internal=True).asgi(request, body):
                await response.send(message)
            raise HttpError(500, "the application has ended without a complete response")
        except Exception as error:
            await response.fail(error)

    def _prefix_of(self, path: str) -> str:
        fitting = [prefix for prefix in self.routes if f"{path}/".startswith(f"{prefix.rstrip('/')}/")]
        if not fitting:
            raise HttpError(404, f"no service has this path; the prefixes are {sorted(self.routes)}")
        return max(fitting, key=len)


class _Response:
    def __init__(self, send: Send) -> None:
        self._send = send
        self.has_begun = self.is_complete = False

    async def send(self, message: Message) -> None:
        self.has_begun, self.is_complete = True, ends_response(message)
        await self._send(message)

    async def fail(self, error: Exception) -> None:
        if self.is_complete:
            return
        if self.has_begun:
            # The server then closes the connection, so the client sees that the body is cut off.
            raise error
        if not isinstance(error, HttpError):
            error = HttpError(
                503 if isinstance(error, ServiceError) else 500, f"{type(error).__name__}: {error}"
            )
        headers, body = (
            [(b"content-type", b"application/json")],
            encode({"error": {"message": error.message}}),
        )
        await self.send({"type": "http.response.start", "status": error.status, "headers": headers})
        await self.send({"type": "http.response.body", "body": body.encode()})


async def _body(receive: Receive) -> bytes | None:
    """Returns None if the client has left."""
    pieces = []
    while (message := await receive())["type"] == "http.request":
        pieces.append(message.get("body", b""))
        if not message.get("more_body"):
            return b"".join(pieces)
    return None
