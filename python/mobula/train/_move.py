"""The driver's side of a planned stop, after which the gang continues on other nodes.

Workers that save in different steps would wait for each other, or leave only incomplete shards. So the driver
asks each for the highest step that it has named, and tells all the highest answer. Between the question and
that order, a worker that names a step waits. All of them then save at the first later step, and pause.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from time import monotonic

from .result import Checkpoint

# The longest that a worker which has saved waits for the others. Then it continues.
PAUSE_MAX_S = 60.0
# Once the state is complete, the other workers have this long to report their metrics of its step.
LAST_REPORTS_S = 1.0
# The workers are stopped before a drain is over, by a fifth of its time but at most by this.
DRAIN_MARGIN_S = 2.0


class Move:
    def __init__(self, size: int, before: Checkpoint | None, tell: Callable[[str, object], None]) -> None:
        """Begins the agreement. `before` is the newest state so far, and `tell` reaches all workers."""
        self.before, self.tell = before, tell
        self.unanswered = set(range(size))
        self.agreed: float = -math.inf
        self.is_drain = False
        self.deadline = math.inf
        tell("ask", None)

    def answer(self, rank: int, latest: float = -math.inf) -> None:
        """Takes the answer of a worker. A worker that has ended needs to give none."""
        if rank in self.unanswered:
            self.unanswered.remove(rank)
            self.agreed = max(self.agreed, latest)
            if not self.unanswered:
                self.tell("agreed", self.agreed)

    def drain(self, left_s: float) -> None:
        """A node is gone after this time."""
        self.end_within(left_s - min(left_s / 5, DRAIN_MARGIN_S))
        if not self.is_drain:
            self.is_drain = True
            self.tell("drained", None)

    def end_within(self, seconds: float) -> None:
        self.deadline = min(self.deadline, monotonic() + seconds)

    def is_over(self, newest: Checkpoint | None, steps: dict[int, float], has_one_stopped: bool) -> bool:
        """Whether to stop the workers now. `steps` has the last report of the workers that still run."""
        if newest is not None and newest is not self.before:
            # A handler of SIGTERM may save any step before it ends its worker.
            if has_one_stopped or (not self.unanswered and newest.step > self.agreed):
                self.end_within(LAST_REPORTS_S if any(it < newest.step for it in steps.values()) else 0)
        elif has_one_stopped and not self.is_drain:
            self.end_within(PAUSE_MAX_S)
        return monotonic() >= self.deadline
