"""Makes the runs on one named thread take turns, in the order in which they ask.

This is a stored format. The entry `q/PLACE` of a thread is the kind and the id of a workflow, and the number
of its step that asked. A run that leaves empties its entry. No place is given twice, so whoever adds one is
behind all others, and the first entry that is not empty has the turn.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakKeyDictionary

from .._durable.errors import WorkflowEnded, WorkflowError, WorkflowNotFound
from .._durable.flow import Flow
from .._durable.handles import WorkflowHandle
from .._durable.values import packed, unpacked
from . import _checkpoint_store as store
from ._checkpointer import map_of

# A run that leaves wakes the next. These pauses are for noticing a run that has ended without leaving.
PAUSE_S_FIRST, PAUSE_S_MAX = 5.0, 600.0
ENDED = ("completed", "failed", "cancelled")

Ticket = tuple[str, str, int]

#: For each workflow in memory, the tickets of its calls of `run` that are under way.
_in_use: WeakKeyDictionary[Any, set[Ticket]] = WeakKeyDictionary()


class Turn:
    """The claim of one call of `run` to a thread. It is given up by `leave`, or by the end of `with`."""

    def __init__(self, flow: Flow, thread: str) -> None:
        execution = flow._execution
        self.flow, self.thread, self.map = flow, thread, map_of(thread)
        self.ticket: Ticket = execution.kind, flow.id, execution.reached + 1
        self.in_use = _in_use.setdefault(execution, set())

    def __enter__(self) -> Turn:
        self.in_use.add(self.ticket)
        return self

    def __exit__(self, *error: object) -> None:
        self.in_use.discard(self.ticket)

    async def wait(self, times: int) -> None:
        """Waits in the code of the workflow, for longer the more `times` it has asked."""
        pause = min(PAUSE_S_FIRST * 2 ** min(times, 20), PAUSE_S_MAX)
        await self.flow.signal(self._signal_for(self.ticket), timeout=pause)

    async def ask(self) -> bool:
        """Takes a place in the line unless it has one, in a step. Returns whether it has the turn."""
        while True:
            places, line = await self._line()
            if self.ticket not in line.values():
                # If another run is quicker, this adds nothing.
                await store.perform(store.write(self.map, {}, {f"q/{places:010}": packed(self.ticket)}))
                continue
            key, first = next(iter(line.items()))
            if first == self.ticket or await self._is_alive(first):
                return first == self.ticket
            await self._empty(key)

    async def leave(self) -> None:
        """Gives up its place and wakes the first of the others, in a step."""
        for key in [key for key, it in (await self._line())[1].items() if it == self.ticket]:
            await self._empty(key)
        for key, first in (await self._line())[1].items():
            try:
                return await _handle(first).signal_async(self._signal_for(first))
            except (WorkflowEnded, WorkflowNotFound):
                await self._empty(key)
            except WorkflowError:
                # No node hosts it at the moment, and it will ask again by itself.
                return

    async def _line(self) -> tuple[int, dict[str, Ticket]]:
        """The number of places that were ever given, and the runs that have not left."""
        entries = await store.perform(store.under(self.map, "q/"))
        return len(entries), {key: tuple(unpacked(it)) for key, it in entries.items() if it}

    async def _is_alive(self, ticket: Ticket) -> bool:
        if ticket[:2] == self.ticket[:2]:
            return ticket in self.in_use
        try:
            return (await _handle(ticket)._request("status"))[0] not in ENDED
        except WorkflowError as error:
            return not isinstance(error, WorkflowNotFound)

    async def _empty(self, key: str) -> None:
        await store.perform(store.write(self.map, {key: b""}, {}))

    def _signal_for(self, ticket: Ticket) -> str:
        # The status of the waiting run shows this name, which may have 255 bytes.
        return f"turn {ticket[2]} on the thread {self.thread.encode('unicode_escape').decode()[:200]}"


def _handle(ticket: Ticket) -> WorkflowHandle[Any]:
    return WorkflowHandle(ticket[0], ticket[1], Any)
