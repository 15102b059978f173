"""The function tools of OpenAI's Agents SDK as steps."""

from __future__ import annotations

import copy
import json
from contextlib import suppress
from functools import partial, wraps
from traceback import walk_tb
from typing import Any

import agents
from agents import FunctionTool, ModelBehaviorError, ShellTool, Usage, UserError, function_span
from agents.function_schema import function_schema
from agents.tool import _DEFAULT_FAILURE_HANDLED_ATTR
from agents.usage import deserialize_usage, serialize_usage
from agents.util._approvals import evaluate_function_tool_approval
from pydantic_core import to_jsonable_python

from .._durable.errors import Fatal, described
from ._openai_steps import Run, active_run
from ._tools import SETTLED, as_returned, watching
from ._values import whole_of, with_whole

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


def is_agent(tool: object) -> bool:
    return bool(getattr(tool, "_is_agent_tool", False))


def check_tool(tool: agents.Tool, run: Run) -> None:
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


def stepped_tool(tool: agents.Tool, run: Run) -> agents.Tool:
    """An agent that is a tool stays in the code of the workflow, so that each of its calls is a step."""
    if not isinstance(tool, FunctionTool) or is_agent(tool) or hasattr(tool, IS_COPY):
        check_tool(tool, run)
        return tool

    # The function keeps its mark through `dataclasses.replace`, and a server marks the tools made from it.
    is_marked = hasattr(tool, ONCE) or getattr(_implementation(tool), ONCE, False)
    is_once = is_marked or getattr(tool._mcp_server_ref and tool._mcp_server_ref(), ONCE, False)
    own = tool if is_marked else watched(tool, is_once=is_once)
    # The SDK's timer would tell the model to try again. That of the step leaves the call in doubt.
    timeout = tool.timeout_seconds if is_once else None

    async def invoke(context: Any, arguments: str) -> Any:
        if (run := active_run()) is None:
            return await tool.on_invoke_tool(context, arguments)
        call, settled = partial(_call, own, context, arguments, run), partial(_settled, tool)
        stored = await run.tool_step(tool.name, call, context.context, settled, once=is_once, timeout=timeout)
        if "usage" in stored:
            context.usage.add(deserialize_usage(stored["usage"]))
        if "error" in stored:
            # The SDK exempts this message from the schema of the output.
            setattr(context, _DEFAULT_FAILURE_HANDLED_ATTR, True)
            return stored["error"]
        return whole_of(run.flow, run.name_of_tool(tool.name), stored, stored["output"], _function_of(tool))

    async def needs_approval(context: Any, arguments: dict[str, Any], call_id: str) -> bool:
        # The SDK also asks for approval if validation changes the arguments, which only the original shows.
        decision = await evaluate_function_tool_approval(tool, context, json.dumps(arguments), call_id)
        return bool(decision.outcome != "invoke")

    copied = copy.copy(tool)
    copied.on_invoke_tool = invoke
    if timeout is not None and run.flow.patched("mobula.once-timeout"):
        copied.timeout_seconds = None
    if callable(tool.needs_approval):
        copied.needs_approval = needs_approval
    setattr(copied, IS_COPY, True)
    return copied


def watched(tool: FunctionTool, *, is_once: bool) -> FunctionTool:
    """Returns a copy whose step learns of an exception before the SDK makes a message to the model of it."""
    copied = copy.copy(tool)
    invoker, function = copied.on_invoke_tool, _implementation(copied)

    @wraps(function)
    async def invoke(context: Any, arguments: str) -> Any:
        with watching(tool.name, is_once, _is_about_arguments):
            return await function(context, arguments)

    setattr(invoke, ONCE, is_once)
    if function is invoker:
        copied.on_invoke_tool = invoke
    else:
        invoker._invoke_tool_impl = invoke
    return copied


def _implementation(tool: FunctionTool) -> Any:
    return getattr(tool.on_invoke_tool, "_invoke_tool_impl", tool.on_invoke_tool)


def _is_about_arguments(error: BaseException) -> bool:
    """Whether the SDK has rejected the arguments, and has thus not called the function."""
    names = [frame.f_code.co_name for frame, _ in walk_tb(error.__traceback__)]
    # An agent in the tool would have added a second such call.
    return "_prepare_arguments" in names and names.count("_on_invoke_tool_impl") == 1


async def _call(tool: Any, context: Any, arguments: str, run: Run, working_copy: Any) -> dict[str, Any]:
    context = copy.copy(context)
    before = copy.deepcopy(context.usage)
    context.context, context.usage = working_copy, copy.deepcopy(before)
    with function_span(tool.name) as span:
        try:
            output = await tool.on_invoke_tool(context, arguments)
        except (ModelBehaviorError, UserError) as error:
            raise Fatal(described(error)) from error
        if run.config.trace_include_sensitive_data:
            span.span_data.input, span.span_data.output = arguments, output
    is_error = getattr(context, _DEFAULT_FAILURE_HANDLED_ATTR, False)
    stored = {"error": _as_read(tool, output)} if is_error else _stored(tool, output)
    return {**stored, **_added(before, context.usage)}


def _added(before: Any, after: Any) -> dict[str, Any]:
    """What an agent in the tool has added to the usage of the run, which a replay must add too."""
    counts = "requests", "input_tokens", "output_tokens", "total_tokens"
    added = {name: getattr(after, name) - getattr(before, name) for name in counts}
    return {"usage": serialize_usage(Usage(**added))} if any(added.values()) else {}


def _settled(tool: Any, value: Any) -> dict[str, Any]:
    takes_context = True
    with suppress(Exception):
        takes_context = function_schema(_function_of(tool), strict_json_schema=False).takes_context
    return {**_stored(tool, as_returned(value, _function_of(tool))), SETTLED: takes_context}


def _function_of(tool: Any) -> Any:
    function = getattr(tool.on_invoke_tool, "_get_wrapped_callable", lambda: None)()
    return function if callable(function) else None


def _stored(tool: Any, output: Any) -> dict[str, Any]:
    read = _as_read(tool, output)
    return with_whole({"output": read}, output, read, _function_of(tool))


def _as_read(tool: Any, output: Any) -> Any:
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
