"""The log of the events that a stage has handled since its snapshots, for `undo.py`.

It keeps each round in one piece, so that a timely event costs nothing while no handler fails. Only a failure
shares the events out among their keys. Timers and unusual events are logged with their key at once.

The *position* of an event counts through all rounds. A timer has that of the event after it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

import msgspec


class CallLog:
    def __init__(self) -> None:
        #: The position of the call under way. It is kept up to date only for calls that are unusual or fail.
        self.position = 0
        #: About how many bytes the calls of all keys take.
        self.size = 0
        self._rounds: deque[bytes] = deque()
        self._unpacked: Iterator[tuple[str, int, bytes]] = iter(())
        self._omitted: set[int] = set()
        self._taken = 0

    def add_round(self, keys: list[str], times: list[int], lines: list[bytes]) -> None:
        self._rounds.append(msgspec.msgpack.encode((keys, times, lines)))
        self.size += len(self._rounds[-1])

    def omit(self, position: int) -> None:
        """Notes that the event under way has failed, or is logged with its key."""
        self.position = position
        self._omitted.add(position)

    def take_events(self) -> Iterator[tuple[int, str, int, bytes]]:
        """Yields the position, the key, the time and the line of each earlier event, but only once."""
        while self._taken < self.position:
            if (event := next(self._unpacked, None)) is None:
                self._unpacked = zip(*msgspec.msgpack.decode(self._rounds.popleft()))
                continue
            self._taken += 1
            if self._taken - 1 not in self._omitted:
                yield self._taken - 1, *event

    def clear(self) -> None:
        """Drops all events between two rounds. Each key must have taken a snapshot or its events before."""
        self._rounds.clear()
        self._omitted.clear()
        self.size, self._unpacked, self._taken = 0, iter(()), self.position
