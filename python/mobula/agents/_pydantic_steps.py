"""Runs the operations of a Pydantic AI agent as steps."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, get_origin

import anyio
from pydantic_ai import ToolReturn, UserError
from pydantic_ai._utils import _disable_threads
from pydantic_ai.durable_exec import (
    DurableOperationBackend,
    JournalOperationNamer,
    ModelCompactMessagesId,
    ModelRequestId,
    ParameterTransports,
    ToolsetCallToolId,
    ToolsetGetInstructionsId,
    ToolsetGetToolsId,
    durable_unit_scope,
    record_durable_unit,
)
from pydantic_ai.durable_exec._toolset import (
    DynamicToolsResult,
    _ToolReturn,
    is_tool_return,
    record_child_workflow_usage,
)

from .._durable import values
from .._durable.attempts import current_step
from .._durable.errors import Fatal, StepFailed, described
from .._durable.flow import Flow, current_flow
from .._durable.providers import ModelOptions
from ._calls import is_added, warn_of_new_toolset
from ._contexts import step_with_context
from ._pydantic_limits import queued
from ._pydantic_models import ask, compact, inputs_of, is_final, model_error, step_options
from ._pydantic_tools import TOOL_OPTIONS, is_of_server, options_of
from ._tools import SETTLED, as_returned, tool_step
from ._values import whole_of, with_whole

# The ids of models that a run was given begin with this. They differ between processes.
GIVEN_MODEL = "mobula-given-"

Handler = Callable[[Any], Awaitable[Any]]


class _Unshared:
    """With any transport but its own, Pydantic AI lets each step open and close a dynamic toolset.

    Otherwise it would close the toolset on the loop of the workflow, which has no sockets.
    """

    def dump(self, params: Any) -> Any:
        return params

    def load(self, payload: Any, *, runtime: object) -> Any:
        return payload


class _Transports(ParameterTransports):  # type: ignore[misc]
    def dynamic_call(self, toolset: Any) -> _Unshared:
        return _Unshared()


@dataclass
class Backend(DurableOperationBackend):  # type: ignore[misc]
    agent: str
    model_options: ModelOptions
    #: Returns the checked metadata of a tool, or false for a tool that is no step.
    config_of: Callable[[Any, str], Any]
    #: Returns the model with an id, if it exists as an instance.
    model_of: Callable[[str | None], Any]
    #: Whether the program handles the events of models, which gives it their dependencies.
    handles_events: bool

    parameter_transports = _Transports()

    def bind(self, operation: Any) -> _Operation:
        return _Operation(operation, self)

    def config_for_tool(self, operation: Any, *, tool: Any, tool_name: str) -> Any:
        if self.config_of(tool, tool_name) is False:
            return False
        options = options_of(tool.tool_def)
        for name in options.keys() - TOOL_OPTIONS:
            known = ", ".join(TOOL_OPTIONS)
            raise UserError(f"the tool {tool_name!r} has the unknown option {name!r}: use one of {known}")
        # Validating the arguments is a step too, but has none of the tool's effects and costs.
        return options if isinstance(operation.operation_id, ToolsetCallToolId) else {}

    def registrations(self) -> tuple[()]:
        return ()

    def execution_attempt(self) -> int:
        return current_step().attempt


@dataclass
class _Operation:
    operation: Any
    backend: Backend

    async def __call__(self, params: Any, *, config: Any = None) -> Any:
        kind, flow, agent = self.operation.operation_id, current_flow(), self.backend.agent
        if flow is None:
            raise UserError(f"the agent {agent!r} runs in a workflow, and a step cannot make its calls")
        if isinstance(kind, (ModelRequestId, ModelCompactMessagesId)):
            return await self._model(flow, params)
        if isinstance(kind, ToolsetCallToolId):
            return await self._tool(flow, params, queued(config or {}))
        if (getattr(kind, "model_id", None) or "").startswith(GIVEN_MODEL):
            kind = replace(kind, model_id=None)
        name = JournalOperationNamer(agent).operation_name(kind)
        if isinstance(kind, (ToolsetGetToolsId, ToolsetGetInstructionsId)) and is_added(flow, name):
            warn_of_new_toolset(flow, agent, f"the toolset {kind.toolset_id!r}")
            return _empty_listing(kind)
        with self._unit(self.operation.handler, params) as call:
            return self._load(await step_with_context(flow, name, call, _deps(params), **(config or {})))

    async def _model(self, flow: Flow, params: Any) -> Any:
        kind, backend = self.operation.operation_id, self.backend
        is_request = isinstance(kind, ModelRequestId)
        request = params if is_request else params.request_context
        options = queued(step_options(request, backend.model_of(params.model_id), backend.model_options))
        send = partial(
            ask if is_request else compact, self.operation.handler, reserved=options["reserve"]["tokens"]
        )
        name = f"{backend.agent}.{'model' if is_request else 'compact'}"
        deps = _deps(params) if backend.handles_events else None
        try:
            with self._unit(send, params) as call:
                return self._load(
                    await step_with_context(flow, name, call, deps, *inputs_of(request), **options)
                )
        except StepFailed as failure:
            if error := model_error(failure, kind.model_name):
                raise error from failure
            raise

    async def _tool(self, flow: Flow, params: Any, options: dict[str, Any]) -> Any:
        name, function = f"{self.backend.agent}.tool.{params.name}", _function_of(params)

        def dump(outcome: Any) -> Any:
            stored = self.operation.result_codec.dump(outcome)
            if not is_tool_return(outcome):
                return stored
            return with_whole(stored, outcome.result, self._load(stored).result, function)

        async def handler(params: Any) -> Any:
            # What an agent in the tool adds to the usage of the run must be in the result, for replays.
            ctx = replace(params.ctx, usage=copy.deepcopy(params.ctx.usage))
            return await record_child_workflow_usage(ctx, self.operation.handler(replace(params, ctx=ctx)))

        def settled(value: Any) -> Any:
            return {**dump(_ToolReturn(as_returned(value, function))), SETTLED: _may_take_context(params)}

        # The timeout of a hook or a run would leave a tool running, and report it as not done.
        is_shielded = bool(options.get("once")) and flow.patched("mobula.shield")
        with self._unit(handler, params, dump) as call, anyio.CancelScope(shield=is_shielded):
            stored = await tool_step(flow, name, call, _deps(params), settled, **options)
        if is_tool_return(outcome := self._load(stored)):
            outcome.result = whole_of(flow, name, stored, outcome.result, function)
        return outcome

    @contextmanager
    def _unit(
        self, handler: Handler, params: Any, dump: Callable[[Any], Any] | None = None
    ) -> Iterator[Handler]:
        """Yields the body of a step, which takes the dependencies. Tells Pydantic AI whether it has run."""
        has_run, encode = False, dump or self.operation.result_codec.dump

        async def body(deps: Any) -> Any:
            nonlocal has_run
            has_run = True
            # A body inherits the context of the workflow, but its plain functions must not block the loop.
            _disable_threads.set(False)
            try:
                with durable_unit_scope():
                    return encode(await handler(_with_deps(params, deps)))
            except Exception as error:
                if is_final(error):
                    raise Fatal(described(error)) from error
                raise

        try:
            yield body
        finally:
            record_durable_unit(executed=has_run)

    def _load(self, result: Any) -> Any:
        return self.operation.result_codec.load(result)


def _context_field(params: Any) -> str:
    return "ctx" if hasattr(params, "ctx") else "run_context"


def _deps(params: Any) -> Any:
    return getattr(getattr(params, _context_field(params), None), "deps", None)


def _with_deps(params: Any, deps: Any) -> Any:
    if deps is None or deps is _deps(params):
        return params
    field = _context_field(params)
    return replace(params, **{field: replace(getattr(params, field), deps=deps)})


def _schema_of(params: Any) -> Any:
    return getattr(getattr(getattr(params, "tool", None), "call_func", None), "__self__", None)


def _may_take_context(params: Any) -> bool:
    """The tool of a dynamic toolset is known only by its definition."""
    definition = getattr(getattr(params, "tool", params), "tool_def", None)
    return bool(getattr(_schema_of(params), "takes_ctx", not (definition and is_of_server(definition))))


def _function_of(params: Any) -> Any:
    """The function whose annotation describes the result. The tools of servers have none."""
    function = getattr(_schema_of(params), "function", None)
    with suppress(TypeError):
        # The operator gives the `return_value` of a `ToolReturn`.
        if function and ToolReturn in (kind := values.annotation_of(function, "return"), get_origin(kind)):
            return None
    return function


def _empty_listing(kind: Any) -> Any:
    if isinstance(kind, ToolsetGetInstructionsId):
        return None
    return {} if kind.toolset_kind == "mcp" else DynamicToolsResult(tools={}, instructions=None)
