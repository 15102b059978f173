"""The MCP servers of OpenAI's Agents SDK as steps."""

from __future__ import annotations

import asyncio
import copy
import json
import zlib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from agents import function_span
from mcp.types import CallToolResult, Tool

from ._calls import is_added, warn_of_new_toolset
from ._openai_steps import Run, active_run
from ._openai_tools import IS_COPY, ONCE
from ._tools import is_repeatable, watching


class ToolError(Exception):
    """A server has answered that its tool has failed, which may have been after the effect."""


def stepped_servers(agent: Any) -> list[Any]:
    """A copy keeps the server's guardrails and its rules for approval."""
    listing: set[int] = set()
    return [it if hasattr(it, IS_COPY) else _Steps(agent, it, listing).server() for it in agent.mcp_servers]


class _Steps:
    def __init__(self, agent: Any, server: Any, listing: set[int]) -> None:
        self._agent, self._server = agent, server
        #: The servers of the agent that have had a step in this run.
        self._listing = listing
        self._listed: list[Any] | None = None

    def server(self) -> Any:
        copied = copy.copy(self._server)
        copied.list_tools, copied.call_tool = self._list_tools, self._call_tool
        setattr(copied, IS_COPY, True)
        return copied

    async def _list_tools(self, *args: Any, **options: Any) -> list[Any]:
        server = self._server

        async def call() -> Any:
            async with _connected(server) as connected:
                return [_plain(tool) for tool in await connected.list_tools(*args, **options)]

        if (run := active_run()) is None:
            return [Tool.model_validate(tool) for tool in await call()]
        if self._is_new(run):
            warn_of_new_toolset(run.flow, self._agent.name, "an MCP server")
            return []
        self._listing.add(id(server))
        # A filter that is a function may choose other tools in each turn.
        is_cached = getattr(server, "cache_tools_list", False) and not callable(server.tool_filter)
        if self._listed is None or not is_cached:
            self._listed = await run.step("list_tools", call)
        return [Tool.model_validate(tool) for tool in self._listed or ()]

    async def _call_tool(self, tool_name: str, *args: Any, **options: Any) -> Any:
        run = active_run()
        is_once = run is not None and getattr(self._server, ONCE, not self._is_repeatable(tool_name))

        async def call(_: None = None) -> Any:
            async with _connected(self._server) as connected:
                if is_once:
                    connected.max_retry_attempts = 0
                with function_span(tool_name), watching(tool_name, is_once, lambda error: False):
                    result = _plain(await connected.call_tool(tool_name, *args, **options))
                    if result.get("isError") and is_once and hasattr(self._server, ONCE):
                        raise ToolError(json.dumps(result["content"], ensure_ascii=False))
                    return result

        if run is None:
            return CallToolResult.model_validate(await call())
        return CallToolResult.model_validate(
            await run.tool_step(tool_name, call, None, _settled, once=is_once)
        )

    def _is_new(self, run: Run) -> bool:
        """Whether the run had passed this place before the agent had this server.

        The steps of all servers have one name, so patches tell them apart. The name of a server is often its
        address, which may change, and counts only if their number has changed too.
        """
        if not self._listing and is_added(run.flow, f"{run.agent}.list_tools"):
            return True
        if not run.flow.patched("mobula.servers"):
            return False
        has_number, has_name = (
            run.flow.patched(f"mobula.servers.{zlib.crc32(ascii((self._agent.name, it)).encode()):x}")
            for it in (len(self._agent.mcp_servers), self._server.name)
        )
        return not has_number and not has_name

    def _is_repeatable(self, tool_name: str) -> bool:
        return any(
            it["name"] == tool_name and is_repeatable(it.get("annotations")) for it in self._listed or ()
        )


def _settled(value: Any) -> Any:
    """Takes a whole result in the form of MCP, or what the function on the server would have returned."""
    if not (isinstance(value, dict) and isinstance(value.get("content"), list)):
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        structured = value if isinstance(value, dict) else {"result": value}
        value = {"content": [{"type": "text", "text": text}], "structuredContent": structured}
    return _plain(CallToolResult.model_validate(value))


@asynccontextmanager
async def _connected(server: Any) -> AsyncIterator[Any]:
    """Each step has a connection of its own, since the task that opens one must also close it."""
    own = copy.copy(server)
    for name, value in vars(server).items():
        if isinstance(value, (asyncio.Lock, AsyncExitStack)):
            setattr(own, name, type(value)())
    await own.connect()
    try:
        yield own
    finally:
        await own.cleanup()


def _plain(message: Any) -> Any:
    return message.model_dump(mode="json", by_alias=True, exclude_none=True)
