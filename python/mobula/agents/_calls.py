"""What the adapters share: how a call becomes a step, and what the requests of a model call cost."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .._durable.attempts import current_step
from .._durable.errors import Fatal, described
from .._durable.flow import Flow
from .._durable.providers import Failure
from .._errors import MobulaError

LIMITS = ("max_tokens", "max_completion_tokens", "max_output_tokens")

Call = Callable[[], Awaitable[Any]]

#: The key of the call of a `once` function that is running in a graph.
current_graph_call = ContextVar("mobula.graph.call", default="")


class InDoubt(MobulaError):
    """Nobody knows whether a call has had its effect."""


async def step(flow: Flow, name: str, call: Call, *inputs: Any, **options: Any) -> Any:
    """Runs a call as a step. A replay must reach it with the same `inputs`."""

    async def body() -> str:
        return as_result(await call())

    flow = flow._depending_on(*inputs) if inputs else flow
    return json.loads(await flow.options(name=name, returns=str, **options).step(body))


def as_result(value: Any) -> str:
    """A result is stored as a text in JSON, whose numbers have no limit, unlike those of MessagePack."""
    return json.dumps(value, separators=(",", ":"))


def is_added(flow: Flow, name: str) -> bool:
    """Whether a replay has reached a step with this name where its history has another."""
    execution = flow._execution
    return execution.reached < len(execution.recorded) and execution.recorded[execution.reached] != name


def warn_of_new_toolset(flow: Flow, agent: str, toolset: str) -> None:
    flow._warn(f"a run of the agent {agent!r} goes on without {toolset}, which was added after it had begun")


def own_limit(*settings: Any) -> int | None:
    """The limit for an answer that one of these dicts of the program sets."""
    limits = (it.get(name) for it in settings if isinstance(it, Mapping) for name in LIMITS)
    return next(filter(None, limits), None)


class Bill:
    """What one attempt of a model call has cost. It may send several requests, as a fallback does."""

    def __init__(self, reserved: int) -> None:
        self.reserved, self.tokens = reserved, 0
        #: The limit of the latest request, if it was Mobula that set it.
        self.imposed_limit: int | None = None

    def add(self, reported: int) -> None:
        """A request whose usage is not reported counts as a whole reservation."""
        self.tokens += reported or self.reserved
        current_step().spent("tokens", self.tokens)

    def add_failure(self, error: Exception, *, is_unsent: bool) -> None:
        if is_unsent or Failure.of(error).is_free:
            current_step().spent("tokens", self.tokens)
        else:
            self.add(0)

    @contextmanager
    def attempt(self, is_final: Callable[[Exception], bool]) -> Iterator[None]:
        """Passes on how long the provider wants a pause, and ends the retries where they cannot help."""
        try:
            yield
        except Fatal:
            raise
        except Exception as error:
            failure = Failure.of(error)
            failure._replace(is_free=False).report()
            if not failure.is_final and not is_final(error):
                raise
            text = described(error)
            if self.imposed_limit and any(name in text for name in LIMITS):
                text += f" (Mobula has set a limit of {self.imposed_limit} tokens: change `max_tokens`)"
            raise Fatal(text) from error
