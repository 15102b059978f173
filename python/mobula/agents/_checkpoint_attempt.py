"""The checkpointer of a graph during one attempt of a step."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from hashlib import sha256
from types import SimpleNamespace
from typing import Any

from langgraph._internal._constants import CONFIG_KEY_RESUME_MAP, CONFIG_KEY_RESUMING, CONFIG_KEY_TASK_ID
from langgraph.checkpoint.base import WRITES_IDX_MAP, CheckpointTuple

from .._durable.values import packed, unpacked
from . import _checkpoint_store as store
from . import _graph_parts as parts
from ._checkpointer import Checkpointer, Config, Writes, key_of, map_of, namespace_of
from ._graph_changes import CHANGED
from ._graph_meter import Meter
from ._graph_parts import Part
from ._graph_values import GraphValues

# LangGraph's channels for the exception of a task, and for the mark that it goes to an error handler.
ERROR, HANDLED = "__error__", "__error_source_node__"
# This is a stored format: the key in a checkpoint's metadata for the task or workflow that runs its graph.
CALLER = "__called_by__"
SHARED_MEMORY = (
    "several tasks of one superstep call the subgraph with `checkpointer=True` at {!r}, so a crash can add a "
    "call to its memory twice: give each a subgraph of its own"
)


class AttemptCheckpointer(Checkpointer):
    """Stores nothing past a closed gate, and notes which parts of the graph the checkpoints have.

    It also stores the text of each finished task with its writes. Readers discard all that a failed attempt
    has streamed, but its finished tasks do not run again.
    """

    def __init__(
        self, meter: Meter, serde: Any, values: GraphValues, retired: Collection[str], workflow: str
    ) -> None:
        super().__init__(serde=serde)
        self.workflow = workflow
        self.meter, self.gate, self.values, self.retired = meter, meter.gate, values, retired
        #: The step's own key. The nodes may get that of an earlier step instead.
        self.step_key = self.gate.step.key
        #: The parts in all checkpoints that were read or written, and in the latest of each namespace.
        self.used: set[Part] = set()
        self.latest: dict[str, set[Part]] = {}
        #: The parts that a checkpoint has and its graph lacks.
        self.gone: list[Part] = []
        #: The entries with values that were changed in place. Many checkpoints can name the same entry.
        self.changed_keys: set[str] = set()
        #: The first task that has called a subgraph, by its namespace and the superstep around it.
        self.callers: dict[tuple[str, str], str] = {}
        #: Is told the id of each task whose outcome is about to be stored.
        self.on_outcome: Callable[[str], None] = lambda task: None
        #: Is shown each loop of LangGraph before it begins, and whether that goes on from its checkpoint.
        self.on_loop: Callable[[Any, bool], object] = lambda loop, is_resumed: None

    async def repeat_texts(self, thread: str) -> None:
        """Streams the text of the tasks that earlier attempts have finished."""
        found = await store.perform(store.under(map_of(thread), key_of("t", self.step_key, "")))
        for texts in found.values():
            for text in unpacked(texts):
                self.gate.step.write(text)

    def compare(self, saved: CheckpointTuple, graph: Any, is_resumed: bool) -> bool:
        """Whether the graph has all that a checkpoint needs. New input discards the tasks of a checkpoint."""
        namespace = namespace_of(saved.config)
        path = parts.path_of(namespace)
        used = parts.in_checkpoint(saved.checkpoint, path)
        used |= set(parts.in_writes((it[1:] for it in saved.pending_writes), path))
        used = used if is_resumed else parts.only(parts.CHANNEL, used)
        self._note(namespace, used)
        gone = parts.missing(used, parts.offered_by(graph, path), self.retired)
        self.gone.extend(gone)
        return not gone

    def get_tuple(self, config: Config) -> CheckpointTuple | None:
        # An `async` node may call the blocking methods of a subgraph, as it can outside a workflow.
        return self._for_loop(sys._getframe(1).f_locals.get("self"), store.block(self._get(config)))

    async def aget_tuple(self, config: Config) -> CheckpointTuple | None:
        return self._for_loop(sys._getframe(1).f_locals.get("self"), await super().aget_tuple(config))

    def _for_loop(self, caller: Any, saved: CheckpointTuple | None) -> CheckpointTuple | None:
        """Checks a checkpoint from which LangGraph is about to go on, and removes what has been retired.

        Only the loop that asks for it knows the graph, which may be one that a tool has just built.
        """
        if not hasattr(caller, "specs"):
            return saved
        is_resumed = not (saved and caller.is_nested) or _is_of_call(saved, caller.config["configurable"])
        self.on_loop(caller, is_resumed)
        if caller.is_nested:
            self._note_caller(caller)
        if saved is None:
            return None
        if not is_resumed:
            # The outer graph is resumed in every step, and LangGraph takes that to hold for its subgraphs.
            caller.config["configurable"].pop(CONFIG_KEY_RESUMING, None)
        graph = SimpleNamespace(nodes=caller.nodes, channels=caller.specs)
        if caller.is_nested and not self.compare(saved, graph, is_resumed):
            self.gate.halt()
        for table in saved.checkpoint["channel_versions"], saved.checkpoint["channel_values"]:
            for name in table.keys() - graph.channels.keys():
                del table[name]
        return saved

    def _get(self, config: Config) -> store.Plan[CheckpointTuple | None]:
        saved = yield from super()._get(config)
        if saved is not None and CHANGED in saved.metadata:
            invocation, keys = saved.metadata[CHANGED]
            found = yield from store.read(_map_in(config), [*keys.values()])
            self.changed_keys.update(found)
            saved.metadata[CHANGED] = [invocation, {name: unpacked(found[key]) for name, key in keys.items()}]
        return saved

    def _put(
        self, config: Config, checkpoint: Config, metadata: Config, versions: Config
    ) -> store.Plan[Config]:
        if not self.gate.is_open:
            return config
        namespace = namespace_of(config)
        self._note(namespace, parts.in_checkpoint(checkpoint, parts.path_of(namespace)))
        metadata = {**metadata, CALLER: config["configurable"].get(CONFIG_KEY_TASK_ID, self.workflow)}
        if CHANGED in metadata:
            invocation, changed = metadata[CHANGED]
            stored = {name: packed(it) for name, it in changed.items()}
            keys = {name: key_of("i", sha256(it).hexdigest()) for name, it in stored.items()}
            new = {key: stored[name] for name, key in keys.items() if key not in self.changed_keys}
            if new:
                yield from store.write(_map_in(config), new, {})
            self.changed_keys.update(new)
            metadata[CHANGED] = [invocation, keys]
        return (yield from super()._put(config, checkpoint, metadata, versions))

    def _put_writes(
        self, config: Config, writes: Writes, task: str, path: str, further: Mapping[str, bytes]
    ) -> store.Plan[None]:
        self.on_outcome(task)
        # The record of a cancellation could arrive after the thread is deleted, and would bring it back.
        if not self.gate.is_open or any(isinstance(value, asyncio.CancelledError) for _, value in writes):
            return
        channels = {channel for channel, _ in writes}
        if ERROR in channels and HANDLED not in channels:
            # With its other writes, the next attempt would take a node whose edge has failed for finished,
            # or give the answer to one interrupt to the following one as well.
            writes = [it for it in writes if it[0] == ERROR]
        self.used.update(parts.in_writes(writes, parts.path_of(namespace_of(config))))
        has_finished = any(channel not in WRITES_IDX_MAP for channel, _ in writes)
        texts = self.meter.take_texts(task) if has_finished else []
        further = {key_of("t", self.step_key, task): packed(texts)} if texts else {}
        yield from super()._put_writes(config, writes, task, path, further)

    def _encoded(self, channel: str, value: Any) -> Any:
        if channel == ERROR:
            # LangGraph keeps only the text of the exception, which is no part of the state.
            return super()._encoded(channel, value)
        return self.values.encode(value, f"the channel {channel!r} of the graph")

    def _decoded(self, typed: Sequence[Any]) -> Any:
        return self.values.decode(typed)

    def _note_caller(self, loop: Any) -> None:
        call, namespace = loop.config["configurable"], namespace_of(loop.checkpoint_config)
        superstep, task = repr(call.get("checkpoint_map")), call[CONFIG_KEY_TASK_ID]
        if self.callers.setdefault((namespace, superstep), task) != task:
            self.values.warnings.add(SHARED_MEMORY.format(namespace))

    def _note(self, namespace: str, used: set[Part]) -> None:
        self.latest[namespace] = used
        self.used.update(used)


def _map_in(config: Config) -> str:
    return map_of(config["configurable"]["thread_id"])


def _is_of_call(saved: CheckpointTuple, call: Config) -> bool:
    """Whether a subgraph has begun this call. With `checkpointer=True`, it also finds its earlier calls."""
    task, answers = call[CONFIG_KEY_TASK_ID], call.get(CONFIG_KEY_RESUME_MAP, {})
    asked = (
        it.id for _, channel, value in saved.pending_writes if channel == "__interrupt__" for it in value
    )
    if task in namespace_of(saved.config) or any(it in answers for it in asked):
        return True
    # Checkpoints of release 0.5.0 do not name the task.
    return bool(
        saved.metadata.get(CALLER, task) == task and saved.metadata["parents"] == call["checkpoint_map"]
    )
