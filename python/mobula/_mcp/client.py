"""Calls a tool of an MCP server, and finds out whether a failed call may have run."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, Optional

import anyio
import httpx2
from mcp import Client, MCPError, types
from mcp.client.streamable_http import streamable_http_client

from .._durable.errors import Fatal, StepFailed, described, leaves
from .._durable.flow import Flow

# The answers with which a server turns a request away before any tool runs.
BUSY = (408, 429)
MOVED = (307, 308)
REFUSALS = (types.INVALID_PARAMS, types.METHOD_NOT_FOUND)


class Call:
    def __init__(
        self, url: str, name: str, arguments: Mapping[str, Any], headers: Mapping[str, str], seconds: float
    ) -> None:
        self.url, self.name, self.headers, self.seconds = url, name, dict(headers), seconds
        # All attempts send the arguments as they are now.
        self.arguments = json.loads(json.dumps(dict(arguments), allow_nan=False))

    async def as_steps(self, flow: Flow, retries: int) -> dict[str, Any]:
        step = f"mcp {self.name}"
        for _ in range(retries + 1):
            # This step also waits for a server that is away, which a step with `once` cannot do.
            if await flow.options(name=f"find {step}", retries=retries).step(self.is_repeatable):
                return await flow.options(name=step, retries=retries).step(self.send)
            if (result := await flow.options(name=step, once=True).step(self.send_once)) is not None:
                return dict(result)
        raise StepFailed("the server has not taken the call", step)

    async def is_repeatable(self) -> bool:
        cursor = None
        async with self.connected(Traffic()) as client:
            while True:
                page = await client.list_tools(cursor=cursor)
                tool = next((it for it in page.tools if it.name == self.name), None)
                if tool is not None or (cursor := page.next_cursor) is None:
                    break
        if tool is None:
            raise Fatal(f"the server has no tool {self.name!r}")
        return bool(
            tool.annotations and (tool.annotations.read_only_hint or tool.annotations.idempotent_hint)
        )

    async def send_once(self) -> Optional[dict[str, Any]]:  # noqa: UP045 (This annotation is evaluated.)
        """Returns None if the call has certainly not run, and may succeed later."""
        traffic = Traffic()
        try:
            return await self.send(traffic)
        except Fatal:
            raise
        except Exception:
            if traffic.open:
                raise
            return None

    async def send(self, traffic: Traffic | None = None) -> dict[str, Any]:
        result = None
        try:
            async with self.connected(traffic or Traffic()) as client:
                result = await client.call_tool(self.name, self.arguments)
        except Exception:
            # A failure to say goodbye does not undo the answer.
            if result is None:
                raise
        return dict(result.model_dump(mode="json", by_alias=True, exclude_unset=True))

    @asynccontextmanager
    async def connected(self, traffic: Traffic) -> AsyncIterator[Client]:
        """Raises `Fatal` if the server refuses a request, and otherwise the SDK's error without its group."""
        hooks: dict[str, Any] = {"request": [traffic.on_request], "response": [traffic.on_response]}
        try:
            with anyio.fail_after(self.seconds):
                async with httpx2.AsyncClient(headers=self.headers, timeout=None, event_hooks=hooks) as http:
                    transport = streamable_http_client(self.url, http_client=http)
                    async with Client(transport, validate_tool_results=False) as client:
                        yield client
        except Exception as group:
            error = leaves(group)[0]
            if isinstance(error, httpx2.ConnectError):
                traffic.close(error.request)
            if traffic.refusal is not None and not traffic.open:
                raise Fatal(f"the server answers {traffic.refusal}: {described(error)}") from None
            if isinstance(error, MCPError) and error.code in REFUSALS:
                raise Fatal(described(error)) from None
            raise error from None


class Traffic:
    """Follows the HTTP requests of one connection."""

    def __init__(self) -> None:
        #: The requests that may have made the tool run.
        self.open: list[httpx2.Request] = []
        #: The status of the latest POST, if the server has refused it for good.
        self.refusal: int | None = None

    async def on_request(self, request: httpx2.Request) -> None:
        if request.method == "POST":
            self.refusal = None
            if json.loads(await request.aread()).get("method") == "tools/call":
                self.open.append(request)

    async def on_response(self, response: httpx2.Response) -> None:
        status = response.status_code
        if response.request.method == "POST" and (status in MOVED or 400 <= status < 500):
            self.close(response.request)
            self.refusal = None if status in BUSY else status

    def close(self, request: httpx2.Request) -> None:
        self.open = [it for it in self.open if it is not request]
