"""The results of an experiment."""

from __future__ import annotations

import math
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar

from ...sweeps import Trial
from .. import train
from ..exceptions import _translated
from ._folder import FINAL_CHECKPOINT, Folder
from ._metrics import Goal, flattened
from .search._spaces import filled

if TYPE_CHECKING:
    from .tuner import TuneConfig

#: How many of a trial's last results each scope averages. The scope "all" takes the best one instead.
AVERAGED = {"last": 1, "last-5-avg": 5, "last-10-avg": 10, "avg": 0}

R = TypeVar("R", bound="Result")


@dataclass
class Result(train.Result):
    """The outcome of one trial, whose folder is its `path`."""

    config: dict[str, Any] = field(default_factory=dict)
    trial_id: str = ""

    @property
    def metrics_dataframe(self) -> Any:
        """A data frame of pandas, with a row for each result."""
        return _frame([flattened(report) for report in self._reports])

    @property
    def last_result(self) -> dict[str, Any]:
        """What a trial of `tune.run` calls its `metrics`."""
        return self.metrics or {}

    def _score(self, goal: Goal, scope: str) -> float:
        scores = [goal.score(report) for report in self._reports if goal.value(report) is not None]
        if scope == "all" or not scores:
            return max(scores, default=-math.inf)
        counted = scores[-AVERAGED[scope] :]
        return sum(counted) / len(counted)


class ResultGrid(Sequence[Result]):
    """The `Result` of each trial, in the order in which they began."""

    def __init__(
        self, trials: list[Trial], space: dict[str, Any], folder: Folder, config: TuneConfig
    ) -> None:
        #: The folder for `Tuner.restore`.
        self.experiment_path = folder.path
        self._results, self._config = [_result_of(trial, space, folder) for trial in trials], config

    @property
    def errors(self) -> list[Exception]:
        """The exception of each trial that has failed."""
        return [result.error for result in self if result.error is not None]

    @property
    def num_errors(self) -> int:
        return len(self.errors)

    @property
    def num_terminated(self) -> int:
        return len(self) - self.num_errors

    def get_best_result(
        self, metric: str | None = None, mode: str | None = None, scope: str = "last"
    ) -> Result:
        """Returns the trial with the best value, by default of the metric of the `TuneConfig`.

        `scope` is "last", "all", "avg", "last-5-avg" or "last-10-avg". NaN is no value. Raises `RuntimeError`
        if no trial has one.
        """
        if len(self) == 1:
            return self._results[0]
        return _best(self, Goal.of(metric, mode, self._config, "the choice of the best trial"), scope)

    def get_dataframe(self, filter_metric: str | None = None, filter_mode: str | None = None) -> Any:
        """Returns a data frame of pandas with the last result of each trial, or its best one by a metric."""
        goal = None
        if filter_metric or filter_mode:
            goal = Goal.of(filter_metric, filter_mode, self._config, "`get_dataframe`")
        reported = [result for result in self if result._reports]
        rows = [max(it._reports, key=goal.score) if goal else it._reports[-1] for it in reported]
        return _frame([{**flattened(row), "logdir": row["trial_id"]} for row in rows])

    def __len__(self) -> int:
        return len(self._results)

    def __getitem__(self, index: Any) -> Any:
        return self._results[index]

    def __repr__(self) -> str:
        return f"ResultGrid({self._results})"


def _best(trials: Sequence[R], goal: Goal, scope: str) -> R:
    if scope != "all" and scope not in AVERAGED:
        raise ValueError(f"`scope` must be all or one of {', '.join(AVERAGED)}, not {scope!r}")
    best = max(trials, key=lambda trial: _score(trial, goal, scope), default=None)
    if best is None or _score(best, goal, scope) == -math.inf:
        failed = sum(getattr(trial, "error", None) is not None for trial in trials)
        raise RuntimeError(f"no trial has a value for {goal.metric!r}; {failed} of {len(trials)} failed")
    return best


def _score(trial: Any, goal: Goal, scope: str) -> float:
    """The trials that FLAML has run by itself have only a summary of each metric, as the trials of Ray do."""
    if isinstance(trial, Result):
        return trial._score(goal, scope)
    summary = trial.metric_analysis.get(goal.metric, {})
    return goal.score({goal.metric: summary.get(goal.mode if scope == "all" else scope)})


def _result_of(trial: Trial, space: dict[str, Any], folder: Folder) -> Result:
    config, path = filled(space, trial.params), folder.trial_path(trial.number)
    reports = [{**report["result"], "config": config} for report in trial.reports]
    if trial.pruned:
        reports[-1]["done"] = True
    saved = [(train.Checkpoint(f"{path}/{name}"), metrics) for name, metrics in trial.state() or ()]
    if reports and os.path.isdir(f"{path}/{FINAL_CHECKPOINT}"):
        saved.append((train.Checkpoint(f"{path}/{FINAL_CHECKPOINT}"), reports[-1]))
    return Result(
        metrics=reports[-1] if reports else {},
        checkpoint=saved[-1][0] if saved else None,
        error=trial.error and _translated(trial.error, folder.name),
        path=path,
        best_checkpoints=saved,
        _reports=reports,
        config=config,
        trial_id=folder.trial_id(trial.number),
    )


def _frame(rows: list[dict[str, Any]]) -> Any:
    return import_module("pandas").DataFrame(rows)
