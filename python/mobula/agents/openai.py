"""Runs agents of OpenAI's Agents SDK in workflows, with each call of a model or a tool as a step."""

from __future__ import annotations

import copy
from typing import Any, TypeVar

try:
    from agents import FunctionTool, RunConfig, Runner
    from agents.mcp import MCPServer
except ImportError as error:
    raise ImportError(
        f"this adapter needs OpenAI's Agents SDK ({error}): pip install 'mobula[openai-agents]'",
        name=error.name,
    ) from error

from .._durable.flow import current_flow
from .._durable.providers import EXTRA_TOKENS, MAX_TOKENS, RETRIES, ModelOptions
from .._durable.queues import Queue
from .._durable.steps import Duration
from ._openai_answers import install_listeners
from ._openai_runner import install_runner, install_scopes
from ._openai_steps import Run, current_run
from ._openai_tools import ONCE, is_agent, watched

__all__ = ["once", "repeatable", "run"]

Marked = TypeVar("Marked")

install_listeners()
install_runner()
install_scopes()


async def run(
    agent: Any,
    input: Any,
    *,
    max_tokens: int = MAX_TOKENS,
    extra_tokens: int = EXTRA_TOKENS,
    queue: Queue | None = None,
    retries: int = RETRIES,
    stream: bool = True,
    timeout: Duration | None = None,
    pauses: tuple[Duration, Duration] | None = None,
    **options: Any,
) -> Any:
    """Is `Runner.run` with each call of a model, a function tool, an MCP server or the session as a step.

    This includes the agents that handoffs, tools and guardrails run. The `options` and the result are those
    of `Runner.run`, which is all that happens outside a workflow. The agents in the result are copies.

    Each attempt of a model call waits for its turn in the `queue`, and reserves "tokens": one for each byte
    of text in the request, the agent's `max_tokens`, and `extra_tokens` (1,024) for what the provider adds.
    An agent without that setting gets `max_tokens` (4,096), and fails if an answer reaches it. An attempt may
    take `timeout` (600 s, and 0.1 s for each token of the limit). A failed call is tried again `retries`
    times (10), and `pauses` are the first and the longest pause in between. Its text is written to the stream
    of the workflow, unless `stream` is false.

    What a tool changes in the `context` is recorded with its result.

    Raises `StepFailed` when a call has no attempt left, `OverBudget`, and `UserError` for what cannot be a
    step, such as a local shell.

        @mobula.workflow("support/1")
        async def support(flow: mobula.Flow, question: str) -> str:
            return (await mobula.agents.openai.run(triage, question)).final_output
    """
    model_options = ModelOptions(max_tokens, extra_tokens, queue, retries, stream, timeout, pauses)
    if current_flow() is None:
        return await Runner.run(agent, input, **options)
    # The program may have set another runner since the import.
    install_runner()
    outer = current_run.get(None)
    this = outer._replace(model_options=model_options) if outer else Run(model_options, RunConfig(), [])
    token = current_run.set(this)
    try:
        return await Runner.run(agent, input, **options)
    finally:
        current_run.reset(token)


def once(tool: Marked) -> Marked:
    """Returns a copy of a function tool or an MCP server whose calls a workflow never repeats.

    After a crash, a timeout or an exception in such a call, the workflow is stuck until `mobula flows settle`
    says what has happened. A tool that has had no effect says so with `mobula.Fatal`, or returns a message.
    Raises `TypeError` for any other tool, including an agent.

        @mobula.agents.openai.once
        @function_tool
        def pay(cents: int) -> str: ...
    """
    if not isinstance(tool, (FunctionTool, MCPServer)) or is_agent(tool):
        raise TypeError(
            f"`once` takes a function tool or an MCP server, not this {type(tool).__name__}: "
            "put it above `@function_tool`, and mark the tools of an agent instead of the agent"
        )
    marked: Marked = watched(tool, is_once=True) if isinstance(tool, FunctionTool) else copy.copy(tool)
    setattr(marked, ONCE, True)
    return marked


def repeatable(server: Marked) -> Marked:
    """Returns a copy of an MCP server whose calls a workflow repeats after a crash or a failure.

    Otherwise it repeats only the tools that the server calls read-only or idempotent. Raises `TypeError` for
    anything but a server.

        agent = Agent("librarian", mcp_servers=[mobula.agents.openai.repeatable(catalogue)])
    """
    if not isinstance(server, MCPServer):
        raise TypeError(f"`repeatable` takes an MCP server, not this {type(server).__name__}")
    marked: Marked = copy.copy(server)
    setattr(marked, ONCE, False)
    return marked
