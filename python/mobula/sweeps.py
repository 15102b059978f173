"""Searches for hyperparameters, with one task for each trial.

`docs/guides/python/sweeps.md` of Mobula describes their use.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from typing import Any, Literal, NamedTuple, get_args

from ._keywords import check_options
from ._runtime.notes import note
from ._runtime.options import OF_TASKS
from ._sweeps.asha import Asha
from ._sweeps.coordinator import Coordinator, Rules, how_many_fit
from ._sweeps.searches import Grid, RandomSearch, Search, StudySearch, loguniform, uniform
from ._sweeps.trials import Trial
from ._sweeps.worker import Reporter

__all__ = [
    "Asha",
    "Grid",
    "Reporter",
    "Search",
    "SweepResult",
    "Trial",
    "each_trial",
    "load",
    "loguniform",
    "sweep",
    "uniform",
]

TRIALS_DEFAULT = 100

Failed = Literal["keep", "continue", "restart"]


class SweepResult(NamedTuple):
    """What `mobula.sweep` returns."""

    #: The trial with the best last value, preferably one that ran to its end.
    best: Trial
    trials: list[Trial]

    @property
    def failed(self) -> list[Trial]:
        """The trials that have an `error`."""
        return [trial for trial in self.trials if trial.error is not None]


def sweep(
    objective: Callable[..., Any],
    space: Any,
    *,
    trials: int | None = None,
    maximize: bool = False,
    stop: Asha | Callable[[Trial], object] | None = None,
    study: Any = None,
    seed: int = 0,
    parallel: int | None = None,
    **options: Any,
) -> SweepResult:
    """Searches for the best parameters, with one task for each trial.

        best, trials = mobula.sweep(loss, {"rate": mobula.loguniform(1e-4, 1)}, checkpoints="sweeps/7")

    A trial runs `objective(params)`, which returns a number or yields one after each step. It can also be
    `objective(me, params)`, which gets a `Reporter` for metrics and states. There are 100 `trials` by
    default, or one for each combination of the grids.

    `space` maps names to lists or ranges to choose from, to distributions such as `loguniform`, to a `Grid`
    or to constants, or it is a `Search`. With an Optuna `study`, it is a function from an Optuna trial to the
    parameters, and the study sets the direction. Its pruner is not asked: use `stop`, or raise
    `optuna.TrialPruned`. `stop` is an `Asha`, or a function that gets the `Trial` after each of its steps, in
    this process, and returns whether to stop it.

    `parallel` trials run at a time, by default as many as fit. The `options` are those of a task, and the
    `restarts`, `checkpoints`, `failed` and `reuse_processes` of `each_trial`. Failed trials are recorded, and
    their number is printed. An error is raised only if all have failed.
    """
    settings = {"trials": trials, "maximize": maximize, "study": study, "seed": seed, "parallel": parallel}
    ended = each_trial(objective, space, stop=stop, **settings, **options)
    ordered, sign = sorted(ended, key=lambda trial: trial.number), _sign(maximize, study)
    valid = [trial for trial in ordered if trial.error is None and trial.values]
    if not valid:
        errors = (trial.error for trial in ordered if trial.error is not None)
        raise next(
            errors,
            ValueError("all trials were pruned or ended before their first value, as in `me.report(loss)`"),
        )
    return SweepResult(min(valid, key=lambda trial: (trial.pruned, sign * trial.values[-1])), ordered)


def each_trial(
    objective: Callable[..., Any],
    space: Any,
    *,
    trials: int | None = None,
    maximize: bool = False,
    stop: Asha | Callable[[Trial], object] | None = None,
    study: Any = None,
    seed: int = 0,
    parallel: int | None = None,
    restarts: int = 0,
    checkpoints: str | os.PathLike[str] | None = None,
    failed: Failed = "keep",
    reuse_processes: bool = False,
    **options: Any,
) -> Generator[Trial, None, None]:
    """Runs a `sweep`, and yields its trials as they end.

    Closing the generator cancels the trials that still run.

    A trial that raises an exception starts again from its newest state, up to `restarts` times.

    A process ends with its trial. With `reuse_processes`, it runs further trials of this sweep, which saves
    their imports, but they find whatever the earlier trials have left in modules.

    With `checkpoints`, a folder or `s3://bucket/prefix`, the trials and their newest states are stored there,
    and the sweep continues with what it finds. Trials that had `failed` there are kept as they are, or else
    they `"continue"` from their states or `"restart"` without. Raises `mobula.train.CheckpointError` if that
    place cannot be used, or if it has a sweep over other parameters or bounds.
    """
    if (trials is not None and trials < 1) or (parallel is not None and parallel < 1) or restarts < 0:
        raise ValueError("`trials` and `parallel` must be at least 1, and `restarts` at least 0")
    if failed not in get_args(Failed):
        raise ValueError(f'`failed` must be "keep", "continue" or "restart", not {failed!r}')
    if isinstance(stop, type) or not (stop is None or isinstance(stop, Asha) or callable(stop)):
        raise TypeError(f"`stop` must be `Asha(...)`, or a function that takes a trial, not {stop!r}")
    if isinstance(maximize, str):
        raise TypeError(f"`maximize` must be True or False, not {maximize!r}")
    check_options(each_trial, options, OF_TASKS)
    search = _search(space, study, seed)
    if trials is None:
        trials = search.combinations if isinstance(search, RandomSearch) and search.grids else TRIALS_DEFAULT
    parallel = parallel or how_many_fit(options.get("cpus") or 1, options.get("gpus") or 0)
    rules = Rules(trials, parallel, restarts, stop, _sign(maximize, study), reuse_processes)
    with ExitStack() as stack:
        coordinator = stack.enter_context(closing(Coordinator(objective, search, rules, options)))
        if checkpoints is not None:
            from ._sweeps.storage import Storage, code_of

            code = code_of(objective, search._samplers())
            storage = stack.enter_context(closing(Storage(checkpoints, code)))
            storage.claim()
            coordinator.resume(storage, failed)
        yield from _noting_failures(coordinator.trials())


def load(checkpoints: str | os.PathLike[str]) -> list[Trial]:
    """Returns the trials that a sweep has stored so far, including those that have not ended.

    Raises `mobula.train.CheckpointError` if the place cannot be read. Trials are pickles, so load only those
    that you trust.
    """
    from ._sweeps.storage import Storage

    return [record.trial() for record in Storage(checkpoints).read().values()]


def _search(space: Any, study: Any, seed: int) -> Search:
    if study is not None:
        return StudySearch(space, study)
    return space if isinstance(space, Search) else RandomSearch(space, seed)


def _sign(maximize: bool, study: Any) -> int:
    return -1 if (maximize if study is None else study.direction.name == "MAXIMIZE") else 1


def _noting_failures(trials: Iterator[Trial]) -> Iterator[Trial]:
    """Tells of the first failure at once, since a sweep can take days, and of their number at the end."""
    ended = failures = 0
    for trial in trials:
        if trial.error is not None and not failures:
            note(f"trial {trial.number} failed with {trial.error!r}")
        ended, failures = ended + 1, failures + (trial.error is not None)
        yield trial
    if failures:
        note(f"{failures} of {ended} trials failed; each has its `error`")
