"""`tune.run`, the older way to start an experiment, and its form of the results."""

from __future__ import annotations

from dataclasses import fields, replace
from types import SimpleNamespace
from typing import Any

from .._missing import getattr_of, refuse
from ..train import Checkpoint, RunConfig
from ._metrics import Goal
from ._trainables import with_resources
from .error import TuneError
from .experiment import Trial
from .result_grid import Result, ResultGrid, _best
from .tuner import TuneConfig, Tuner

__getattr__ = getattr_of(__name__)
#: In Ray this is a package, so its modules are looked for, and `_extras` has the modules that exist.
__path__: list[str] = []

#: The earlier names of options.
RENAMED = {
    "checkpoint_freq": "checkpoint_frequency",
    "keep_checkpoints_num": "num_to_keep",
    "local_dir": "storage_path",
}


def run(
    run_or_experiment: Any,
    *,
    config: dict[str, Any] | None = None,
    resources_per_trial: Any = None,
    resume: bool | str | None = None,
    raise_on_failed_trial: bool = True,
    **options: Any,
) -> ExperimentAnalysis:
    """Runs a `Tuner`. The `options` are the fields of `TuneConfig`, `RunConfig` and the classes in that.

    `resume=True` continues the experiment with this `name`, and `"AUTO"` does so if there is one. The
    options that are given then replace the stored options, but the kind of searcher cannot change. Raises
    `TuneError` after all trials if some have failed, unless `raise_on_failed_trial` is false.
    """
    options = _with_present_names(options)
    tune_config, run_config = _updated(TuneConfig(), RunConfig(), options)
    trainable = run_or_experiment
    if resources_per_trial is not None:
        trainable = with_resources(trainable, resources_per_trial)
    if resume not in (None, False, True, "AUTO") or (resume and not run_config.name):
        raise NotImplementedError('`resume` is True or "AUTO", and needs a `name`; `Tuner.restore` has more')
    if resume is True or (resume and Tuner.can_restore(run_config._folder(""))):
        tuner = Tuner.restore(run_config._folder(""), trainable, param_space=config)
        tuner._change(*_updated(tuner._config, tuner._run_config, options))
    else:
        tuner = Tuner(trainable, param_space=config, tune_config=tune_config, run_config=run_config)
    grid = tuner.fit()
    if grid.errors and raise_on_failed_trial:
        raise TuneError(f"{grid.num_errors} of {len(grid)} trials failed") from grid.errors[0]
    return ExperimentAnalysis(grid)


def _updated(config: TuneConfig, run: RunConfig, options: dict[str, Any]) -> tuple[TuneConfig, RunConfig]:
    """Returns the settings with each option in the class that has it, and refuses any other."""
    rest = dict(options)

    def take(settings: Any) -> Any:
        return replace(settings, **{it.name: rest.pop(it.name) for it in fields(settings) if it.name in rest})

    for name in "failure_config", "checkpoint_config":
        rest[name] = take(rest.get(name) or getattr(run, name))
    updated = take(config), take(run)
    refuse("tune.run", rest)
    return updated


def _with_present_names(options: dict[str, Any]) -> dict[str, Any]:
    present = {RENAMED.get(name, name): value for name, value in options.items() if value is not None}
    if metric := present.pop("checkpoint_score_attr", None):
        present["checkpoint_score_attribute"] = metric.removeprefix("min-")
        present["checkpoint_score_order"] = "min" if metric.startswith("min-") else "max"
    return present


class ExperimentAnalysis:
    """What `run` returns. Each of its `trials` is a `Result`. The properties use the metric of the run.

    FLAML has a subclass that sets only `trials`, `default_metric` and `default_mode`.
    """

    def __init__(self, grid: ResultGrid) -> None:
        self.trials = [Trial()._update(result, has_ended=True) for result in grid]
        self.default_metric, self.default_mode = grid._config.metric, grid._config.mode
        self.experiment_path, self._grid = grid.experiment_path, grid

    def get_best_trial(
        self,
        metric: str | None = None,
        mode: str | None = None,
        scope: str = "last",
        filter_nan_and_inf: bool = True,
    ) -> Trial:
        """The same as `ResultGrid.get_best_result`."""
        if not filter_nan_and_inf:
            raise NotImplementedError("in mobula.ray, NaN is never the best: leave out `filter_nan_and_inf`")
        if len(self.trials) == 1:
            return self.trials[0]
        return _best(self.trials, self._goal(metric, mode, "the choice of the best trial"), scope)

    def get_best_config(self, metric: str | None = None, mode: str | None = None, scope: str = "last") -> Any:
        return self.get_best_trial(metric, mode, scope).config

    def get_best_checkpoint(
        self, trial: Result, metric: str | None = None, mode: str | None = None
    ) -> Checkpoint | None:
        """Returns the checkpoint of a trial that has the best value, or None if it has none."""
        goal = self._goal(metric, mode, "`get_best_checkpoint`")
        return max(trial.best_checkpoints, key=lambda saved: goal.score(saved[1]), default=[None])[0]

    def dataframe(self, metric: str | None = None, mode: str | None = None) -> Any:
        """The same as `ResultGrid.get_dataframe`."""
        return self._grid.get_dataframe(metric, mode)

    @property
    def best_trial(self) -> Trial:
        return self.get_best_trial()

    @property
    def best_config(self) -> dict[str, Any]:
        return self.best_trial.config

    @property
    def best_result(self) -> dict[str, Any]:
        return self.best_trial.last_result

    @property
    def best_checkpoint(self) -> Checkpoint | None:
        return self.get_best_checkpoint(self.best_trial)

    @property
    def results(self) -> dict[str, dict[str, Any]]:
        return {trial.trial_id: trial.last_result for trial in self.trials}

    @property
    def results_df(self) -> Any:
        return self.dataframe().set_index("trial_id")

    @property
    def trial_dataframes(self) -> dict[str, Any]:
        return {trial.trial_id: trial.metrics_dataframe for trial in self.trials}

    def _goal(self, metric: str | None, mode: str | None, user: str) -> Goal:
        return Goal.of(
            metric, mode, SimpleNamespace(metric=self.default_metric, mode=self.default_mode), user
        )
