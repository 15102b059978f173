"""The tools of Pydantic AI: their options, which of their errors are answers, and what their agents use."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import partial, wraps
from traceback import walk_tb
from typing import Any

from pydantic_ai import FunctionToolset, ToolDefinition, _usage_attribution
from pydantic_ai.exceptions import ApprovalRequired, CallDeferred, ModelRetry, ToolFailed, ToolRetryError
from pydantic_ai.toolsets import WrapperToolset

from .._durable.attempts import _may_have_run
from .._durable.errors import leaves
from ._tools import charge_tool, is_repeatable, warn, watching

METADATA_KEY = "mobula"
TOOL_OPTIONS = ("once", "pauses", "queue", "reserve", "retries", "timeout")
REPEATS = {"pauses", "retries"}


def options_of(definition: ToolDefinition) -> dict[str, Any]:
    """The options of a tool's step. A tool of an MCP server has `once`, unless it is said to be harmless."""
    metadata, options = definition.metadata or {}, stated_options(definition)
    if is_of_server(definition) and not is_repeatable(metadata["annotations"]) and not REPEATS & set(options):
        return {"once": True, **options}
    return dict(options)


def is_of_server(definition: ToolDefinition) -> bool:
    return {"annotations", "meta", "task"} <= (definition.metadata or {}).keys()


class WatchedToolset(WrapperToolset):  # type: ignore[misc]
    """Sees the exceptions of tools before Pydantic AI records some of them as messages to the model."""

    @property
    def id(self) -> Any:
        return self.wrapped.id

    async def get_tool_for_tool_def(self, *args: Any, **options: Any) -> Any:
        return await self.wrapped.get_tool_for_tool_def(*args, **options)

    async def call_tool(self, name: str, tool_args: Any, ctx: Any, tool: Any) -> Any:
        own_name = getattr(tool, "original_name", name)
        own = isinstance(self.wrapped, FunctionToolset) and self.wrapped.tools.get(own_name)
        if own and has_stated_once(own) and "once" not in stated_options(tool.tool_def):
            warn(f"the tool {name!r} may run twice, since a wrapper has removed `once` from its metadata")
        with watching_tool(tool.tool_def):
            return await self.wrapped.call_tool(name, tool_args, ctx, tool)


def watching_tool(definition: ToolDefinition) -> AbstractContextManager[None]:
    is_harmless = partial(is_answer, has_stated_once(definition))
    return watching(definition.name, bool(options_of(definition).get("once")), is_harmless)


def has_stated_once(tool: Any) -> bool:
    return bool(stated_options(tool).get("once"))


def install_meter() -> None:
    """An agent in a tool need not have the capability. Only this function sees the usage of all agents."""
    record = _usage_attribution.record_usage

    @wraps(record)
    def record_usage(usage: Any, recorded: Any) -> None:
        record(usage, recorded)
        charge_tool(recorded.total_tokens)

    _usage_attribution.record_usage = record_usage


def stated_options(tool: Any) -> Mapping[str, Any]:
    """Takes a tool, its definition or a toolset. Pydantic AI itself refuses options that are no dict."""
    options = (tool.metadata or {}).get(METADATA_KEY)
    return options if isinstance(options, Mapping) else {}


def is_answer(is_stated_once: bool, error: BaseException) -> bool:
    """Pydantic AI itself raises `ModelRetry` at the timeout of a tool, and for each error of MCP."""
    if isinstance(error, (ApprovalRequired, CallDeferred)):
        return True
    if _may_have_run(error):
        return False
    if isinstance(error, ToolRetryError):
        return error.__cause__ is not None and is_answer(is_stated_once, error.__cause__)
    is_from_mcp = any(it.f_code.co_name == "_raise_mcp_tool_error" for it, _ in walk_tb(error.__traceback__))
    if not is_from_mcp:
        return isinstance(error, (ModelRetry, ToolFailed))
    # A server also answers with a result that is an error if its tool has failed after the effect.
    causes = leaves(error.__cause__) if error.__cause__ else []
    return not is_stated_once and all(type(it).__name__ == "ToolError" for it in causes)
