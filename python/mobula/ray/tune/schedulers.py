"""Stops the trials that do badly, with `mobula.Asha`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import count, takewhile
from typing import Any, Callable

from ...sweeps import Asha
from .._missing import getattr_of
from ._metrics import Goal, flattened

__getattr__ = getattr_of(__name__)

#: Gets the number of a trial and its results so far, and returns whether to stop it.
Judge = Callable[[int, Sequence[Mapping[str, Any]]], bool]


class FIFOScheduler:
    """Lets all trials run to their end."""


class AsyncHyperBandScheduler:
    """Asynchronous successive halving, in the units of the metric `time_attr`. Trials end at `max_t`."""

    def __init__(
        self,
        time_attr: str = "training_iteration",
        metric: str | None = None,
        mode: str | None = None,
        max_t: float = 100,
        grace_period: float = 1,
        reduction_factor: float = 4,
        brackets: int = 1,
        stop_last_trials: bool = True,
    ) -> None:
        if not 0 < grace_period <= max_t or reduction_factor < 2 or brackets < 1:
            limits = "`reduction_factor` at least 2, and `brackets` at least 1"
            raise ValueError(f"`grace_period` must be above 0 and at most `max_t`, {limits}")
        self.time_attr, self.metric, self.mode = time_attr, metric, mode
        self.max_t, self.stop_last_trials = max_t, stop_last_trials
        self.reduction_factor, self.brackets = reduction_factor, brackets
        times = (grace_period * reduction_factor**power for power in count())
        self.rungs = list(takewhile(lambda time: time <= max_t, times))

    def _judge(self, goal: Goal) -> Judge:
        asha = Asha(factor=self.reduction_factor, brackets=self.brackets)

        def stops(number: int, results: Sequence[Mapping[str, Any]]) -> bool:
            times = (flattened(result).get(self.time_attr) for result in reversed(results))
            now = next(times)
            if now is None or goal.value(results[-1]) is None:
                return False
            if now >= self.max_t and self.stop_last_trials:
                return True
            before = next((time for time in times if time is not None), 0)
            reached = [rung for rung in self.rungs[number % self.brackets :] if before < rung <= now]
            loss = -goal.score(results[-1])
            return bool(reached) and not asha.continues(number, self.rungs.index(reached[-1]), loss)

        return stops


ASHAScheduler = AsyncHyperBandScheduler


class HyperBandScheduler(AsyncHyperBandScheduler):
    """Hyperband with a bracket for each rung. It is asynchronous: no trial is paused to wait for others."""

    def __init__(
        self,
        time_attr: str = "training_iteration",
        metric: str | None = None,
        mode: str | None = None,
        max_t: float = 81,
        reduction_factor: float = 3,
        stop_last_trials: bool = True,
    ) -> None:
        super().__init__(time_attr, metric, mode, max_t, 1, reduction_factor, 1, stop_last_trials)
        self.brackets = len(self.rungs)
