"""Starts and restores experiments."""

from __future__ import annotations

import os
import random
import sys
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from ..._runtime.notes import note
from ..._sweeps.bounds import difference
from ..._sweeps.searches import is_plain
from ..._sweeps.storage import pickled_if_possible
from ...sweeps import Failed, load
from .._missing import getattr_of, refuse
from ..train import RunConfig
from ..train._checkpoint import local_path
from ..train._config import check_mode
from ._experiment import Experiment
from ._folder import SETTINGS, Folder
from ._trainables import Wrapped
from .result_grid import ResultGrid
from .search import BasicVariantGenerator, ConcurrencyLimiter
from .search._spaces import Path, bounds, constants, filled, name_of

__getattr__ = getattr_of(__name__)


@dataclass
class TuneConfig:
    """What to optimize, and how. With `num_samples=-1`, only the time budget or a stopper ends it."""

    mode: str | None = None
    metric: str | None = None
    search_alg: Any = None
    scheduler: Any = None
    num_samples: int = 1
    max_concurrent_trials: int | None = None
    time_budget_s: float | timedelta | None = None
    #: Whether a process runs further trials. Each still gets a new instance of a `Trainable`.
    reuse_actors: bool = False
    #: These are refused.
    trial_name_creator: None = None
    trial_dirname_creator: None = None

    def __post_init__(self) -> None:
        if self.mode is not None:
            check_mode(self.mode, "mode")
        if self.num_samples < 1 and self.num_samples != -1:
            raise ValueError(f"`num_samples` must be at least 1, or -1 for no limit, not {self.num_samples}")
        refuse("TuneConfig", {name: value for name, value in vars(self).items() if name.endswith("_creator")})


class Tuner:
    """Runs a function, a `Trainable` class or a trainer with configurations from `param_space`."""

    def __init__(
        self,
        trainable: Any,
        *,
        param_space: dict[str, Any] | None = None,
        tune_config: TuneConfig | None = None,
        run_config: RunConfig | None = None,
    ) -> None:
        self._trainable = Wrapped.of(trainable)
        self._space, self._config = param_space or {}, tune_config or TuneConfig()
        self._run_config = run_config or (trainable.run_config if self._trainable.is_trainer else RunConfig())
        if not isinstance(self._space, dict):
            raise TypeError(f"`param_space` must be a dictionary, not {type(param_space).__name__}")
        self._folder: Folder | None = None
        self._failed: Failed = "keep"
        #: Whether the folder has other settings than this tuner.
        self._is_changed = False

    @classmethod
    def can_restore(cls, path: str | os.PathLike[str]) -> bool:
        """Whether an experiment has begun in this folder, which is its `storage_path/name`."""
        return os.path.isfile(os.path.join(local_path(path), SETTINGS))

    @classmethod
    def restore(
        cls,
        path: str | os.PathLike[str],
        trainable: Any,
        resume_unfinished: bool = True,
        resume_errored: bool = False,
        restart_errored: bool = False,
        param_space: dict[str, Any] | None = None,
        **others: Any,
    ) -> Tuner:
        """Returns a tuner whose `fit` continues the experiment in a folder, with the settings that it had.

        Unfinished trials continue from their checkpoints. Failed trials do so with `resume_errored`, and
        start over with `restart_errored`. A `param_space` with references must be passed again. Raises
        `RuntimeError` if the folder has no experiment. It has pickles, so restore only what you trust.
        """
        refuse("Tuner.restore", others)
        if not resume_unfinished:
            raise NotImplementedError(
                "mobula.ray resumes all unfinished trials: to only read, use `get_results`"
            )
        folder, settings = Folder.read(local_path(path))
        earlier, earlier_bounds = settings.pop("constants", None), settings.pop("bounds", None)
        if param_space is not None:
            if earlier_bounds is None:
                earlier_bounds = dict(bounds(settings.get("param_space", param_space)))
            if problem := difference(earlier_bounds, dict(bounds(param_space))):
                raise ValueError(f"the experiment in {folder.path} has drawn {problem}: start a new one")
            settings["param_space"] = _with_constants(param_space, earlier)
        for name in ("param_space", "tune_config", "run_config"):
            if name not in settings:
                remedy = "pass it to `restore`" if name == "param_space" else "start a new experiment"
                raise ValueError(f"the `{name}` of {folder.path} could not be stored: {remedy}")
        tuner = cls(trainable, **settings)
        tuner._folder = folder
        tuner._failed = "restart" if restart_errored else "continue" if resume_errored else "keep"
        return tuner

    def fit(self) -> ResultGrid:
        """Runs the trials. Trials that fail have their `error` in the result, and raise nothing."""
        name = self._trainable.name
        folder = self._folder or Folder(self._run_config._folder(name), os.urandom(4).hex(), name, _seed())
        experiment = Experiment(self._trainable, self._space, self._config, self._run_config, folder)
        settings = {"tune_config": self._config, "run_config": self._run_config}
        if self._folder is None:
            # These two can be stored even if the space cannot.
            parts = {"constants": dict(constants(self._space)), "bounds": dict(bounds(self._space))}
            folder.write({**settings, "param_space": self._space, **parts})
            self._folder = folder
        elif self._is_changed:
            # Settings that cannot be stored leave the earlier ones in place.
            storable = {name: it for name, it in settings.items() if pickled_if_possible(it)}
            folder.write({**Folder.read(folder.path)[1], **storable})
        return ResultGrid(experiment.run(self._failed), self._space, folder, self._config)

    def get_results(self) -> ResultGrid:
        """Returns what the trials have stored so far. Raises `RuntimeError` before `fit` or `restore`."""
        if self._folder is None:
            raise RuntimeError("there are no results yet: call `fit`, or use `Tuner.restore`")
        return ResultGrid(load(self._folder.sweep_path), self._space, self._folder, self._config)

    def _change(self, config: TuneConfig, run_config: RunConfig) -> None:
        """Replaces the settings of a restored experiment, whose trials no other searcher could repeat."""
        if (earlier := _searcher_of(self._config.search_alg)) != _searcher_of(config.search_alg):
            raise ValueError(f"the experiment has begun with a `{earlier}`: keep it, or use another `name`")
        self._config, self._run_config, self._is_changed = config, run_config, True


def _searcher_of(search_alg: Any) -> str:
    if isinstance(search_alg, ConcurrencyLimiter):
        return _searcher_of(search_alg.searcher)
    return type(search_alg or BasicVariantGenerator()).__name__


def _with_constants(space: dict[str, Any], earlier: dict[Path, Any] | None) -> Any:
    """The stored trials have run with the earlier constants, and their results must say so."""
    if earlier is None:
        return space
    # The folders of 0.4.0 have only the plain constants.
    given = {path: it for path, it in constants(space) if is_plain(it) or path in earlier}
    if earlier == given:
        return space
    if paths := earlier.keys() ^ given.keys():
        names = ", ".join(sorted(map(name_of, paths)))
        raise ValueError(f"the `param_space` differs from the stored one in {names}: start a new experiment")
    names = ", ".join(name_of(path) for path in earlier if earlier[path] != given[path])
    note(f"a restored experiment keeps its earlier values of {names}: start a new one to change them")
    return filled(space, earlier)


def _seed() -> int:
    """Programs make their samples repeatable with `numpy.random.seed`."""
    numpy = sys.modules.get("numpy.random")
    return int(numpy.randint(2**31 - 1) if numpy else random.getrandbits(31))
