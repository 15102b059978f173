"""The function tools and MCP servers of OpenAI's Agents SDK as steps."""

from __future__ import annotations

import asyncio
import copy
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import agents
from agents import FunctionTool, ModelBehaviorError, ShellTool, UserError, function_span
from agents.tool import _DEFAULT_FAILURE_HANDLED_ATTR
from agents.util._approvals import evaluate_function_tool_approval
from mcp.types import CallToolResult, Tool
from pydantic_core import to_jsonable_python

from .._durable.errors import Fatal, described
from ._openai_steps import Run, active_run

# The attributes that mark an object of the SDK.
ONCE = "_mobula_once"
IS_COPY = "_mobula_is_copy"

# The provider runs these within the model call.
HOSTED = (
    agents.CodeInterpreterTool,
    agents.FileSearchTool,
    agents.HostedMCPTool,
    agents.ImageGenerationTool,
    agents.ProgrammaticToolCallingTool,
    agents.ToolSearchTool,
    agents.WebSearchTool,
)
MEDIA = (agents.ToolOutputText, agents.ToolOutputImage, agents.ToolOutputFileContent)


def is_agent(tool: Any) -> bool:
    return bool(getattr(tool, "_is_agent_tool", False))


def check_tool(tool: Any, run: Run) -> None:
    """Refuses a tool that would run in the code of the workflow."""
    if isinstance(tool, FunctionTool):
        server = tool._mcp_server_ref and tool._mcp_server_ref()
        if not (is_agent(tool) or hasattr(tool, IS_COPY) or hasattr(server, IS_COPY)):
            run.refuse(
                f"the tool {tool.name!r}, which was added during the run and would be no step",
                "list it in the agent's `tools`, and hide it with `is_enabled`",
            )
    elif not isinstance(tool, HOSTED) and not (isinstance(tool, ShellTool) and tool.executor is None):
        run.refuse(
            f"a `{type(tool).__name__}`, whose actions would run again in every replay",
            "offer them as function tools",
        )


def stepped_tool(tool: Any, run: Run) -> Any:
    """An agent that is a tool stays in the code of the workflow, so that each of its calls is a step."""
    if not isinstance(tool, FunctionTool) or is_agent(tool) or hasattr(tool, IS_COPY):
        check_tool(tool, run)
        return tool

    async def invoke(context: Any, arguments: str) -> Any:
        if (run := active_run()) is None:
            return await tool.on_invoke_tool(context, arguments)
        stored = await run.step(
            f"tool.{tool.name}", lambda: _call(tool, context, arguments, run), once=hasattr(tool, ONCE)
        )
        if "error" in stored:
            # The SDK exempts this message from the schema of the output.
            setattr(context, _DEFAULT_FAILURE_HANDLED_ATTR, True)
            return stored["error"]
        return stored["output"]

    async def needs_approval(context: Any, arguments: dict[str, Any], call_id: str) -> bool:
        # The SDK also asks for approval if validation changes the arguments, which only the original shows.
        decision = await evaluate_function_tool_approval(tool, context, json.dumps(arguments), call_id)
        return bool(decision.outcome != "invoke")

    copied = copy.copy(tool)
    copied.on_invoke_tool = invoke
    if callable(tool.needs_approval):
        copied.needs_approval = needs_approval
    setattr(copied, IS_COPY, True)
    return copied


async def _call(tool: Any, context: Any, arguments: str, run: Run) -> dict[str, Any]:
    context = copy.copy(context)
    with function_span(tool.name) as span:
        try:
            output = await tool.on_invoke_tool(context, arguments)
        except (ModelBehaviorError, UserError) as error:
            # With `once`, `Fatal` would claim that the tool has had no effect.
            if hasattr(tool, ONCE):
                raise
            raise Fatal(described(error)) from error
        if run.config.trace_include_sensitive_data:
            span.span_data.input, span.span_data.output = arguments, output
    is_error = getattr(context, _DEFAULT_FAILURE_HANDLED_ATTR, False)
    return {"error" if is_error else "output": _storable(tool, output)}


def _storable(tool: Any, output: Any) -> Any:
    """A value in JSON that the model reads as it would read the output."""
    if tool.output_json_schema is not None or "programmatic" in (tool.allowed_callers or ()):
        return to_jsonable_python(output, fallback=str)
    parts = output if isinstance(output, (list, tuple)) else [output]
    if any(isinstance(part, MEDIA) for part in parts):
        return to_jsonable_python(output, exclude_none=True, fallback=str)
    with suppress(TypeError, ValueError):
        if repr(json.loads(json.dumps(output))) == repr(output):
            return output
    return str(output)


def stepped_server(server: Any) -> Any:
    """A copy keeps the server's guardrails and its rules for approval."""
    if hasattr(server, IS_COPY):
        return server
    listed: list[Any] | None = None

    async def list_tools(*args: Any, **options: Any) -> list[Any]:
        nonlocal listed

        async def call() -> Any:
            async with _connected(server) as connected:
                return [_plain(tool) for tool in await connected.list_tools(*args, **options)]

        if (run := active_run()) is None:
            return [Tool.model_validate(tool) for tool in await call()]
        # A filter that is a function may choose other tools in each turn.
        is_cached = getattr(server, "cache_tools_list", False) and not callable(server.tool_filter)
        if listed is None or not is_cached:
            listed = await run.step("list_tools", call)
        return [Tool.model_validate(tool) for tool in listed or ()]

    async def call_tool(tool_name: str, *args: Any, **options: Any) -> Any:
        async def call() -> Any:
            async with _connected(server, is_once=hasattr(server, ONCE)) as connected:
                with function_span(tool_name):
                    return _plain(await connected.call_tool(tool_name, *args, **options))

        if (run := active_run()) is None:
            return CallToolResult.model_validate(await call())
        stored = await run.step(f"tool.{tool_name}", call, once=hasattr(server, ONCE))
        return CallToolResult.model_validate(stored)

    copied = copy.copy(server)
    copied.list_tools, copied.call_tool = list_tools, call_tool
    setattr(copied, IS_COPY, True)
    return copied


@asynccontextmanager
async def _connected(server: Any, is_once: bool = False) -> AsyncIterator[Any]:
    """Each step has a connection of its own, since the task that opens one must also close it."""
    own = copy.copy(server)
    for name, value in vars(server).items():
        if isinstance(value, (asyncio.Lock, AsyncExitStack)):
            setattr(own, name, type(value)())
    try:
        await own.connect()
    except Exception as error:
        # No request has been sent, so the call is not in doubt.
        if is_once:
            raise Fatal(described(error)) from error
        raise
    try:
        yield own
    finally:
        await own.cleanup()


def _plain(message: Any) -> Any:
    return message.model_dump(mode="json", by_alias=True, exclude_none=True)
