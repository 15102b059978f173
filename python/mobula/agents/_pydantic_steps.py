"""Runs the operations of a Pydantic AI agent as steps."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any, Callable

from pydantic_ai import UserError
from pydantic_ai._utils import _disable_threads
from pydantic_ai.durable_exec import (
    DurableOperationBackend,
    JournalOperationNamer,
    ModelCompactMessagesId,
    ModelRequestId,
    ParameterTransports,
    ToolsetCallToolId,
    durable_unit_scope,
    is_non_retryable,
    record_durable_unit,
)

from .._durable.attempts import current_step
from .._durable.errors import Fatal, StepFailed, described
from .._durable.flow import current_flow
from ._calls import ModelOptions, step
from ._pydantic_models import ask, bounded, model_error

METADATA_KEY = "mobula"
TOOL_OPTIONS = ("once", "queue", "reserve", "retries", "timeout")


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


class Backend(DurableOperationBackend):  # type: ignore[misc]
    parameter_transports = _Transports()

    def __init__(self, agent: str, options: ModelOptions, options_of: Callable[[Any, str], Any]) -> None:
        self._agent, self._options, self._options_of = agent, options, options_of

    def bind(self, operation: Any) -> _Operation:
        return _Operation(operation, self._agent, self._options)

    def config_for_tool(self, operation: Any, *, tool: Any, tool_name: str) -> Any:
        options = self._options_of(tool, tool_name)
        if options is False:
            return False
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
    agent: str
    model_options: ModelOptions

    async def __call__(self, params: Any, *, config: Any = None) -> Any:
        kind, handler = self.operation.operation_id, self.operation.handler
        if isinstance(kind, ModelRequestId):
            params, options = bounded(params, self.model_options)
            name = f"{self.agent}.model"
        elif isinstance(kind, ModelCompactMessagesId):
            _, options = bounded(params.request_context, self.model_options)
            name = f"{self.agent}.compact"
        elif isinstance(kind, ToolsetCallToolId):
            return await self._step(f"{self.agent}.tool.{params.name}", partial(handler, params), config)
        else:
            name = JournalOperationNamer(self.agent).operation_name(kind)
            return await self._step(name, partial(handler, params), config)
        try:
            return await self._step(name, partial(ask, handler, params), options)
        except StepFailed as failure:
            if error := model_error(failure, kind.model_name):
                raise error from failure
            raise

    async def _step(self, name: str, call: Callable[[], Any], options: dict[str, Any] | None) -> Any:
        flow, codec, options = current_flow(), self.operation.result_codec, options or {}
        if flow is None:
            raise UserError(f"{name} belongs to a run in a workflow, and cannot be called from a step")
        has_run = False

        async def body() -> Any:
            nonlocal has_run
            has_run = True
            # A body inherits the context of the workflow, but its plain functions must not block the loop.
            _disable_threads.set(False)
            try:
                with durable_unit_scope():
                    return codec.dump(await call())
            except Exception as error:
                # With `once`, `Fatal` would claim that the tool has had no effect.
                if is_non_retryable(error) and not options.get("once"):
                    raise Fatal(described(error)) from error
                raise

        try:
            return codec.load(await step(flow, name, body, **options))
        finally:
            record_durable_unit(executed=has_run)
