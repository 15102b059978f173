"""Keeps LangGraph's checkpoints in the journal, and runs graphs in workflows.

`docs/guides/agents/langgraph.md` of Mobula is the manual, and `_checkpointer.py` describes the stored format.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from copy import copy
from itertools import count
from typing import Any, TypeVar

try:
    from langchain_core.runnables.config import merge_configs
    from langchain_core.tools import StructuredTool, Tool
    from langgraph.graph.state import CompiledStateGraph, StateGraph
    from langgraph.types import Command
except ImportError as error:
    raise ImportError(f"this adapter needs LangGraph ({error}): pip install 'mobula[langgraph]'") from error

from .._durable.attempts import current_step
from .._durable.errors import Fatal, StepFailed
from .._durable.flow import Flow, current_flow
from .._durable.limits import checked_name
from .._durable.providers import MAX_TOKENS, default_timeout
from .._durable.queues import Queue
from .._durable.steps import Duration, milliseconds
from ._checkpointer import Checkpointer, map_of
from ._graph_counters import check_untracked
from ._graph_execution import EMPTY, GraphRun, number_of
from ._graph_meter import Limits
from ._graph_once import guarded
from ._graph_turns import Turn

__all__ = ["Checkpointer", "once", "run"]

Marked = TypeVar("Marked")
#: The name of a thread, the number of its latest checkpoint, and the turn of a run on it.
Opened = tuple[str, int, Turn | None]

# The patch for the steps with which the runs on a named thread take turns.
TAKES_TURNS = "mobula.langgraph-turns"
# The patch of a step that a retry may forget. The node erases the `map` once no retry can need it.
# It is stored; see `LEFT_GRAPH` in `history/resumption.rs`.
LEFT_GRAPH = "mobula.left graph {step}:{map}"


async def run(
    graph: StateGraph | CompiledStateGraph,
    state: Any,
    *,
    tokens: int | None = None,
    calls: int = 1,
    queue: Queue | None = None,
    retries: int | None = None,
    timeout: Duration | None = None,
    pauses: tuple[Duration, Duration] | None = None,
    model_timeout: Duration | None = None,
    stream: bool = True,
    on_interrupt: Callable[[Any], Awaitable[Any]] | None = None,
    thread: str | None = None,
    retired: Collection[str] = (),
    config: Mapping[str, Any] | None = None,
    context: Any = None,
) -> Any:
    """Runs a graph in a workflow, with one step for each superstep, and returns its output.

    Finished nodes are not repeated after a crash. `queue`, `retries`, `timeout` and `pauses` are the options
    of each step, and `config` and `context` are passed to the graph.

    `tokens` is the most that one model call can use, and `calls` is the most calls in one superstep. Each
    attempt reserves their product; without `tokens`, the last superstep may overdraw the budget. A call may
    take `model_timeout` (600 s, and 0.1 s for each of the `tokens` or else of 4,096). Its text goes to the
    workflow's stream, unless `stream` is false.

    An `interrupt` gets the value of the next signal "resume", or else the result of `on_interrupt(value)`,
    which is code of the workflow. The checkpoints are deleted when the graph ends, or after a failure when
    the workflow cannot be retried any more. The checkpoints of a `thread` stay, and its runs take turns.

    The workflow is stuck if it has used a node or a channel that the graph no longer has, unless `retired`
    has its name. Raises `StepFailed` and `OverBudget`.

        @mobula.workflow("support/1")
        async def support(flow: mobula.Flow, question: str) -> str:
            state = await mobula.agents.langgraph.run(builder, {"messages": [question]}, tokens=4000)
            return state["messages"][-1].text
    """
    if (flow := current_flow()) is None:
        raise RuntimeError(
            "`run` belongs in the code of a workflow: elsewhere, compile with `Checkpointer()`"
        )
    _check_options(state, thread, retired, config or {})
    graph, limits = _compiled(graph), _limits(tokens, calls, model_timeout, stream)
    # Even one token keeps the graph from going on once the budget is used up.
    steps = flow.options(name="graph", reserve={"tokens": (tokens or 1) * calls}, queue=queue)
    steps = steps.options(retries=retries, timeout=timeout, pauses=pauses)
    async with _own_thread(flow) if thread is None else _named_thread(flow, thread) as opened:
        this = GraphRun(flow, graph, *opened, merge_configs(config), context, limits, retired)
        return await this.drive(steps, state, on_interrupt or (lambda _: flow.signal("resume")))


def once(function: Marked) -> Marked:
    """Returns a copy of a tool, a node or another function whose calls a graph in a workflow never repeats.

    A node that runs again gets the stored result of the call. After a crash in the call, or any exception but
    `Fatal`, the workflow is stuck until `mobula flows settle` says what has happened; its `--done` takes what
    the function would have returned. Outside a workflow, the function is only called. Raises `TypeError` for
    anything but a function, or a tool that was made from one.

        @mobula.agents.langgraph.once
        @tool
        def pay(cents: int) -> str: ...
    """
    marked: Any = function
    if isinstance(marked, (StructuredTool, Tool)):
        forms = {"func": marked.func, "coroutine": marked.coroutine}
        marked = marked.model_copy(update={key: _once(it, marked.name) for key, it in forms.items() if it})
    else:
        marked = _once(marked, getattr(marked, "__name__", ""))
    result: Marked = marked
    return result


def _once(function: Any, name: str) -> Callable[..., Any]:
    is_lazy = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
    if is_lazy or not inspect.isroutine(function):
        raise TypeError(
            f"`once` takes a function that returns its result, or a tool from `@tool`, not {function!r}: "
            "put it on the function that has the effect"
        )
    return guarded(function, checked_name(name, "the name of a `once` function"))


@asynccontextmanager
async def _own_thread(flow: Flow) -> AsyncIterator[Opened]:
    key, start = await flow.options(name="open graph").step(_open, None)
    # With the id in its name, a fork of the workflow cannot advance the original's graph.
    name = f"{flow.id}/{key}"
    async with _closing(flow, lambda: Checkpointer().adelete_thread(name), (StepFailed, Fatal), map_of(name)):
        yield name, start, None


@asynccontextmanager
async def _named_thread(flow: Flow, thread: str) -> AsyncIterator[Opened]:
    if not flow.patched(TAKES_TURNS):
        yield thread, (await flow.options(name="open graph").step(_open, thread))[1], None
        return
    with Turn(flow, thread) as turn:

        async def take() -> int | None:
            return (await _open(thread))[1] if await turn.ask() else None

        async with _closing(flow, turn.leave, flow._execution.fails_on):
            for times in count():
                if (start := await flow.options(name="open graph").step(take)) is not None:
                    yield thread, start, turn
                    return
                await turn.wait(times)


@asynccontextmanager
async def _closing(
    flow: Flow, close: Callable[[], Awaitable[None]], failures: tuple[type[Exception], ...], own_map: str = ""
) -> AsyncIterator[None]:
    """Any other exception leaves the workflow stuck, and its corrected code needs the thread as it is."""
    last = flow.options(name="close graph", despite_cancel=True, returns=None)
    ends: tuple[type[BaseException], ...] = (*failures, asyncio.CancelledError)

    def mark(kept_map: str) -> bool:
        return flow._execution.patched(LEFT_GRAPH.format(step=flow._execution.reached + 1, map=kept_map))

    try:
        yield
    except ends:
        is_final = flow._execution.is_cancelled and not flow._execution.is_child
        await last.step(_keep if not is_final and mark(own_map) and own_map else close)
        raise
    mark("")
    await last.step(close)


async def _keep() -> None:
    """Leaves the checkpoints for a retry."""


async def _open(thread: str | None) -> tuple[str, int]:
    if thread is None:
        return current_step().key, EMPTY
    latest = await Checkpointer().aget_tuple({"configurable": {"thread_id": thread}})
    return current_step().key, number_of(latest and latest.metadata)


def _compiled(graph: StateGraph | CompiledStateGraph) -> CompiledStateGraph:
    if isinstance(graph, StateGraph):
        compiled = graph.compile(checkpointer=Checkpointer())
    elif not isinstance(graph, CompiledStateGraph):
        raise TypeError(
            f"`run` takes a `StateGraph`, compiled or not, unlike {graph!r}: "
            "run an `@entrypoint` with `Checkpointer` alone"
        )
    elif graph.checkpointer is not None or graph.interrupt_before_nodes or graph.interrupt_after_nodes:
        raise ValueError("compile the graph without `checkpointer`, `interrupt_before` and `interrupt_after`")
    else:
        compiled = copy(graph)
        # Compiling tells a strict serializer the types of the state.
        compiled.checkpointer = graph.builder.compile(checkpointer=Checkpointer()).checkpointer
    check_untracked(compiled.channels)
    return compiled


def _limits(tokens: int | None, calls: int, model_timeout: Duration | None, stream: bool) -> Limits:
    for name, number in ("tokens", 1 if tokens is None else tokens), ("calls", calls):
        if type(number) is not int or number < 1:
            raise ValueError(f"`{name}` must be a whole number from 1 on, not {number!r}")
    if tokens is None and calls != 1:
        raise ValueError("`calls` acts only together with `tokens`")
    if model_timeout is None:
        model_timeout = default_timeout(tokens or MAX_TOKENS)
    if not (timeout_ms := milliseconds(model_timeout, "model_timeout")):
        raise ValueError(f"`model_timeout` must be at least a millisecond, not {model_timeout!r}")
    return Limits(tokens, calls, timeout_ms / 1_000, stream)


def _check_options(state: Any, thread: Any, retired: Collection[str], config: Mapping[str, Any]) -> None:
    if state is None or isinstance(state, Command):
        raise TypeError("`run` takes the input of the graph, and resumes it by itself")
    if isinstance(retired, str) or not all(isinstance(it, str) for it in retired):
        raise TypeError(f"`retired` must be a list of the names of nodes and channels, not {retired!r}")
    if thread is not None and not isinstance(thread, str):
        raise TypeError(f"`thread` must be a string, not {thread!r}")
    for name in "thread_id", "checkpoint_id", "checkpoint_ns", "run_id":
        if name in config or name in config.get("configurable", {}):
            raise ValueError(f"`config` cannot have `{name}`: `run` sets it, and `thread=` names a thread")
