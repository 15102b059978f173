"""Stops the trials that do badly."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import count, takewhile
from statistics import fmean, median
from typing import Any

from ...sweeps import Asha
from .._missing import getattr_of
from ._metrics import Goal, flattened

__getattr__ = getattr_of(__name__)
#: In Ray this is a package, so its modules are looked for, and `_extras` has the modules that exist.
__path__: list[str] = []

#: Gets the number of a trial and its results so far, and returns whether to stop it.
Judge = Callable[[int, Sequence[Mapping[str, Any]]], bool]


class TrialScheduler:
    """The base of the schedulers here. Tune refuses other subclasses: a `Stopper` can do their job."""

    #: The metric that measures how far a trial has got, and the goal, unless the `TuneConfig` has that.
    time_attr: str
    metric: str | None = None
    mode: str | None = None


class FIFOScheduler(TrialScheduler):
    """Lets all trials run to their end."""


class AsyncHyperBandScheduler(TrialScheduler):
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


class MedianStoppingRule(TrialScheduler):
    """Stops a trial whose best value is worse than the median of the others' averages up to the same time.

    Only results from `grace_period` on count, and `min_samples_required` other trials must have got as far.
    """

    def __init__(
        self,
        time_attr: str = "time_total_s",
        metric: str | None = None,
        mode: str | None = None,
        grace_period: float = 60.0,
        min_samples_required: int = 3,
        min_time_slice: float = 0,
        hard_stop: bool = True,
    ) -> None:
        if min_time_slice or not hard_stop:
            raise NotImplementedError(
                "mobula.ray pauses no trial: leave out `min_time_slice` and `hard_stop`"
            )
        self.time_attr, self.metric, self.mode = time_attr, metric, mode
        self.grace_period, self.min_samples_required = grace_period, min_samples_required

    def _judge(self, goal: Goal) -> Judge:
        # The score of each trial at each of its times.
        histories: dict[int, dict[float, float]] = {}

        def stops(number: int, results: Sequence[Mapping[str, Any]]) -> bool:
            now = flattened(results[-1]).get(self.time_attr)
            if now is None or now < self.grace_period or goal.value(results[-1]) is None:
                return False
            # A trial that has started again has lost its later results.
            own = {time: it for time, it in histories.get(number, {}).items() if time < now}
            own = histories[number] = {**own, now: goal.score(results[-1])}
            rivals = (it for other, it in histories.items() if other != number and min(it) <= now <= max(it))
            means = [fmean(score for time, score in it.items() if time <= now) for it in rivals]
            return len(means) >= max(self.min_samples_required, 1) and max(own.values()) < median(means)

        return stops


class _Pausing(TrialScheduler):
    """Libraries import these only to see whether they were given one."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        remedy = "use `ASHAScheduler` or `HyperBandScheduler`, and `OptunaSearch` to learn from results"
        raise NotImplementedError(
            f"mobula.ray cannot pause or copy trials for {type(self).__name__}: {remedy}"
        )


class PopulationBasedTraining(_Pausing):
    """Raises `NotImplementedError`."""


class HyperBandForBOHB(_Pausing):
    """Raises `NotImplementedError`."""
