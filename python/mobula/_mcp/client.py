"""Calls a tool of an MCP server, and finds out whether a failed call may have run."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import anyio
import httpx2
from mcp import Client, MCPError, types
from mcp.client.streamable_http import streamable_http_client

from .._durable.errors import Fatal, StepFailed, described, leaves
from .._durable.flow import Flow
from .traffic import Traffic

# Servers send these for a request that they refuse, but also for the exceptions of a tool.
REFUSALS = (types.INVALID_PARAMS, types.METHOD_NOT_FOUND)
# The pauses after a call that the server has not taken, which are the pauses between the attempts of a step.
PAUSE_S_MIN, PAUSE_S_MAX = 0.2, 300.0
SETTLE_S_MAX = 10.0
RESULT_FIELDS = {"content", "structuredContent", "isError", "resultType", "_meta"}


class Call:
    def __init__(
        self, url: str, name: str, arguments: Mapping[str, Any], headers: Mapping[str, str], seconds: float
    ) -> None:
        self.url, self.name, self.headers, self.seconds = url, name, dict(headers), seconds
        # All attempts send the arguments as they are now.
        self.arguments = json.loads(json.dumps(dict(arguments), allow_nan=False))

    async def as_steps(self, flow: Flow, retries: int) -> dict[str, Any]:
        step, pause = f"mcp {self.name}", PAUSE_S_MIN
        calling = flow.options(name=step)._depending_on(self.arguments)
        for attempt in range(retries + 1):
            if attempt and flow.patched("mobula.mcp-pauses"):
                await flow.sleep(pause)
                pause = min(2 * pause, PAUSE_S_MAX)
            # This step also waits for a server that is away, which a step with `once` cannot do.
            if await flow.options(name=f"find {step}", retries=retries).step(self.is_repeatable):
                return await calling.options(retries=retries).step(self.send_repeatable)
            once = calling.options(once=True)._settled_by(self.settled)
            if (result := await once.step(self.send_once)) is not None:
                return dict(result)
        raise StepFailed("the server has not taken the call", step)

    async def is_repeatable(self) -> bool:
        async with self.connected(Traffic(), self.seconds) as client:
            tool = await self.listed(client)
        if tool is None:
            raise Fatal(f"the server has no tool {self.name!r}")
        return is_repeatable(tool)

    async def send_repeatable(self) -> dict[str, Any]:
        try:
            return await self.send()
        except MCPError as error:
            if error.code in REFUSALS:
                raise Fatal(f"the tool may have run: {described(error)}") from None
            raise

    async def send_once(self) -> dict[str, Any] | None:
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
        """Calls the tool once. Raises `Fatal` only if it has certainly not run, as a `once` step assumes."""
        result, is_unlisted = None, False
        try:
            async with self.connected(traffic or Traffic(), self.seconds) as client:
                # The SDK also needs the list, or it learns of a tool's headers by sending the call twice.
                is_unlisted = await self.listed(client) is None
                result = await client.call_tool(self.name, self.arguments)
        except Exception as error:
            if is_unlisted and isinstance(error, MCPError) and error.code in REFUSALS:
                raise Fatal(described(error)) from None
            # A failure to say goodbye does not undo the answer.
            if result is None:
                raise
        return _stored(result)

    def settled(self, value: Any) -> dict[str, Any]:
        """Returns what to store for a whole result of MCP, or for the value that the tool has returned."""
        if (
            isinstance(value, dict)
            and isinstance(value.get("content"), list)
            and value.keys() <= RESULT_FIELDS
        ):
            return _stored(types.CallToolResult.model_validate(value))
        try:
            return _stored(asyncio.run(self.result_with(value)))
        except Exception as error:
            raise ValueError(
                f"this cannot be taken as a value of the tool {self.name!r} ({described(error)}): give "
                'another, or the whole result, such as {"content": [], "structuredContent": {"result": 5}}'
            ) from None

    async def result_with(self, value: Any) -> types.CallToolResult:
        """Only the tool's schema tells whether a value fits, and whether the server would have wrapped it."""
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        content: list[Any] = [] if value is None else [types.TextContent(type="text", text=text)]
        async with self.connected(Traffic(), SETTLE_S_MAX) as client:
            if (tool := await self.listed(client)) is None:
                raise LookupError("the server no longer has it")
            if tool.output_schema is None and not isinstance(value, dict):
                return types.CallToolResult(content=content)
            is_wrapped = list((tool.output_schema or {}).get("properties", ())) == ["result"]
            structured = {"result": value} if is_wrapped else value
            result = types.CallToolResult(content=content, structured_content=structured)
            await client.session.validate_tool_result(self.name, result)
            return result

    async def listed(self, client: Client) -> types.Tool | None:
        cursor = None
        while True:
            page = await client.list_tools(cursor=cursor)
            tool = next((it for it in page.tools if it.name == self.name), None)
            if tool is not None or (cursor := page.next_cursor) is None:
                return tool

    @asynccontextmanager
    async def connected(self, traffic: Traffic, seconds: float) -> AsyncIterator[Client]:
        """Raises `Fatal` if the server refuses a request, and otherwise the SDK's error without its group."""
        hooks: dict[str, Any] = {"request": [traffic.on_request], "response": [traffic.on_response]}
        try:
            with anyio.fail_after(seconds):
                async with httpx2.AsyncClient(headers=self.headers, timeout=None, event_hooks=hooks) as http:
                    transport = streamable_http_client(self.url, http_client=http)
                    async with Client(transport, validate_tool_results=False) as client:
                        yield client
        except Exception as group:
            error = leaves(group)[0]
            if isinstance(error, httpx2.ConnectError):
                traffic.close(error.request)
            if traffic.open or traffic.has_lost_session:
                raise error from None
            if traffic.refusal is not None:
                raise Fatal(f"the server answers {traffic.refusal}: {described(error)}") from None
            if isinstance(error, MCPError) and error.code in REFUSALS:
                raise Fatal(described(error)) from None
            raise error from None


def is_repeatable(tool: types.Tool) -> bool:
    """Whether a tool declares that a second call does no harm."""
    return bool(tool.annotations and (tool.annotations.read_only_hint or tool.annotations.idempotent_hint))


def _stored(result: types.CallToolResult) -> dict[str, Any]:
    return dict(result.model_dump(mode="json", by_alias=True, exclude_unset=True))
