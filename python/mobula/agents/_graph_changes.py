"""Keeps what nodes change in the values of the state in place, which no checkpoint has.

LangGraph holds such a change in memory for one invocation, which ends at an interrupt or with the graph.
This is a stored format: `CHANGED` is a key in the metadata of a checkpoint, or a write of the only task of a
superstep. It has the checkpoint at which the invocation began, and the changed values by their channels.
Stored metadata has the key of an entry of the thread in place of each value.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from langgraph.channels import Topic, UntrackedValue

from .._durable.classes import SCALARS
from ._graph_values import GraphValues

CHANGED = "__changed_in_place__"
NOT_KEPT = (
    "a node or a reducer has changed the channel {!r} of its graph in place, beside other nodes or to a "
    "value that cannot be stored, so the change may be lost: return the new value"
)
MAY_BE_SHARED = (
    "a node has changed the channel {!r} of its graph in place, and {!r} does not follow that if the two "
    "share an object: return the new values"
)


def changed_in(holder: Mapping[str, Any], invocation: int, values: GraphValues) -> dict[str, Any]:
    """Returns the values that the metadata or the writes have, unless they are of an earlier invocation."""
    made_in, stored = holder.get(CHANGED, (None, {}))
    return {name: values.decode(it) for name, it in stored.items()} if made_in == invocation else {}


class Changes:
    """Joins a loop of LangGraph. A checkpointer is called too late, when reducers may have changed values."""

    def __init__(
        self, invocation: int, values: GraphValues, warnings: set[str], loop: Any, is_resumed: bool
    ) -> None:
        self.loop, self.invocation, self.values, self.warnings = loop, invocation, values, warnings
        #: The version at which each channel was changed, and what the channels held before the superstep.
        self.changed: dict[str, Any] = {}
        self.before: dict[str, Any] = {}
        self.is_resumed = is_resumed
        loop._first, loop.tick, loop.after_tick = self.first, self.tick, self.after_tick
        loop.put_writes, loop._put_checkpoint = self.put_writes, self.put_checkpoint

    def first(self, **options: Any) -> Any:
        """Makes the stored changes again."""
        loop, writes = self.loop, self.loop.checkpoint_pending_writes
        holder = {**loop.checkpoint_metadata, **{channel: value for _, channel, value in writes}}
        writes[:] = [it for it in writes if it[1] != CHANGED]
        for name, value in changed_in(holder, self.invocation, self.values).items():
            if self.is_resumed and name in loop.channels:
                setattr(loop.channels[name], _slot_of(loop.channels[name]), value)
                self.changed[name] = loop.checkpoint["channel_versions"].get(name)
        return type(loop)._first(loop, **options)

    def tick(self) -> Any:
        self.before = self._contents()
        return type(self.loop).tick(self.loop)

    def put_writes(self, task: str, writes: Any, **options: Any) -> None:
        channels = {channel for channel, _ in writes}
        if "__error__" in channels:
            self._find()
        elif self.before and len(self.loop.tasks) == 1 and "__interrupt__" not in channels and self._find():
            writes = [*writes, (CHANGED, self._stored())]
        type(self.loop).put_writes(self.loop, task, writes, **options)

    def after_tick(self) -> None:
        if len(self.loop.tasks) > 1:
            self._find()
        # Such a channel is otherwise rebuilt from its writes.
        self.loop._delta_channels_forced_snapshot.update(self.changed.keys() & self.loop._delta_channel_names)
        type(self.loop).after_tick(self.loop)

    def put_checkpoint(self, metadata: dict[str, Any]) -> None:
        versions = self.loop.checkpoint["channel_versions"]
        self.changed = {name: it for name, it in self.changed.items() if it == versions.get(name)}
        if self.changed:
            metadata[CHANGED] = self._stored()
        type(self.loop)._put_checkpoint(self.loop, metadata)

    def _find(self) -> bool:
        """Notes the channels that have changed in this superstep, and returns whether there are any."""
        found = {name: it for name, it in self._contents().items() if it != self.before.get(name)}
        for name, content in found.items():
            self.changed[name] = self.loop.checkpoint["channel_versions"].get(name)
            if content is None or len(self.loop.tasks) > 1:
                self.warnings.add(NOT_KEPT.format(name))
            if content is None:
                del self.changed[name]
            self.warnings.update(MAY_BE_SHARED.format(name, it) for it in self._overlapping(name))
        return bool(found)

    def _overlapping(self, name: str) -> Iterator[str]:
        """A checkpoint makes two objects of an object that two channels share, and then only their bytes
        tell.
        """
        stored = {other: it[1] for other, it in self.before.items() if it and len(it[1]) > 1}
        for other in stored.keys() - {name} if name in stored else ():
            is_scalar = type(getattr(self.loop.channels[other], "value", ())) in SCALARS
            if not is_scalar and (stored[name] in stored[other] or stored[other] in stored[name]):
                yield other

    def _contents(self) -> dict[str, Any]:
        """The bytes of each channel of the state, or None if it has none."""
        contents = dict.fromkeys(name for name in self.loop.channels if not name.startswith("__"))
        for name in contents:
            if not isinstance(channel := self.loop.channels[name], UntrackedValue):
                with suppress(Exception):
                    contents[name] = self.loop.checkpointer.serde.dumps_typed(
                        getattr(channel, _slot_of(channel))
                    )
        return contents

    def _stored(self) -> list[Any]:
        stored = {}
        for name in self.changed:
            value = getattr(channel := self.loop.channels[name], _slot_of(channel))
            stored[name] = list(self.values.encode(value, f"the channel {name!r} of the graph"))
        return [self.invocation, stored]


def _slot_of(channel: Any) -> str:
    return "values" if isinstance(channel, Topic) else "value"
