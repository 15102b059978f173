"""The step of a tool, which keeps the promise of `once` and pays for the agents that the tool runs.

The frameworks turn many failures into a message that invites the model to call the tool again. So the
function of a tool is watched from within, and the step fails if its outcome is unknown, whatever they return.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

from pydantic import PydanticUserError, TypeAdapter
from pydantic_core import to_json

from .._durable import values
from .._durable.attempts import _current, current_step
from .._durable.errors import Fatal, StepFailed, denies_effect, described
from .._durable.flow import Flow, current_flow
from .._durable.providers import RETRIES
from ._calls import InDoubt, as_result, current_graph_call
from ._contexts import step_with_context
from ._snapshots import IMMUTABLE

# The key of a stored result which says that a tool with `once` was not reached, and why.
UNREACHED = "mobula.unreached"
# The key of a stored result which says that an operator has stated it, for a tool that takes the context.
SETTLED = "mobula.settled"
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.2, 30.0


class ToolRun:
    """One attempt of the step of a tool."""

    def __init__(self, is_once: bool) -> None:
        self.is_once = is_once
        #: What the models of the agents in the tool have reported.
        self.tokens = 0
        #: The latest tool with `once` that has begun: this tool, or a tool of an agent that this tool runs.
        self.begun: str | None = None
        #: The failure after which nobody knows whether that tool has had its effect.
        self.doubt: BaseException | None = None
        #: The `Fatal` with which the function of a tool has said that it has had no effect.
        self.refusal: BaseException | None = None


current_tool: ContextVar[ToolRun | None] = ContextVar("mobula.tool", default=None)


async def tool_step(
    flow: Flow,
    name: str,
    call: Callable[[Any], Awaitable[Any]],
    context: Any,
    settled: Callable[[Any], Any],
    **options: Any,
) -> Any:
    """Runs a tool as a step. `settled` turns the value from an operator into what `call` would return.

    A step with `once` has one attempt. If that does not reach the tool, as when its server is away, another
    step follows after a pause.
    """
    is_once = bool(options.get("once"))
    flow_of_step = flow._settled_by(lambda value: as_result(settled(value))) if is_once else flow

    async def attempt(context: Any) -> Any:
        return await _attempt(name, call, context, ToolRun(is_once))

    for retry in range(RETRIES + 1):
        result = await step_with_context(flow_of_step, name, attempt, context, **options)
        if result.pop(SETTLED, False) and not isinstance(context, IMMUTABLE):
            flow._warn(f"the step {name!r} was settled, so the context lacks what its tool may have changed")
        if UNREACHED not in result:
            return result
        if retry < RETRIES:
            await flow.sleep(min(FIRST_PAUSE_S * 2**retry, LONGEST_PAUSE_S))
    raise StepFailed(result[UNREACHED], name)


@contextmanager
def watching(tool: str, is_once: bool, is_answer: Callable[[BaseException], bool]) -> Iterator[None]:
    """Surrounds the function of a tool. `Fatal` and answers say that the tool has had no effect."""
    if (run := current_tool.get()) is None:
        with _unprotected(tool, is_answer) if is_once else nullcontext():
            yield
        return
    if is_once:
        run.begun = run.begun if run.doubt else tool
        if not run.is_once and current_step().attempt > 1:
            run.doubt = run.doubt or RuntimeError("an earlier attempt has not finished")
        if run.doubt:
            raise Fatal(f"{tool!r} is not called, since {run.begun!r} is in doubt")
    try:
        yield
    except BaseException as error:
        if denies_effect(error):
            run.refusal = error
        # The step's own tool would repeat the tool that has begun, if the model called it again.
        elif run.begun and not is_answer(error):
            run.doubt = run.doubt or error
        raise


def is_in_run() -> bool:
    """Whether this is the code of a workflow or the body of a step."""
    return current_flow() is not None or _current.get(None) is not None


def warn(text: str) -> None:
    (current_flow() or current_step())._warn(text)


def charge_tool(tokens: int) -> None:
    """Counts the usage of a model, if an agent in the step of a tool has called it."""
    if (run := current_tool.get()) is not None:
        run.tokens += tokens


def is_repeatable(annotations: Mapping[str, Any] | None) -> bool:
    """Whether an MCP server says that a second call of its tool does no harm."""
    return bool(annotations and (annotations.get("readOnlyHint") or annotations.get("idempotentHint")))


def as_returned(value: Any, function: Callable[..., Any] | None) -> Any:
    """Returns a value from JSON as the function would have returned it. Raises `ValueError` if it cannot."""
    try:
        adapter = TypeAdapter(values.annotation_of(function, "return") if function else Any)
    except (PydanticUserError, TypeError):
        return value
    return adapter.validate_json(to_json(value), strict=True)


@contextmanager
def _unprotected(tool: str, is_answer: Callable[[BaseException], bool]) -> Iterator[None]:
    """Warns if a tool with `once` may be repeated, because its agent runs within a step of another kind."""
    if (run := _current.get(None)) is None or run._step is None:
        yield
        return
    warning = (
        f"the tool {tool!r} may run twice despite `once`, since its agent runs within the step "
        f"{run._step.name!r}: run the agent in the code of the workflow"
    )
    if not run._step.options.once and not current_graph_call.get():
        run._warn(warning)
    try:
        yield
    except BaseException as error:
        # Even within a step with `once`, the model reads of the failure and may ask again.
        if not denies_effect(error) and not is_answer(error):
            run._warn(warning)
        raise


async def _attempt(name: str, call: Callable[[Any], Awaitable[Any]], context: Any, run: ToolRun) -> Any:
    current_tool.set(run)
    try:
        result = await call(context)
    except Exception as error:
        # An error of the framework or the adapter, as about the result, says nothing about the effect.
        if run.begun and error is not run.refusal:
            run.doubt = run.doubt or error
        _raise_doubt(name, run)
        if not run.is_once or run.begun or isinstance(error, Fatal):
            raise
        return {UNREACHED: described(error)}
    finally:
        # A tool may state these tokens itself.
        if run.tokens > current_step()._spent.get("tokens", 0):
            current_step().spent("tokens", run.tokens)
    _raise_doubt(name, run)
    return result


def _raise_doubt(name: str, run: ToolRun) -> None:
    if run.doubt is None:
        return
    if not run.is_once:
        # The node sets `is_unknown` by the first words.
        raise Fatal(
            f"outcome unknown: {run.begun!r} has `once` and may have had its effect "
            f"({described(run.doubt)}), so {name!r}, which runs its agent, is not repeated: "
            "give that tool `once` too, so that it can be settled"
        )
    if isinstance(run.doubt, asyncio.CancelledError):
        raise TimeoutError(f"{run.begun!r} was cancelled")
    if isinstance(run.doubt, Fatal):
        raise InDoubt(str(run.doubt)) from run.doubt
    raise run.doubt
