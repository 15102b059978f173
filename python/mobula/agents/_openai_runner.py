"""Replaces the agents, models and session of each run in a workflow by ones that make steps.

An agent that is a tool starts its run with the original agent, and so do guardrails. Only the SDK's default
runner sees all of these runs.
"""

from __future__ import annotations

import asyncio
import copy
import weakref
from dataclasses import replace
from typing import Any

from agents import Handoff, Model, ModelRetrySettings, ModelSettings, RunConfig, RunHooks, RunState
from agents import agent_tool_state as tool_state
from agents.run import get_default_agent_runner, set_default_agent_runner

from .._durable.errors import StepFailed
from .._durable.flow import current_flow
from ._openai_answers import tokens_of
from ._openai_models import SteppedModel, SteppedProvider
from ._openai_servers import stepped_servers
from ._openai_sessions import SteppedSession
from ._openai_steps import Run, current_run
from ._openai_tools import IS_COPY, stepped_tool
from ._tools import charge_tool, current_tool


def install_runner() -> None:
    if not isinstance(runner := get_default_agent_runner(), _Runner):
        set_default_agent_runner(_Runner(runner))


def install_scopes() -> None:
    """The SDK finds the paused runs of tools by a random id, which is the same in each replay."""
    signature_of = tool_state._scoped_tool_call_signature

    def scoped_signature(call: Any, *, scope_id: Any) -> Any:
        flow = current_flow()
        return signature_of(call, scope_id=(scope_id, weakref.ref(flow._execution)) if flow else scope_id)

    tool_state._scoped_tool_call_signature = scoped_signature


class _Runner:
    """Changes only the runs below `mobula.agents.openai.run`. Of the runs in a tool it counts the usage."""

    def __init__(self, runner: Any) -> None:
        self._runner = runner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runner, name)

    async def run(self, agent: Any, input: Any, **options: Any) -> Any:
        if (run := _surrounding_run()) is None:
            return await self._runner.run(agent, input, **_metered(options))
        run = run._replace(agent=agent.name, once_tools=(*run.once_tools, []))
        config = options.get("run_config") or run.config
        config = RunConfig(**config) if isinstance(config, dict) else config
        if not isinstance(config.model_provider, SteppedProvider):
            is_untraced = config.tracing_disabled or run.config.tracing_disabled
            run = run._replace(config=replace(config, tracing_disabled=is_untraced))
        options["run_config"] = _stepped_config(config, run)
        if options.get("session") is not None:
            options["session"] = SteppedSession(options["session"], run)
        if isinstance(input, RunState) and not hasattr(input._current_agent, IS_COPY):
            run.refuse(
                "a `RunState` of other agents, whose calls are no steps",
                "pass `result.to_state()` of an earlier run in this workflow",
            )
        token = current_run.set(run)
        try:
            result = await self._runner.run(_Copies(run).of(agent), input, **options)
        except asyncio.CancelledError:
            text = f"the agent {agent.name!r} was cancelled after it had called a tool with `once`"
            _end_after_once(run, StepFailed(text, is_unknown=True))
            raise
        except Exception as error:
            run.check()
            # The SDK wraps the exception of a tool in an exception that would leave the workflow stuck.
            if isinstance(error.__cause__, StepFailed):
                _end_after_once(run, error.__cause__)
                raise error.__cause__ from None
            _end_after_once(run, error)
            raise
        finally:
            current_run.reset(token)
        run.check()
        return result

    def run_streamed(self, *args: Any, **options: Any) -> Any:
        if (run := _surrounding_run()) is not None:
            run.refuse("`on_stream` or `Runner.run_streamed`", "read the stream of the workflow instead")
        return self._runner.run_streamed(*args, **_metered(options))

    def run_sync(self, *args: Any, **options: Any) -> Any:
        return self._runner.run_sync(*args, **_metered(options))


class _Meter(RunHooks):  # type: ignore[misc]
    """Charges the step of a tool for each answer of a model, and calls the hooks of the program."""

    def __init__(self, hooks: Any) -> None:
        self._hooks = hooks
        for name in dir(RunHooks()):
            if name.startswith("on_") and name != "on_llm_end":
                setattr(self, name, getattr(hooks, name))

    async def on_llm_end(self, context: Any, agent: Any, response: Any) -> None:
        charge_tool(tokens_of(response.usage))
        await self._hooks.on_llm_end(context, agent, response)


def _metered(options: dict[str, Any]) -> dict[str, Any]:
    if current_tool.get() is None or isinstance(options.get("hooks"), _Meter):
        return options
    return {**options, "hooks": _Meter(options.get("hooks") or RunHooks())}


def _end_after_once(run: Run, error: Exception) -> None:
    """The model of the agent around this agent would read that nothing was done, and ask for it again."""
    if len(run.once_tools) > 1 and run.once_tools[-1] and run.flow.patched("mobula.once-in-agent"):
        run.endings.append(error)


def _surrounding_run() -> Run | None:
    return None if current_flow() is None else current_run.get(None)


def _stepped_config(config: Any, run: Run) -> Any:
    for name in "sandbox", "input_queue":
        if getattr(config, name) is not None:
            run.refuse(f"`RunConfig.{name}`, which a replay cannot repeat", "call `Runner.run` in a step")
    # This also stops the retries of OpenAI's client, with which one attempt would pay for several calls.
    no_retries = ModelSettings(retry=ModelRetrySettings(max_retries=0))
    return replace(
        config,
        model=SteppedModel.of(config.model) if isinstance(config.model, Model) else config.model,
        model_provider=SteppedProvider(config.model_provider),
        model_settings=config.model_settings.resolve(no_retries) if config.model_settings else no_retries,
        tracing_disabled=True,
    )


class _Copies:
    """The copies of the agents that the handoffs of one run reach, which may form cycles."""

    def __init__(self, run: Run) -> None:
        self._run = run
        # Each entry keeps its original alive, so that no other agent gets the same `id`.
        self._copies: dict[int, tuple[Any, Any]] = {}

    def of(self, agent: Any) -> Any:
        if id(agent) in self._copies:
            return self._copies[id(agent)][1]
        if hasattr(agent, IS_COPY):
            return agent
        if agent._lazy_config or agent.skills or agent.plugins:
            self._run.refuse(
                f"the skills, plugins or `Lazy` parts of the agent {agent.name!r}, which would be no steps",
                "give it plain `instructions`, `tools` and `mcp_servers`",
            )
        # `clone` would reset the settings that the SDK has chosen for the model.
        copied = copy.copy(agent)
        self._copies[id(agent)] = agent, copied
        setattr(copied, IS_COPY, True)
        if isinstance(agent.model, Model):
            copied.model = SteppedModel.of(agent.model)
        copied.tools = [stepped_tool(tool, self._run) for tool in agent.tools]
        copied.mcp_servers = stepped_servers(agent)
        copied.handoffs = [
            self._handoff(it) if isinstance(it, Handoff) else self.of(it) for it in agent.handoffs
        ]
        return copied

    def _handoff(self, handoff: Any) -> Any:
        async def invoke(context: Any, arguments: str) -> Any:
            return self.of(await handoff.on_invoke_handoff(context, arguments))

        copied = copy.copy(handoff)
        copied.on_invoke_handoff = invoke
        copied.target_agents = [self.of(target) for target in handoff.target_agents]
        if target := handoff._agent_ref and handoff._agent_ref():
            copied._agent_ref = weakref.ref(self.of(target))
        return copied
