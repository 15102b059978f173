"""The tools of Pydantic AI: their options, which of their errors are answers, and what their agents use."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import partial, wraps
from traceback import walk_tb
from typing import Any

from pydantic_ai import ToolDefinition, UserError, _usage_attribution
from pydantic_ai.exceptions import ApprovalRequired, CallDeferred, ModelRetry, ToolFailed, ToolRetryError
from pydantic_ai.toolsets import WrapperToolset

from .._durable.attempts import _may_have_run
from .._durable.errors import leaves
from ._tools import charge_tool, is_repeatable, watching

METADATA_KEY = "mobula"
TOOL_OPTIONS = ("once", "pauses", "queue", "reserve", "retries", "timeout")


def options_of(definition: ToolDefinition) -> dict[str, Any]:
    """The options of a tool's step. A tool of an MCP server has `once`, unless it is said to be harmless."""
    metadata, options = definition.metadata or {}, _stated(definition)
    for name in options.keys() - TOOL_OPTIONS:
        known = ", ".join(TOOL_OPTIONS)
        raise UserError(f"the tool {definition.name!r} has the unknown option {name!r}: use one of {known}")
    is_mcp = {"annotations", "meta", "task"} <= metadata.keys()
    if is_mcp and not is_repeatable(metadata["annotations"]) and not {"pauses", "retries"} & options.keys():
        return {"once": True, **options}
    return dict(options)


class WatchedToolset(WrapperToolset):  # type: ignore[misc]
    """Sees the exceptions of tools before Pydantic AI records some of them as messages to the model."""

    @property
    def id(self) -> Any:
        return self.wrapped.id

    async def get_tool_for_tool_def(self, *args: Any, **options: Any) -> Any:
        return await self.wrapped.get_tool_for_tool_def(*args, **options)

    async def call_tool(self, name: str, tool_args: Any, ctx: Any, tool: Any) -> Any:
        with watching_tool(tool.tool_def):
            return await self.wrapped.call_tool(name, tool_args, ctx, tool)


def watching_tool(definition: ToolDefinition) -> AbstractContextManager[None]:
    is_harmless = partial(is_answer, has_stated_once(definition))
    return watching(definition.name, bool(options_of(definition).get("once")), is_harmless)


def has_stated_once(definition: ToolDefinition) -> bool:
    return bool(_stated(definition).get("once"))


def install_meter() -> None:
    """An agent in a tool need not have the capability. Only this function sees the usage of all agents."""
    record = _usage_attribution.record_usage

    @wraps(record)
    def record_usage(usage: Any, recorded: Any) -> None:
        record(usage, recorded)
        charge_tool(recorded.total_tokens)

    _usage_attribution.record_usage = record_usage


def _stated(definition: ToolDefinition) -> Mapping[str, Any]:
    return (definition.metadata or {}).get(METADATA_KEY) or {}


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
