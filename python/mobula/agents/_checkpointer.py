"""LangGraph's checkpoints in the journal.

This is a stored format. A thread is the map `langgraph/1/` and the SHA-256 of its id. The parts of a key are
percent-encoded, a value is a MessagePack list, and `typed` is the pair that LangGraph's serializer returns.
Since version 2, a graph in a workflow also writes pairs of the type in `_graph_values.py`.

    c/NAMESPACE/CHECKPOINT                namespace, id, parent, typed checkpoint, typed metadata
    v/NAMESPACE/CHANNEL/VERSION           the typed value of a channel, which checkpoints share
    w/NAMESPACE/CHECKPOINT/TASK/NUMBER    task, path, and a list of index, channel and typed value
    i/SHA-256                             a typed value that a node has changed in place; checkpoints share it
    t/STEP/TASK                           the text that a finished task has streamed in a step of a workflow
    o/SUPERSTEP/CALL/COUNT                a call of a `once` function, as `_graph_once.py` describes
    q/PLACE                               a run that has or awaits its turn, as `_graph_turns.py` describes

`NUMBER` is the count of a task's ordinary writes, or the negative index of a special one.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Any
from urllib.parse import quote

from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    CheckpointTuple,
    get_checkpoint_id,
    get_checkpoint_metadata,
)

from .._durable.maps import LAST
from .._durable.values import packed, unpacked
from . import _checkpoint_store as store
from ._checkpoint_store import Plan
from ._graph_values import GraphValues

Config = Mapping[str, Any]
Writes = Sequence[tuple[str, Any]]
# In the class, `list` is a method.
Records = list[Any]


class Checkpointer(BaseCheckpointSaver):  # type: ignore[misc]
    """Keeps the checkpoints of graphs in the journal, where every program of the cluster finds them.

    Each method returns once its change is on disk, and raises `mobula.EntityError` if no node has a journal.
    A thread stays until `delete_thread`. `serde` replaces LangGraph's default serializer.

        mobula.init(journal="chats.db")
        graph = builder.compile(checkpointer=Checkpointer())
        graph.invoke(state, {"configurable": {"thread_id": "anna"}})
    """

    def get_tuple(self, config: Config) -> CheckpointTuple | None:
        """Returns the checkpoint that `config` names, or else the latest of its thread."""
        return store.wait(self._get(config), "get_tuple")

    def list(
        self,
        config: Config | None,
        *,
        filter: Config | None = None,
        before: Config | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """Yields the checkpoints of a thread, the latest first. Raises `ValueError` without a thread."""
        for record in store.wait(self._find(config, filter, before, limit), "list"):
            yield store.wait(self._load(_thread_of(config), record), "list")

    def put(self, config: Config, checkpoint: Config, metadata: Config, new_versions: Config) -> Config:
        """Stores a checkpoint, which appears whole or not at all."""
        return store.wait(self._put(config, checkpoint, metadata, new_versions), "put")

    def put_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        """Stores what a task has written, which appears whole or not at all."""
        store.wait(self._put_writes(config, writes, task_id, task_path, {}), "put_writes")

    def delete_thread(self, thread_id: str) -> None:
        """Erases a thread with all its checkpoints."""
        store.wait(store.clear(map_of(thread_id)), "delete_thread")

    async def aget_tuple(self, config: Config) -> CheckpointTuple | None:
        """Like `get_tuple`, for coroutines."""
        return await store.perform(self._get(config))

    async def alist(
        self,
        config: Config | None,
        *,
        filter: Config | None = None,
        before: Config | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        """Like `list`, for coroutines."""
        for record in await store.perform(self._find(config, filter, before, limit)):
            yield await store.perform(self._load(_thread_of(config), record))

    async def aput(
        self, config: Config, checkpoint: Config, metadata: Config, new_versions: Config
    ) -> Config:
        """Like `put`, for coroutines."""
        return await store.perform(self._put(config, checkpoint, metadata, new_versions))

    async def aput_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        """Like `put_writes`, for coroutines."""
        await store.perform(self._put_writes(config, writes, task_id, task_path, {}))

    async def adelete_thread(self, thread_id: str) -> None:
        """Like `delete_thread`, for coroutines."""
        await store.perform(store.clear(map_of(thread_id)))

    def get_next_version(self, current: str | int | None, channel: None = None) -> str:
        """Returns a higher version. Its random end keeps the branches of a thread apart."""
        return f"{int(str(current or 0).partition('.')[0]) + 1:016}.{secrets.token_hex(8)}"

    def _get(self, config: Config) -> Plan[CheckpointTuple | None]:
        exact = _config(_thread_of(config), namespace_of(config), get_checkpoint_id(config))
        for record in (yield from self._find(exact, None, None, 1)):
            return (yield from self._load(_thread_of(config), record))
        return None

    def _find(
        self, config: Config | None, filter: Config | None, before: Config | None, limit: int | None
    ) -> Plan[Records]:
        map = map_of(_thread_of(config))
        assert config is not None
        namespace, wanted = config["configurable"].get("checkpoint_ns"), get_checkpoint_id(config)
        bound, limit = before and get_checkpoint_id(before), limit and max(limit, 0)
        if namespace is None:
            found = yield from store.under(map, "c/")
        elif wanted:
            found = yield from store.read(map, [key_of("c", namespace, wanted)])
        else:
            start = key_of("c", namespace, "")
            end = key_of("c", namespace, bound) if bound else start + LAST
            found = yield from store.last(map, start, end, None if filter else limit)
        records = []
        for record in sorted((unpacked(it) for it in found.values()), key=lambda it: it[1], reverse=True):
            if (wanted and record[1] != wanted) or (bound and record[1] >= bound):
                continue
            metadata = self._decoded(record[4]) if filter else {}
            if all(metadata.get(name) == value for name, value in (filter or {}).items()):
                records.append(record)
        return records[:limit]

    def _load(self, thread: str, record: Records) -> Plan[CheckpointTuple]:
        map, (namespace, id, parent, checkpoint, metadata) = map_of(thread), record
        checkpoint = self._decoded(checkpoint)
        channels = {key_of("v", namespace, *it): it[0] for it in checkpoint["channel_versions"].items()}
        found = yield from store.read(map, [*channels])
        values = {channels[key]: self._decoded(unpacked(value)) for key, value in found.items()}
        writes: dict[tuple[str, int], tuple[str, str, int, str, Any]] = {}
        for entry in (yield from store.under(map, key_of("w", namespace, id, ""))).values():
            task, path, written = unpacked(entry)
            for index, channel, value in written:
                writes.setdefault((task, index), (path, task, index, channel, value))
        return CheckpointTuple(
            _config(thread, namespace, id),
            {**checkpoint, "channel_values": values},
            self._decoded(metadata),
            _config(thread, namespace, parent) if parent else None,
            [(task, channel, self._decoded(it)) for _, task, _, channel, it in sorted(writes.values())],
        )

    def _put(self, config: Config, checkpoint: Config, metadata: Config, versions: Config) -> Plan[Config]:
        thread, namespace, id = _thread_of(config), namespace_of(config), checkpoint["id"]
        rest, encode = dict(checkpoint), self.serde.dumps_typed
        values = rest.pop("channel_values")
        entries = {
            key_of("v", namespace, channel, version): packed(self._encoded(channel, values[channel]))
            for channel, version in versions.items()
            if channel in values
        }
        described = encode(get_checkpoint_metadata(config, metadata))
        record = [namespace, id, get_checkpoint_id(config), encode(rest), described]
        yield from store.write(map_of(thread), {**entries, key_of("c", namespace, id): packed(record)}, {})
        return _config(thread, namespace, id)

    def _put_writes(
        self, config: Config, writes: Writes, task: str, path: str, further: Mapping[str, bytes]
    ) -> Plan[None]:
        prefix = key_of("w", namespace_of(config), get_checkpoint_id(config), task, "")
        put, ordinary = dict(further), []
        for index, (channel, value) in enumerate(writes):
            write = [WRITES_IDX_MAP.get(channel, index), channel, self._encoded(channel, value)]
            if channel in WRITES_IDX_MAP:
                put[f"{prefix}{write[0]}"] = packed([task, path, [write]])
            else:
                ordinary.append(write)
        # One entry holds them all, so that any number of writes fits into one commit.
        add = {f"{prefix}{len(ordinary):08}": packed([task, path, ordinary])} if ordinary else {}
        return store.write(map_of(_thread_of(config)), put, add)

    def _encoded(self, channel: str, value: Any) -> Any:
        return self.serde.dumps_typed(value)

    def _decoded(self, typed: Sequence[Any]) -> Any:
        return GraphValues(self.serde).decode(typed)


def map_of(thread: object) -> str:
    return f"langgraph/1/{sha256(str(thread).encode()).hexdigest()}"


def key_of(*parts: object) -> str:
    return "/".join(quote(str(part), safe="") for part in parts)


def namespace_of(config: Config) -> str:
    return config["configurable"].get("checkpoint_ns") or ""


def _thread_of(config: Config | None) -> Any:
    if (thread := (config or {}).get("configurable", {}).get("thread_id")) is None:
        raise ValueError("checkpoints are found by their thread: pass {'configurable': {'thread_id': ...}}")
    return thread


def _config(thread: str, namespace: str, id: str | None) -> Config:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": id}}
