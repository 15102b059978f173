"""Adapters for agent frameworks, each an optional extra.

`docs/guides/agents/frameworks.md` of Mobula is the manual.

- `mobula.agents.pydantic_ai` makes each model and tool call of a Pydantic AI agent a step.
- `mobula.agents.openai` does the same for OpenAI's Agents SDK.
- `mobula.agents.langgraph` keeps the checkpoints of a graph in the journal, and runs it in a workflow.
"""

from importlib import import_module as _import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from . import langgraph as langgraph
    from . import openai as openai
    from . import pydantic_ai as pydantic_ai
else:

    def __getattr__(name: str) -> Any:
        """Imports an adapter, and with it its framework, at its first use."""
        if name in ("langgraph", "openai", "pydantic_ai"):
            return _import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
