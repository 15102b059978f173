"""The timers that late events have set for times which the stream has passed. They fire in the same round."""

from __future__ import annotations

from heapq import heappop, heappush


class OverdueTimers:
    """The overdue timers of one key."""

    def __init__(self) -> None:
        #: The cause that has set each.
        self._causes: dict[int, int] = {}
        #: It still has the timers that were cancelled.
        self._heap: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._causes)

    def set(self, time: int, cause: int) -> None:
        if time not in self._causes:
            heappush(self._heap, time)
        self._causes[time] = cause

    def cancel(self, time: int) -> None:
        self._causes.pop(time, None)

    def take_first(self, until: int) -> tuple[int, int] | None:
        """Removes the earliest one if it is due, and returns its time and its cause."""
        while self._heap and self._heap[0] <= until:
            if (time := heappop(self._heap)) in self._causes:
                return time, self._causes.pop(time)
        return None
