"""Keeps the untracked counters of a graph, such as those of LangChain's limits on calls, between its steps.

LangGraph holds an untracked value in memory for one invocation, which ends at an interrupt or with the graph.
This is a stored format: a counter's channel has the checkpoint at which its invocation began, and the value.
"""

from __future__ import annotations

from typing import Any, get_args, get_origin

from langgraph._internal._typing import MISSING
from langgraph.channels import LastValue, UntrackedValue


def check_untracked(channels: dict[str, Any]) -> None:
    """Anything but numbers may be untracked because it is a connection, or a secret that no disk may have."""
    for name, channel in channels.items():
        if isinstance(channel, UntrackedValue) and not _is_counter(channel.typ):
            raise ValueError(
                f"the channel {name!r} is untracked and holds more than numbers, so it would be lost between "
                "two steps: make it an ordinary channel, or pass its value in the `context`"
            )


def tracked(channel: Any, invocation: int) -> Any:
    """Returns the channel that stands for this channel in a step."""
    if not isinstance(channel, UntrackedValue):
        return channel
    counter = _Counter(channel.typ, channel.key)
    counter.is_guarded, counter.invocation = channel.guard, invocation
    return counter


class _Counter(LastValue):  # type: ignore[misc]
    is_guarded: bool
    invocation: int

    def copy(self) -> _Counter:
        return self._holding(self.value)

    def checkpoint(self) -> Any:
        return MISSING if self.value is MISSING else [self.invocation, self.value]

    def from_checkpoint(self, checkpoint: Any) -> _Counter:
        is_own = isinstance(checkpoint, list) and checkpoint[0] == self.invocation
        return self._holding(checkpoint[1] if is_own else MISSING)

    def update(self, values: Any) -> bool:
        return bool(super().update(values if self.is_guarded else values[-1:]))

    def _holding(self, value: Any) -> _Counter:
        counter = _Counter(self.typ, self.key)
        counter.is_guarded, counter.invocation, counter.value = self.is_guarded, self.invocation, value
        return counter


def _is_counter(kind: Any) -> bool:
    return kind in (bool, int, float) or (get_origin(kind) is dict and _is_counter(get_args(kind)[-1]))
