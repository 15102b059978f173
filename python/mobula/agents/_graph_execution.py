"""Drives a graph from the code of a workflow, with one step for each superstep."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple, NoReturn

from langchain_core.runnables.config import merge_configs
from langgraph.errors import GraphRecursionError, InvalidUpdateError, NodeTimeoutError
from langgraph.graph.state import CompiledStateGraph
from langgraph.managed.base import is_managed_value
from langgraph.pregel._loop import PregelLoop
from langgraph.types import Command

from .._durable.attempts import current_step
from .._durable.errors import Fatal, StepFailed, described
from .._durable.flow import Flow
from .._durable.providers import Failure
from . import _graph_parts as parts
from ._checkpoint_attempt import CALLER, AttemptCheckpointer
from ._graph_changes import Changes, changed_in
from ._graph_counters import tracked
from ._graph_gate import Gate, Halted
from ._graph_meter import Limits, Meter, is_metered
from ._graph_once import Guard, Unprotected, current_guard
from ._graph_parts import Part
from ._graph_records import Doubt, Records
from ._graph_turns import Turn
from ._graph_values import GraphValues, Typed
from ._snapshots import Snapshot
from ._values import stop_at_unreadable

# LangGraph numbers the checkpoints of a thread, and an empty thread has this number.
EMPTY = -2
# The input and the edges from START each have a checkpoint before the first node runs.
PRELUDE = 2
SUPERSTEPS_DEFAULT = 10_000
# The patch and the name of the step that looks for a call in doubt after a failure or a cancellation.
# Both are stored, and a retry looks for them; see `CHECK_OF_GRAPH` in `history/resumption.rs`.
CHECKS_ONCE, CHECK_STEP = "mobula.langgraph-once", "check graph"

CONTEXT_CHANGED = (
    "a node has changed the `context` of its graph, which a replay or a crash undoes: "
    "keep what changes in the state"
)
STATE = "a value in the state of its graph"


class Stop(NamedTuple):
    """The stored result of a superstep. Values are as `GraphValues.encode` returns them."""

    checkpoint: int
    interrupts: dict[str, Typed]
    #: Empty until the graph has ended.
    output: list[Typed]
    #: The parts of the graph that this superstep was the first to use or to make due.
    used: tuple[Part, ...] = ()
    #: The superstep has not come to its end, and needs the same answers again.
    is_postponed: bool = False
    doubt: Doubt | None = None
    has_changed_context: bool = False
    #: About the values that could not be stored whole.
    warnings: tuple[str, ...] = ()


@dataclass
class GraphRun:
    flow: Flow
    graph: CompiledStateGraph
    thread: str
    #: The number of the latest checkpoint before this run.
    start: int
    turn: Turn | None
    config: dict[str, Any]
    context: Any
    limits: Limits
    retired: Collection[str]
    #: What the recorded supersteps have used.
    used: set[Part] = field(default_factory=set)
    #: What a step has just found to be gone. This is not recorded, so that other code gets to look again.
    gone: list[Part] = field(default_factory=list)
    #: Why a step has just failed to read a value, which is not recorded either.
    unreadable: str | None = None
    #: What the attempts have found about values, until a superstep has recorded it.
    warnings: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.offered, self.serde = parts.offered_by(self.graph), self.graph.checkpointer.serde
        #: The latest checkpoint, and the checkpoint at which LangGraph alone would last have been invoked.
        self.checkpoint = self.invocation = self.start
        self.values = GraphValues(self.serde, self.warnings, partial(stop_at_unreadable, self.flow, STATE))

    async def drive(self, steps: Flow, state: Any, answer: Callable[[Any], Awaitable[Any]]) -> Any:
        stop, decode = Stop(self.start, {}, []), self.values.decode
        while not stop.output:
            if not stop.is_postponed:
                answers = {id: await answer(decode(value)) for id, value in stop.interrupts.items()}
                self.invocation = self.checkpoint if answers else self.invocation
            stop = await self._superstep(steps, state if self.checkpoint == self.start else None, answers)
            self.used.update(stop.used)
            if stop.has_changed_context:
                self.flow._warn(CONTEXT_CHANGED)
            self.warnings.difference_update(stop.warnings)
            for warning in stop.warnings:
                self.flow._warn(warning)
            if self.unreadable:
                stop_at_unreadable(self.flow, STATE, self.unreadable)
            if gone := self.gone or parts.missing(stop.used, self.offered, self.retired):
                self.flow._get_stuck(*parts.complaint(gone))
            if stop.doubt:
                await self._records(self.checkpoint, self.values).settle(self.flow, stop.doubt)
            self.checkpoint = stop.checkpoint
        return decode(stop.output[0])

    async def _find_doubt(self) -> Doubt | None:
        """Looks for a `once` call without an outcome in a superstep that has failed or was cancelled."""
        if not self.flow.patched(CHECKS_ONCE):
            return None
        check = self.flow.options(name=CHECK_STEP, despite_cancel=True)
        return await check.step(self._records(self.checkpoint, self.values).load)

    async def _superstep(self, steps: Flow, state: Any, answers: dict[str, Any]) -> Stop:
        try:
            return await steps.step(self._attempt, self.checkpoint, state, answers)
        except StepFailed:
            if doubt := await self._find_doubt():
                return _postponed(self.checkpoint, doubt)
            raise
        except asyncio.CancelledError:
            if doubt := await self._find_doubt():
                call = f"{doubt.name!r} with the key {doubt.sent_key}" if doubt.sent_key else repr(doubt.name)
                self.flow._warn(f"the graph was cancelled during a call of {call}, which may have its effect")
            raise

    async def _attempt(self, checkpoint: int, state: Any, answers: dict[str, Any]) -> Stop:
        gate = Gate(current_step())
        values = GraphValues(self.serde, self.warnings, partial(self._halt_at_unreadable, gate))
        meter, records = Meter(gate, self.limits), self._records(checkpoint, values)
        guard = Guard(AttemptCheckpointer(meter, self.serde, values, self.retired, self.flow.id), records)
        is_metered.set(True)
        current_guard.set(guard)
        try:
            if doubt := await records.load():
                return _postponed(checkpoint, doubt)
            # A superstep that was in doubt goes on in a further step, where a repeated call needs its key.
            gate.step.key = records.sent_key() or gate.step.key
            if gate.step.attempt > 1:
                await guard.saver.repeat_texts(self.thread)
            context = Snapshot(self.context)
            stop = await self._advance(guard, checkpoint, state, answers)
            return stop._replace(
                has_changed_context=context.has_changed(), warnings=tuple(sorted(self.warnings))
            )
        except Halted:
            return _postponed(checkpoint, None)
        except Exception as error:
            _handle_failure(error, meter)
            raise
        finally:
            gate.close()
            meter.charge()

    def _halt_at_unreadable(self, gate: Gate, problem: str) -> NoReturn:
        self.unreadable = problem
        gate.halt()

    async def _advance(self, guard: Guard, checkpoint: int, state: Any, answers: dict[str, Any]) -> Stop:
        graph, saver = copy(self.graph), guard.saver
        graph.checkpointer = saver
        saver.on_loop = partial(Changes, self.invocation, saver.values, self.warnings)
        graph.channels = {name: tracked(it, self.invocation) for name, it in graph.channels.items()}
        place = merge_configs(self.config, {"configurable": {"thread_id": self.thread}})
        saved, goal = (
            await saver.aget_tuple({"configurable": {"thread_id": self.thread}}),
            self._goal(checkpoint),
        )
        number = number_of(saved and saved.metadata)
        # A run that has failed and is retried has given up its turn meanwhile.
        is_own = number == self.start or not saved or saved.metadata.get(CALLER, self.flow.id) == self.flow.id
        if not (checkpoint <= number <= goal and is_own and (self.turn is None or await self.turn.ask())):
            raise Fatal(f"the thread {self.thread!r} was deleted, or belongs to another run")
        is_whole = saved is None or saver.compare(saved, graph, is_resumed=number > self.start)
        # An earlier attempt may have finished the superstep, and the next superstep needs a step of its own.
        if is_whole and number < goal:
            self._check_limit(goal)
            graph.channels = {
                name: _counting(it, number - self.invocation) for name, it in graph.channels.items()
            }
            input = state if number == self.start else await _resumption(graph, place, answers)
            config = merge_configs(place, {"callbacks": [guard, saver.meter]})
            await _run_to_end(guard, self._stream(graph, input, config))
        self.gone = saver.gone
        if self.gone or not guard.gate.is_open:
            return _postponed(checkpoint, guard.doubt or await guard.records.load())
        return self._stop_at(await graph.aget_state(place), saver)

    async def _stream(self, graph: Any, input: Any, config: Any) -> None:
        # The mode "messages" makes models stream.
        mode = "messages" if self.limits.stream else "updates"
        options = {"stream_mode": mode, "interrupt_after": "*", "durability": "sync"}
        async for _ in graph.astream(input, config, context=self.context, **options):
            pass

    def _stop_at(self, found: Any, saver: AttemptCheckpointer) -> Stop:
        encode, used = saver.values.encode, saver.used & self.offered
        if found.interrupts:
            used |= parts.entrances((it for latest in saver.latest.values() for it in latest), self.offered)
        output = []
        if not found.tasks:
            changed = changed_in(found.metadata, self.invocation, saver.values)
            output = [encode(_output_of(self.graph, found.values, changed), "the output of the graph")]
        interrupts = {it.id: encode(it.value, "the value of an interrupt") for it in found.interrupts}
        return Stop(number_of(found.metadata), interrupts, output, tuple(sorted(used - self.used)))

    def _check_limit(self, goal: int) -> None:
        """LangGraph starts counting again when it resumes, which alone it does only after an interrupt."""
        limit = {**(self.graph.config or {}), **self.config}.get("recursion_limit", SUPERSTEPS_DEFAULT)
        if goal - self.invocation - PRELUDE > limit:
            raise GraphRecursionError(f"the graph has reached its `recursion_limit` of {limit} supersteps")

    def _goal(self, checkpoint: int) -> int:
        return max(checkpoint, self.start + PRELUDE) + 1

    def _records(self, checkpoint: int, values: GraphValues) -> Records:
        return Records(self.thread, self._goal(checkpoint), values)


class _Stored:
    """Stands for the storing of a checkpoint, as a future of either kind that is done."""

    def result(self) -> None:
        pass

    def __await__(self) -> Iterator[None]:
        return iter(())


# With `durability="sync"`, LangGraph waits for this attribute after each superstep. It never sets it in a
# subgraph that was compiled with `checkpointer=False`, which would fail.
if not hasattr(PregelLoop, "_put_checkpoint_fut"):
    PregelLoop._put_checkpoint_fut = _Stored()


def number_of(metadata: Mapping[str, Any] | None) -> int:
    return int(metadata["step"]) if metadata else EMPTY


def _postponed(checkpoint: int, doubt: Doubt | None) -> Stop:
    return Stop(checkpoint, {}, [], is_postponed=True, doubt=doubt)


def _counting(channel: Any, passed: int) -> Any:
    """Makes values such as `RemainingSteps` count the checkpoints that earlier steps have passed."""
    if not is_managed_value(channel):
        return channel

    def get(scratchpad: Any) -> Any:
        return channel.get(replace(scratchpad, stop=scratchpad.stop - passed))

    return type(channel.__name__, (channel,), {"get": staticmethod(get)})


async def _resumption(graph: Any, place: Any, answers: dict[str, Any]) -> Command | None:
    """An answer that an earlier attempt has used would be taken for the node's next interrupt."""
    interrupts = (await graph.aget_state(place)).interrupts if answers else ()
    open = {it.id: answers[it.id] for it in interrupts if it.id in answers}
    return Command(resume=open) if open else None


