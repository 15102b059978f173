"""Prints the progress of an experiment, for `RunConfig(progress_reporter=...)`."""

from __future__ import annotations

import math
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from numbers import Real
from typing import Any

from .._missing import getattr_of, refuse
from ._metrics import Goal, flattened
from .experiment import Trial

__getattr__ = getattr_of(__name__)

#: Names, or a mapping from names to headings.
Columns = Sequence[str] | Mapping[str, str] | None
#: What Tune adds to each result, and a table leaves out unless it is asked for.
HIDDEN = frozenset("checkpoint_dir_name config done hostname pid time_this_iter_s timestamp trial_id".split())


class ProgressReporter:
    """The base of a reporter. It is asked after each event of the experiment, and at its end."""

    def setup(self, **info: Any) -> None:
        """Runs first, and gets `start_time`, `total_samples`, `metric` and `mode`."""

    def should_report(self, trials: list[Trial], done: bool = False) -> bool:
        raise NotImplementedError(f"{type(self).__name__} needs a method `should_report`")

    def report(self, trials: list[Trial], done: bool, *sys_info: Any) -> None:
        raise NotImplementedError(f"{type(self).__name__} needs a method `report`")


class CLIReporter(ProgressReporter):
    """Prints a table with the last result of each trial, at most every `max_report_frequency` seconds.

    By default, it has all parameters and all metrics that are numbers. Only the last table has all trials.
    """

    def __init__(
        self,
        *,
        metric_columns: Columns = None,
        parameter_columns: Columns = None,
        max_progress_rows: int = 20,
        max_error_rows: int = 20,
        max_column_length: int = 20,
        max_report_frequency: float = 5,
        print_intermediate_tables: bool | None = None,
        metric: str | None = None,
        mode: str | None = None,
        sort_by_metric: bool = False,
        **others: Any,
    ) -> None:
        refuse(type(self).__name__, others)
        self._metrics, self._parameters = _headings(metric_columns), _headings(parameter_columns)
        self._added: dict[str, str] = {}
        self._rows_max, self._errors_max, self._width_max = (
            max_progress_rows,
            max_error_rows,
            max_column_length,
        )
        self._interval_s, self._only_at_end = max_report_frequency, print_intermediate_tables is False
        self.metric, self.mode, self._sorts = metric, mode, sort_by_metric
        self._goal: Goal | None = None
        self._reported_at = -math.inf

    def add_metric_column(self, metric: str, representation: str | None = None) -> None:
        """Shows a further metric, under the heading `representation`."""
        self._added[metric] = representation or metric

    def add_parameter_column(self, parameter: str, representation: str | None = None) -> None:
        """Shows this parameter, and no longer the parameters that have not been named."""
        self._parameters[parameter] = representation or parameter

    def setup(self, **info: Any) -> None:
        metric, mode = self.metric or info.get("metric"), self.mode or info.get("mode")
        self._goal, self._reported_at = Goal(metric, mode) if metric and mode else None, time.monotonic()
        if self._sorts and self._goal is None:
            raise ValueError("`sort_by_metric` needs a `metric` and a `mode`: pass them to the reporter")

    def should_report(self, trials: list[Trial], done: bool = False) -> bool:
        return done or (not self._only_at_end and time.monotonic() - self._reported_at >= self._interval_s)

    def report(self, trials: list[Trial], done: bool, *sys_info: Any) -> None:
        self._reported_at = time.monotonic()
        counts = Counter(trial.status for trial in trials)
        lines = ["Trials: " + (", ".join(f"{count} {status}" for status, count in counts.items()) or "none")]
        if done:
            shown = self._best_first(trials) if self._sorts else trials
        else:
            shown = self._best_first(trials) if self._sorts else sorted(trials, key=Trial.is_finished)
            shown = shown[: self._rows_max]
        lines += self._table(shown)
        failed = [trial for trial in trials if trial.error is not None]
        lines += [f"{trial} failed: {_last_line(trial.error)}" for trial in failed[: self._errors_max]]
        for best in self._best_first(trials)[:1] if self._goal else ():
            if self._goal and (value := self._goal.value(best.last_result)) is not None:
                lines.append(f"The best trial is {best}, with {self._goal.metric} = {value}.")
        print(*lines, sep="\n", end="\n\n", flush=True)

    def _best_first(self, trials: list[Trial]) -> list[Trial]:
        goal = self._goal
        return sorted(trials, key=lambda trial: -goal.score(trial.last_result)) if goal else trials

    def _table(self, trials: list[Trial]) -> list[str]:
        configs = [flattened(trial.config) for trial in trials]
        results = [flattened(trial.last_result) for trial in trials]
        parameters = self._parameters or {name: name for config in configs for name in config}
        numbers = (name for it in results for name, value in it.items() if isinstance(value, Real))
        found = {name: name for name in numbers if name.partition("/")[0] not in HIDDEN}
        metrics = {**(self._metrics or found), **self._added}
        rows = [["trial", "status", *parameters.values(), *metrics.values()]]
        for trial, config, result in zip(trials, configs, results):
            values = [*map(config.get, parameters), *map(result.get, metrics)]
            rows.append([trial.trial_id, trial.status, *map(self._cell, values)])
        widths = [max(map(len, column)) for column in zip(*rows)]
        return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]

    def _cell(self, value: Any) -> str:
        text = "" if value is None else f"{value:.6g}" if isinstance(value, float) else str(value)
        text = " ".join(text.split())
        return text if len(text) <= self._width_max else text[: max(self._width_max - 3, 0)] + "..."


class JupyterNotebookReporter(CLIReporter):
    """Like `CLIReporter`. With `overwrite`, each table replaces the output of the cell."""

    def __init__(self, *, overwrite: bool = True, **options: Any) -> None:
        super().__init__(**options)
        self._overwrites = overwrite

    def report(self, trials: list[Trial], done: bool, *sys_info: Any) -> None:
        if self._overwrites and (display := sys.modules.get("IPython.display")):
            display.clear_output(wait=True)
        super().report(trials, done, *sys_info)


def _headings(columns: Columns) -> dict[str, str]:
    return dict(columns) if isinstance(columns, Mapping) else {name: name for name in columns or ()}


def _last_line(error: Exception | None) -> str:
    return (str(error).strip() or repr(error)).splitlines()[-1]
