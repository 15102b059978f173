"""What a training run has reported."""

from __future__ import annotations

import math
import pickle
from typing import Any, NamedTuple

# The most steps for which some ranks have sent their shard and others have not.
INCOMPLETE_MAX = 16


class Report(NamedTuple):
    """The metrics that one worker has passed to `Worker.report` for one step."""

    rank: int
    step: int
    metrics: dict[str, Any]


class Checkpoint(NamedTuple):
    step: int
    #: A pickled state, or one for each rank.
    data: bytes | list[bytes]

    def load(self) -> Any:
        return pickle.loads(self.data) if isinstance(self.data, bytes) else list(map(pickle.loads, self.data))


class Result:
    """The outcome of `run`."""

    def __init__(self) -> None:
        #: What the function returned, by rank.
        self.values: list[Any] = []
        #: The reports, without the reports of steps that were repeated after a restart.
        self.reports: list[Report] = []
        #: The cause of each restart.
        self.failures: list[Exception] = []
        #: How often the workers have stopped for a drain, or to let further workers join. These are no
        #: restarts.
        self.moves = 0
        self.checkpoint: Checkpoint | None = None
        self._shards: dict[int, dict[int, bytes]] = {}

    def state(self) -> Any:
        """Returns the newest complete state, or None."""
        return self.checkpoint and self.checkpoint.load()

    def best(self, metric: str, maximize: bool = False) -> Report:
        """Returns the report with the smallest value of a metric, or the largest.

        NaN and None are no values, as in a sweep. Raises `KeyError` if no report has one.
        """
        values = ((_comparable(report.metrics.get(metric)), report) for report in self.reports)
        valid = [(value, report) for value, report in values if value is not None]
        if not valid:
            raise KeyError(f"no worker has reported a value for {metric!r}")
        return (max if maximize else min)(valid, key=lambda pair: pair[0])[1]

    def _add(self, size: int, report: Report, state: bytes | None, shard: bytes | None) -> None:
        self.reports.append(report)
        if state is not None:
            self._keep(Checkpoint(report.step, state))
        if shard is not None:
            shards = self._shards.setdefault(report.step, {})
            shards[report.rank] = shard
            if len(shards) == size:
                self._keep(Checkpoint(report.step, [shards[rank] for rank in range(size)]))
            elif len(self._shards) > INCOMPLETE_MAX:
                del self._shards[min(self._shards)]

    def _keep(self, checkpoint: Checkpoint) -> None:
        if self.checkpoint is None or checkpoint.step >= self.checkpoint.step:
            self.checkpoint = checkpoint
        self._shards = {step: shards for step, shards in self._shards.items() if step > checkpoint.step}

    def _roll_back(self) -> None:
        self._shards.clear()
        self.reports = [r for r in self.reports if self.checkpoint and r.step <= self.checkpoint.step]


def _comparable(value: Any) -> Any:
    """Returns None for NaN, and a float for a tensor or a text that holds a number."""
    try:
        number = float(value)
    except (TypeError, ValueError):
        return value
    return None if math.isnan(number) else number
