"""The output functions of Pydantic AI and the actions of its choices, which a model calls like tools."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from dataclasses import replace
from functools import partial, wraps
from traceback import walk_tb
from types import SimpleNamespace
from typing import Any

from pydantic_ai import _output
from pydantic_ai._enqueue import unit_bodies_run_here
from pydantic_ai._utils import _disable_threads
from pydantic_ai.durable_exec import JSON_CODEC, CallToolResult, durable_unit_scope
from pydantic_ai.durable_exec._toolset import (
    _ToolReturn,
    is_tool_return,
    record_child_workflow_usage,
    record_tool_call_result,
)

from .._durable.flow import Flow, current_flow
from ._calls import InDoubt
from ._pydantic_limits import queued
from ._pydantic_tools import is_answer
from ._snapshots import working_copy
from ._tools import SETTLED, as_returned, tool_step, watching
from ._values import LOST, whole_of, with_whole

# The patch for these steps, and the key of a stored result which says that its function needs the `flow`.
OUTPUT_STEPS, NEEDS_FLOW = "mobula.output-steps", "mobula.needs-flow"
# The attribute of a function with the options of its step, or with false if it is none.
OPTIONS = "_mobula_options"

Call = Callable[[Any], Awaitable[Any]]

#: The capability and the context of the run whose output is being processed.
current_output: ContextVar[tuple[Any, Any] | None] = ContextVar("mobula.output", default=None)


def install_outputs() -> None:
    """The hooks of a capability surround the output validators too, which are code of the workflow."""
    execute, choose = _output.execute_output_function, _output.execute_choice_action

    @wraps(execute)
    async def execute_function(schema: Any, **options: Any) -> Any:
        async def call(args: Any, ctx: Any) -> Any:
            return await _called(schema.function, partial(schema.call, args), ctx, schema.takes_ctx)

        return await execute(SimpleNamespace(call=call), **options)

    @wraps(choose)
    async def execute_action(action: Any) -> Any:
        return await _called(action, lambda _: choose(action), None, takes_context=False)

    _output.execute_output_function, _output.execute_choice_action = execute_function, execute_action


async def _called(function: Any, call: Call, ctx: Any, takes_context: bool) -> Any:
    flow, current = current_flow(), current_output.get()
    if flow is None or current is None:
        return await call(ctx)
    capability, own = current[0], function
    while isinstance(own, partial):
        own = own.func
    name = getattr(own, "__name__", type(own).__name__)
    options = getattr(function, OPTIONS, getattr(own, OPTIONS, {}))
    if options is False or not flow.patched(OUTPUT_STEPS):
        return await call(ctx)
    if not options.get("once") and "pauses" not in options:
        # Outside a workflow its exception ends the run at once, and often says that the output is wrong.
        options = {"retries": 0, **options}
    output = _OutputCall(capability, ctx or current[1], name, function, call, options)
    return await output.run(flow, takes_context)


class _OutputCall:
    def __init__(
        self, capability: Any, ctx: Any, name: str, function: Any, call: Call, options: Mapping[str, Any]
    ) -> None:
        self._capability, self._ctx, self._name = capability, ctx, name
        self._function, self._call, self._options = function, call, dict(options)
        self._is_once = bool(options.get("once"))
        #: The result without a stored form, if the function has run in this process.
        self._unstored: list[Any] = []

    async def run(self, flow: Flow, takes_context: bool) -> Any:
        step, ctx = f"{self._capability.name}.output.{self._name}", self._ctx
        settled = partial(self._settled, takes_context)
        with unit_bodies_run_here() as run_here:
            stored = await tool_step(flow, step, self._body, ctx.deps, settled, **queued(self._options))
        if why := stored.get(NEEDS_FLOW) or stored.get(LOST):
            flow._warn(
                f"the output function {self._name!r} runs again in each replay, since {why}: change that, "
                "or allow it with `@output_options(step=False)`"
            )
        if NEEDS_FLOW in stored:
            return await self._call(ctx)
        if is_tool_return(outcome := JSON_CODEC.load(CallToolResult, stored)):
            if LOST not in stored:
                outcome.result = whole_of(flow, step, stored, None, self._function)
            elif self._unstored:
                outcome.result = self._unstored[-1]
            else:
                # The context already has the recorded changes.
                outcome.result = await self._call(replace(ctx, deps=working_copy(ctx.deps)))
        return await self._capability._recorded_tool_result(outcome, ctx, run_here=run_here)

    async def _body(self, deps: Any) -> dict[str, Any]:
        # A body inherits the context of the workflow, but its plain functions must not block the loop.
        _disable_threads.set(False)
        ctx, results = replace(self._ctx, deps=deps, usage=copy.deepcopy(self._ctx.usage)), []

        async def call() -> None:
            with self._capability._tool_run_context_scope(ctx) as guarded:
                with watching(self._name, self._is_once, partial(is_answer, self._is_once)):
                    results.append(await self._call(guarded))

        try:
            with durable_unit_scope():
                outcome = await record_child_workflow_usage(ctx, record_tool_call_result(call()))
        except RuntimeError as error:
            if self._is_once or not _is_about_flow(error):
                raise
            return {NEEDS_FLOW: "it uses the `flow`"}
        stored: dict[str, Any] = JSON_CODEC.dump(CallToolResult, outcome)
        return self._with_result(stored, results[0]) if results else stored

    def _settled(self, takes_context: bool, value: Any) -> dict[str, Any]:
        stored = JSON_CODEC.dump(CallToolResult, _ToolReturn(None))
        return {**self._with_result(stored, as_returned(value, self._function)), SETTLED: takes_context}

    def _with_result(self, stored: dict[str, Any], result: Any) -> dict[str, Any]:
        stored = with_whole(stored, result, None, self._function)
        if LOST in stored:
            if self._is_once:
                raise InDoubt(f"its result cannot be stored: {stored[LOST]}")
            self._unstored.append(result)
        return stored


def _is_about_flow(error: BaseException) -> bool:
    return any(frame.f_code is Flow._check_loop.__code__ for frame, _ in walk_tb(error.__traceback__))
