"""What all steps of a run of OpenAI's Agents SDK have in common: their options and their traces."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, NoReturn

from agents import RunConfig, UserError, trace
from agents.tracing.scope import Scope

from .._durable.errors import OverBudget
from .._durable.flow import Flow, current_flow
from .._durable.providers import ModelOptions
from ._calls import Call, step
from ._tools import tool_step


class Run(NamedTuple):
    model_options: ModelOptions
    #: The `RunConfig` as the program has stated it, whose tracing is not switched off yet.
    config: RunConfig
    #: What ends this run and the runs around it. The SDK would report it to a model as the error of a tool.
    endings: list[Exception]
    #: The agent that has begun the run, after which its steps are named.
    agent: str = ""
    #: For this run and each around it, the tools with `once` that it has called.
    once_tools: tuple[list[str], ...] = ()

    @property
    def flow(self) -> Flow:
        flow = current_flow()
        assert flow is not None
        return flow

    def check(self) -> None:
        if self.endings:
            raise self.endings[0]

    def refuse(self, what: str, remedy: str) -> NoReturn:
        self.endings.append(UserError(f"a workflow cannot use {what}: {remedy}"))
        raise self.endings[-1]

    def name_of_tool(self, tool: str) -> str:
        return f"{self.agent}.tool.{tool}"

    async def step(self, name: str, call: Call, *inputs: Any, **options: Any) -> Any:
        name = f"{self.agent}.{name}"
        with self._checked():
            return await step(self.flow, name, self._traced(name, call), *inputs, **options)

    async def tool_step(
        self,
        tool: str,
        call: Callable[[Any], Awaitable[Any]],
        context: Any,
        settled: Callable[[Any], Any],
        **options: Any,
    ) -> Any:
        name = self.name_of_tool(tool)
        with self._checked():
            for called in self.once_tools if options["once"] else ():
                called.append(tool)
            return await tool_step(self.flow, name, self._traced(name, call), context, settled, **options)

    @contextmanager
    def _checked(self) -> Iterator[None]:
        self.check()
        try:
            yield
        except OverBudget as error:
            self.endings.append(error)
            raise

    def _traced(self, name: str, call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        config, group_id = self.config, self.config.group_id or self.flow.id

        async def traced(*args: Any) -> Any:
            # Only bodies are traced, since they do not run in a replay.
            Scope.set_current_trace(None)
            Scope.set_current_span(None)
            with trace(
                config.workflow_name,
                group_id=group_id,
                metadata={**(config.trace_metadata or {}), "step": name},
                tracing=config.tracing,
                disabled=config.tracing_disabled,
            ):
                return await call(*args)

        return traced


current_run: ContextVar[Run] = ContextVar("mobula.agents.openai")


def active_run() -> Run | None:
    """None outside the code of a workflow, where the copies of agents behave as the originals do."""
    if current_flow() is None:
        return None
    run = current_run.get(None)
    if run is None:
        raise UserError("`Runner` makes no steps: call `mobula.agents.openai.run` in a workflow")
    return run
