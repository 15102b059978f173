"""Answers the requests of MCP clients."""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Mapping
from typing import Any

from mcp import MCPError, types
from mcp.server import Server
from mcp.server.transport_security import TransportSecuritySettings
from pydantic import ValidationError

from .._durable.errors import EntityError, EntityFailed, WorkflowError, described
from .._runtime.errors import ActorDiedError
from .client import is_repeatable
from .tools import Tool

LOOPBACK = ("127.0.0.1", "localhost", "[::1]")

log = logging.getLogger("mobula.mcp")


def application(name: str, tools: Mapping[str, Tool], path: str, hosts: Collection[str]) -> Any:
    async def list_tools(context: Any, request: Any) -> types.ListToolsResult:
        return types.ListToolsResult(tools=[tool.listing for tool in tools.values()])

    async def call_tool(context: Any, request: types.CallToolRequestParams) -> types.CallToolResult:
        if request.name not in tools:
            raise MCPError(types.INVALID_PARAMS, f"there is no tool {request.name!r}")
        return await _call(tools[request.name], request.arguments or {})

    # The check of these headers keeps web pages from reaching a server on their reader's machine.
    allowed = [f"{host}{port}" for host in (*LOOPBACK, *hosts) for port in ("", ":*")]
    origins = [f"{scheme}://{host}" for scheme in ("http", "https") for host in allowed]
    return Server(name, on_list_tools=list_tools, on_call_tool=call_tool).streamable_http_app(
        streamable_http_path=path,
        stateless_http=True,
        json_response=True,
        transport_security=TransportSecuritySettings(allowed_hosts=allowed, allowed_origins=origins),
    )


async def _call(tool: Tool, given: Mapping[str, Any]) -> types.CallToolResult:
    try:
        arguments = tool.parse(json.dumps(given))
    except ValidationError as error:
        return _failure(f"the arguments are invalid: {_problems(error)}")
    try:
        results = await tool.function(arguments)
    except Exception as error:
        log.warning("the tool `%s` has failed", tool.name, exc_info=not isinstance(error, WorkflowError))
        is_lost = isinstance(error, (EntityError, ActorDiedError)) and not isinstance(error, EntityFailed)
        if is_lost or (type(error) is WorkflowError and not is_repeatable(tool.listing)):
            # A result would tell the caller that the outcome is known.
            raise MCPError(types.INTERNAL_ERROR, f"the tool may have run: {described(error)}") from None
        return _failure(described(error))
    try:
        content = tool.render(results)
    except ValueError as error:
        why = _problems(error) if isinstance(error, ValidationError) else described(error)
        problem = f"the tool has run, but its result does not fit its type: {why}"
        if not is_repeatable(tool.listing):
            # The caller would take a failure for a call without effect, and might make it again.
            raise MCPError(types.INTERNAL_ERROR, problem) from None
        return _failure(problem)
    text = types.TextContent(type="text", text=json.dumps(content, ensure_ascii=False))
    return types.CallToolResult(content=[text], structured_content=content)


def _failure(text: str) -> types.CallToolResult:
    return types.CallToolResult(content=[types.TextContent(type="text", text=text)], is_error=True)


def _problems(error: ValidationError) -> str:
    return "; ".join(f"{'.'.join(map(str, it['loc']))}: {it['msg']}" for it in error.errors())
