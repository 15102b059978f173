"""Runs agents of Pydantic AI in workflows, with each call of a model or a tool as a step."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Callable, Mapping
from datetime import datetime, timedelta, timezone
from typing import Any, NoReturn, TypeVar
from weakref import WeakValueDictionary

try:
    from pydantic_ai import AbstractToolset, ModelAPIError, UserError
    from pydantic_ai._utils import disable_threads
    from pydantic_ai.durable_exec import (
        JSON_CODEC,
        BaseDurabilityCapability,
        DurabilityEngineSpec,
        replay_scope,
    )
    from pydantic_ai.durable_exec._utils import DurableModel
except ImportError as error:
    raise ImportError(
        f"this adapter needs Pydantic AI ({error}): pip install 'mobula[pydantic-ai]'", name=error.name
    ) from error

from .._durable.errors import OverBudget, StepFailed, leaves
from .._durable.flow import current_flow
from .._durable.providers import EXTRA_TOKENS, MAX_TOKENS, RETRIES, ModelOptions
from .._durable.queues import Queue
from .._durable.steps import Duration
from ._pydantic_limits import install_limits
from ._pydantic_models import ServingModel, current_bill, writing_text
from ._pydantic_once import install_once
from ._pydantic_outputs import OPTIONS, current_output, install_outputs
from ._pydantic_steps import GIVEN_MODEL, Backend
from ._pydantic_tools import (
    METADATA_KEY,
    TOOL_OPTIONS,
    WatchedToolset,
    has_stated_once,
    install_meter,
    watching_tool,
)

__all__ = ["MobulaDurability", "output_options"]

Function = TypeVar("Function", bound=Callable[..., Any])

# Histories of earlier versions of Pydantic AI lack these of its changes. All histories have the others.
LATER_PATCHES = (
    "pydantic_ai:accept_omitted_var_args",
    "pydantic_ai:dynamic_prompts_after_resumed_calls",
    "pydantic_ai:failed_token_count_is_failed_attempt",
    "pydantic_ai:gate_catalog_tools_not_withdrawn",
    "pydantic_ai:lowered_statement_estimate",
    "pydantic_ai:skip_already_held_at_end",
    "pydantic_ai:streamed_retry_unloads",
    "pydantic_ai:text_output_waits_for_work",
    "pydantic_ai:wrapper_instructions_in_lowered_block",
)

install_limits()
install_meter()
install_once()
install_outputs()


class MobulaDurability(BaseDurabilityCapability):  # type: ignore[misc]
    """Makes each call of a model, a tool or an output function a step, if the agent runs in a workflow.

    Anywhere else the agent works as usual. It needs a `name`, and each toolset needs an `id`.

    Each attempt of a model call waits for its turn in the `queue`, and reserves "tokens": one for each byte
    of text in the request, the agent's `max_tokens`, and `extra_tokens` (1,024) for what the provider adds.
    An agent without that setting gets `max_tokens` (4,096), and fails if an answer reaches it. An attempt may
    take `timeout` (600 s, and 0.1 s for each token of the limit). A failed call is tried again `retries`
    times (10), and `pauses` are the first and the longest pause in between. Its text is written to the stream
    of the workflow, unless `stream` is false. `models`, `name` and `event_stream_handler` are those of
    Pydantic AI's other engines.

    A tool takes options of `Flow.options` from its metadata, such as `metadata={"mobula": {"once": True}}`.
    An output function takes them from `output_options`. What either changes in `ctx.deps` is recorded with
    its result.
    A run raises `StepFailed` when a call has no attempt left, `OverBudget`, and `UserError` for a toolset
    whose calls cannot be steps.

        agent = Agent(model, name="clerk", tools=[look_up], capabilities=[MobulaDurability()])

        @mobula.workflow("support/1")
        async def support(flow: mobula.Flow, question: str) -> str:
            return (await agent.run(question)).output
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="Mobula",
        durable_unit_noun="step",
        durable_container_noun="workflow",
        codec=JSON_CODEC,
        serialization_failure=lambda error: UserError(f"the result has no form in JSON: {error}"),
        # The loop of a workflow has no sockets, so each step connects for itself.
        toolset_lifecycles={
            "function": "enter-outside-durable",
            "mcp": "enter-outside-durable",
            "dynamic": "enter-never",
        },
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        tool_config_key=METADATA_KEY,
        thread_wakeable_loop=False,
        _records_unit_failures=True,
    )
    _records_wrapper_toolset_leaves = True

    def __init__(
        self,
        *,
        max_tokens: int = MAX_TOKENS,
        extra_tokens: int = EXTRA_TOKENS,
        queue: Queue | None = None,
        retries: int = RETRIES,
        stream: bool = True,
        timeout: Duration | None = None,
        pauses: tuple[Duration, Duration] | None = None,
        models: Mapping[str, Any] | None = None,
        name: str | None = None,
        event_stream_handler: Callable[..., Any] | None = None,
    ) -> None:
        super().__init__(models=models, name=name, event_stream_handler=event_stream_handler)
        self._options = ModelOptions(max_tokens, extra_tokens, queue, retries, stream, timeout, pauses)
        self._given_models: WeakValueDictionary[str, Any] = WeakValueDictionary()

    @property
    def in_durable_context(self) -> bool:
        """Whether the code of a workflow is running. In the body of a step it is not."""
        return current_flow() is not None

    def get_durable_operation_backend(self) -> Backend:
        """Returns what turns the operations of the agent into steps."""
        config_of, handles_events = self._build_resolve_tool_config({}), self.has_wrap_run_event_stream
        return Backend(self.name, self._options, config_of, self._model_with, handles_events)

    def get_wrapper_model(self, model: Any) -> Any:
        """Limits and charges the requests of a step, and lets them stream their text."""
        bill = current_bill.get()
        return None if bill is None else ServingModel(model, self._options, bill)

    def get_wrapper_toolset(self, toolset: Any) -> Any:
        """Replaces the toolsets by ones whose calls are steps."""
        if self.in_durable_context:
            toolset.apply(_refuse_unknown)
        return super().get_wrapper_toolset(toolset)

    def get_run_clock(self) -> Callable[[], datetime] | None:
        """Returns a clock that only timers advance, so that a `timeout` ends a replay at the same step."""
        if not self.in_durable_context:
            return None
        loop = asyncio.get_running_loop()
        zero = datetime.now(timezone.utc) - timedelta(seconds=loop.time())
        return lambda: zero + timedelta(seconds=loop.time())

    async def wrap_run(self, ctx: Any, *, handler: Any) -> Any:
        """Keeps threads out of the code of the workflow, and replayed calls out of traces."""
        if not self.in_durable_context:
            return await handler()
        with disable_threads(), replay_scope():
            return await super().wrap_run(ctx, handler=handler)

    async def wrap_tool_execute(self, ctx: Any, *, tool_def: Any, **call: Any) -> Any:
        """Keeps the promise of `once` for an agent that runs within the step of another agent's tool."""
        if self.in_durable_context or not has_stated_once(tool_def):
            return await super().wrap_tool_execute(ctx, tool_def=tool_def, **call)
        with watching_tool(tool_def):
            return await super().wrap_tool_execute(ctx, tool_def=tool_def, **call)

    async def wrap_output_process(self, ctx: Any, *, output: Any, handler: Any, **details: Any) -> Any:
        """Lets the output function that this leads to find the capability."""
        token = current_output.set((self, ctx))
        try:
            return await handler(output)
        finally:
            current_output.reset(token)

    async def on_run_error(self, ctx: Any, *, error: BaseException) -> NoReturn:
        """Raises the error of a model as `StepFailed` again, which fails a workflow for good."""
        causes = [it.__cause__ if _is_rebuilt(it) else it for it in leaves(error)]
        failures = [it for it in causes if isinstance(it, StepFailed)]
        if len(failures) < len(causes):
            raise error
        raise next((it for it in failures if isinstance(it, OverBudget)), failures[-1])

    def _model_stream_event_handler(self) -> Any:
        handler = super()._model_stream_event_handler()

        async def handle(ctx: Any, events: AsyncIterable[Any]) -> None:
            events = writing_text(events)
            if handler is not None:
                await handler(ctx, events)
            async for _ in events:
                pass

        return handle if self._options.stream else handler

    def _build_function_toolset(self, toolset: Any) -> Any:
        return _watched(super()._build_function_toolset, toolset)

    def _build_dynamic_toolset(self, toolset: Any) -> Any:
        return _watched(super()._build_dynamic_toolset, toolset)

    def _build_mcp_toolset(self, toolset: Any) -> Any:
        return _watched(super()._build_mcp_toolset, toolset)

    async def _patched(self, patch_id: str) -> bool:
        flow = current_flow()
        return flow is None or patch_id not in LATER_PATCHES or flow.patched(patch_id)

    def _rolls_up_child_workflow_usage(self) -> bool:
        return True

    def _find_model_id(self, model: Any) -> Any:
        """A step runs in the process of its workflow, so it can use a model from `override` or `run`."""
        try:
            return super()._find_model_id(model)
        except UserError:
            while isinstance(model, DurableModel):
                model = model.wrapped
            self._given_models[model_id := f"{GIVEN_MODEL}{id(model)}"] = model
            return model_id

    def _registered_model_id(self, model: Any) -> Any:
        model_id = f"{GIVEN_MODEL}{id(model)}"
        return (True, model_id) if model_id in self._given_models else super()._registered_model_id(model)

    async def _resolve_model_for_request(self, model_id: str | None, run_context: Any) -> Any:
        given = self._given_models.get(model_id or "")
        return given or await super()._resolve_model_for_request(model_id, run_context)

    def _model_with(self, model_id: str | None) -> Any:
        return {**self._registered_models, **self._given_models}.get(model_id or "default")


