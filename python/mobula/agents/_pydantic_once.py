"""Keeps the `once` of a tool, which Pydantic AI would drop when other metadata has the same top key."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pydantic_ai import FunctionToolset, ToolDefinition
from pydantic_ai.toolsets import prepared

from ._pydantic_tools import METADATA_KEY, REPEATS, has_stated_once, options_of, stated_options
from ._tools import is_in_run, warn


def install_once() -> None:
    """The first function makes each function tool, and the second sees what each wrapper has made of it."""
    make, finish = FunctionToolset._tool_for, prepared._with_original_owner

    def make_tool(toolset: Any, tool: Any, definition: ToolDefinition, *args: Any) -> Any:
        if is_in_run() and "once" not in stated_options(tool) and has_stated_once(toolset):
            if _contradicts_once(tool):
                warn(
                    f"the options of the tool {tool.name!r} replace its toolset's `once`: state `once` there"
                )
            else:
                definition = _with_once(definition)
        elif is_in_run() and has_stated_once(tool):
            definition = _with_once(definition)
        return make(toolset, tool, definition, *args)

    def finish_definition(definition: ToolDefinition, original: ToolDefinition) -> Any:
        # Retries are a way to say that a tool of an MCP server may be repeated.
        if is_in_run() and options_of(original).get("once") and not options_of(definition).get("once"):
            if has_stated_once(original) or not _contradicts_once(definition):
                definition = _with_once(definition)
        return finish(definition, original)

    FunctionToolset._tool_for, prepared._with_original_owner = make_tool, finish_definition


def _contradicts_once(tool: Any) -> bool:
    return (tool.metadata or {}).get(METADATA_KEY) is False or bool(REPEATS & stated_options(tool).keys())


def _with_once(definition: ToolDefinition) -> ToolDefinition:
    if "once" in (stated := stated_options(definition)):
        return definition
    if _contradicts_once(definition):
        warn(f"the tool {definition.name!r} keeps its `once`, and ignores options that would repeat it")
    options = {name: it for name, it in stated.items() if name not in REPEATS}
    return replace(
        definition, metadata={**(definition.metadata or {}), METADATA_KEY: {**options, "once": True}}
    )
