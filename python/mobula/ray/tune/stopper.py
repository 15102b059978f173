"""Conditions that end trials, for `RunConfig(stop=...)`."""

from __future__ import annotations

import math
import time
from datetime import timedelta
from statistics import pstdev
from typing import Any

from .._missing import getattr_of
from ..train._config import check_mode
from ._metrics import Goal

__getattr__ = getattr_of(__name__)


class Stopper:
    """The base of a condition that can also end the whole experiment. It runs in the driver."""

    def __call__(self, trial_id: str, result: dict[str, Any]) -> bool:
        """Returns whether the trial ends with this result."""
        return False

    def stop_all(self) -> bool:
        """Returns whether to start no more trials, and to end the others at their next results."""
        return False


class MaximumIterationStopper(Stopper):
    """Ends each trial with its result number `max_iter`."""

    def __init__(self, max_iter: int) -> None:
        self.max_iter = max_iter

    def __call__(self, trial_id: str, result: dict[str, Any]) -> bool:
        return bool(result["training_iteration"] >= self.max_iter)


class TimeoutStopper(Stopper):
    """Ends the experiment after `timeout` seconds, counted from when it is first asked."""

    def __init__(self, timeout: float | timedelta) -> None:
        self.timeout_s = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        self._began: float | None = None

    def stop_all(self) -> bool:
        self._began = self._began or time.monotonic()
        return time.monotonic() - self._began >= self.timeout_s


class TrialPlateauStopper(Stopper):
    """Ends a trial once the standard deviation of its last `num_results` values is below `std`.

    It spares the trials that have fewer than `grace_period` results, and with `metric_threshold` and `mode`
    also the trials whose last value is worse than that.
    """

    def __init__(
        self,
        metric: str,
        std: float = 0.01,
        num_results: int = 4,
        grace_period: int = 4,
        metric_threshold: float | None = None,
        mode: str | None = None,
    ) -> None:
        if metric_threshold is not None:
            check_mode(mode, "mode")
        self.goal, self.std, self.threshold = Goal(metric, mode or "max"), std, metric_threshold
        self.num_results, self.grace_period = num_results, grace_period
        self._values: dict[str, list[float]] = {}

    def __call__(self, trial_id: str, result: dict[str, Any]) -> bool:
        if (value := self.goal.value(result)) is None:
            raise ValueError(f"a trial's result lacks the metric {self.goal.metric!r} of the stopper")
        values = self._values.setdefault(trial_id, [])
        values.append(float(value))
        if len(values) < max(self.grace_period, self.num_results):
            return False
        if self.threshold is not None and self.goal.score(result) < self.goal.score(
            {self.goal.metric: self.threshold}
        ):
            return False
        last = values[-self.num_results :]
        return all(map(math.isfinite, last)) and pstdev(last) < self.std


class CombinedStopper(Stopper):
    """Stops when one of these does."""

    def __init__(self, *stoppers: Stopper) -> None:
        self.stoppers = stoppers

    def __call__(self, trial_id: str, result: dict[str, Any]) -> bool:
        return any(stopper(trial_id, result) for stopper in self.stoppers)

    def stop_all(self) -> bool:
        return any(stopper.stop_all() for stopper in self.stoppers)