def output_options(*, step: bool = True, **options: Any) -> Callable[[Function], Function]:
    """Sets the options of the step in which an output function or the action of a choice runs.

    They are `once`, `pauses`, `queue`, `reserve`, `retries` and `timeout`, as in `Flow.options`. An exception
    is retried only if `retries` or `pauses` is set. With `step=False` the function is code of the workflow,
    which may use its `flow` and runs again in each replay. Raises `TypeError` for any other option.

        @output_options(once=True)
        def refund(cents: int) -> Receipt: ...

        agent = Agent(model, name="clerk", output_type=refund, capabilities=[MobulaDurability()])
    """
    for name in options.keys() - (TOOL_OPTIONS if step else ()):
        known = f"one of {', '.join(TOOL_OPTIONS)}" if step else "none with `step=False`"
        raise TypeError(f"an output function cannot have the option {name!r}: use {known}")

    def mark(function: Function) -> Function:
        setattr(function, OPTIONS, options if step else False)
        return function

    return mark


def _watched(build: Callable[[Any], Any], toolset: Any) -> Any:
    """Only the bodies of steps get the watched toolset, since Pydantic AI compares the original."""
    durable = build(WatchedToolset(toolset))
    durable.wrapped = toolset
    return durable


def _is_rebuilt(error: BaseException) -> bool:
    return isinstance(error, ModelAPIError) and not isinstance(error, StepFailed)


def _refuse_unknown(toolset: Any) -> None:
    """Pydantic AI would call a kind of toolset that it does not know again in every replay."""
    kinds = [kind for kind in type(toolset).__mro__ if kind.__module__.startswith("pydantic_ai.")]
    if kinds[0] is AbstractToolset:
        raise UserError(
            f"the calls of `{type(toolset).__name__}` cannot be steps, since Pydantic AI does not know this "
            "kind of toolset: pass `DynamicToolset(lambda ctx: toolset, id=...)` instead"
        )
