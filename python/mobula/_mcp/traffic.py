"""Follows the HTTP requests of an MCP client, to know whether a tool may have run."""

from __future__ import annotations

import json

import httpx2

from .._errors import MobulaError

# The statuses with which a server or a proxy turns a request away unread. Frameworks also send 400, 409 and
# 422 for the exceptions of a handler, and 408 when it takes too long.
TURNED_AWAY = (307, 308, 401, 403, 404, 405, 406, 407, 410, 411, 413, 414, 415, 421, 429, 431)
BUSY = (408, 429)


class Traffic:
    """The requests of one connection, which may call a tool once."""

    def __init__(self) -> None:
        #: The requests that may have made the tool run.
        self.open: list[httpx2.Request] = []
        #: The status of the latest POST, if the server would refuse it again.
        self.refusal: int | None = None
        #: Whether the server has forgotten the session, which a new connection mends.
        self.has_lost_session = False

    async def on_request(self, request: httpx2.Request) -> None:
        if request.method != "POST":
            return
        self.refusal = None
        message = json.loads(await request.aread())
        if message.get("method") != "tools/call":
            return
        # With a state, the server itself has asked for another request, which continues the call.
        if self.open and "requestState" not in message["params"]:
            raise MobulaError("the tool may have run, and the server's error asks to call it again")
        self.open.append(request)

    async def on_response(self, response: httpx2.Response) -> None:
        request, status = response.request, response.status_code
        if request.method != "POST" or not (status in TURNED_AWAY or 400 <= status < 500):
            return
        self.has_lost_session = status == 404 and "mcp-session-id" in request.headers
        if self.has_lost_session or (status in TURNED_AWAY and not await _answers_its_request(response)):
            self.close(request)
        self.refusal = None if status in BUSY else status

    def close(self, request: httpx2.Request) -> None:
        """Notes that a request has certainly not reached the tool."""
        self.open = [it for it in self.open if it is not request]


async def _answers_its_request(response: httpx2.Response) -> bool:
    """Whether the body has the id of the request. The status may then stand for an exception of the tool."""
    try:
        return bool(json.loads(await response.aread())["id"] == json.loads(response.request.content)["id"])
    except (ValueError, LookupError, TypeError):
        return False