async def _run_to_end(guard: Guard, graph: Any) -> None:
    """Runs the graph, and the `once` calls that outlast it. Raises why the attempt has failed, if it has."""
    gate = guard.gate
    try:
        await gate.run(graph)
    except Exception as error:
        # A node that has timed out in a `once` call will find its result.
        if gate.is_open or not isinstance(error, NodeTimeoutError):
            gate.stop(error)
    await guard.finish()
    if gate.error:
        raise gate.error


def _handle_failure(error: Exception, meter: Meter) -> None:
    """Passes on how long providers want us to wait. Raises `Fatal` if another attempt would fail as well."""
    failure, of_models = Failure.of(error), meter.failures()
    if waits := [it.retry_after_s for it in (failure, *of_models) if it.retry_after_s is not None]:
        current_step().retry_after(max(waits))
    # The 404 of a service that a node asks may pass.
    is_refused = failure.is_final and (hasattr(error, "status_code") or failure in of_models)
    if is_refused or isinstance(error, (GraphRecursionError, InvalidUpdateError, Unprotected)):
        raise Fatal(described(error)) from error


def _output_of(graph: CompiledStateGraph, values: Any, changed: dict[str, Any]) -> Any:
    if isinstance(graph.stream_channels, str):
        return changed.get(graph.stream_channels, values)
    values = {**values, **changed}
    if isinstance(graph.output_channels, str):
        return values.get(graph.output_channels)
    return {name: values[name] for name in graph.output_channels if name in values}
