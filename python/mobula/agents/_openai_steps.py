"""What all steps of a run of OpenAI's Agents SDK have in common: their options and their traces."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, NamedTuple, NoReturn

from agents import UserError, trace
from agents.tracing.scope import Scope

from .._durable.errors import OverBudget
from .._durable.flow import current_flow
from ._calls import Call, ModelOptions, step


class Run(NamedTuple):
    model_options: ModelOptions
    #: The `RunConfig` as the program has stated it, whose tracing is not switched off yet.
    config: Any
    #: What ends this run and those around it. The SDK would report it to a model as the error of a tool.
    endings: list[Exception]
    #: The agent that has begun the run, after which its steps are named.
    agent: str = ""

    def check(self) -> None:
        if self.endings:
            raise self.endings[0]

    def refuse(self, what: str, remedy: str) -> NoReturn:
        self.endings.append(UserError(f"a workflow cannot use {what}: {remedy}"))
        raise self.endings[-1]

    async def step(self, name: str, call: Call, **options: Any) -> Any:
        flow, config, name = current_flow(), self.config, f"{self.agent}.{name}"
        assert flow is not None
        self.check()

        async def traced() -> Any:
            # Only bodies are traced, since they do not run in a replay.
            Scope.set_current_trace(None)
            Scope.set_current_span(None)
            with trace(
                config.workflow_name,
                group_id=config.group_id or flow.id,
                metadata={**(config.trace_metadata or {}), "step": name},
                tracing=config.tracing,
                disabled=config.tracing_disabled,
            ):
                return await call()

        try:
            return await step(flow, name, traced, **options)
        except OverBudget as error:
            self.endings.append(error)
            raise


current_run: ContextVar[Run] = ContextVar("mobula.agents.openai")


def active_run() -> Run | None:
    """None outside the code of a workflow, where the copies of agents behave as the originals do."""
    if current_flow() is None:
        return None
    run = current_run.get(None)
    if run is None:
        raise UserError("`Runner` makes no steps: call `mobula.agents.openai.run` in a workflow")
    return run
