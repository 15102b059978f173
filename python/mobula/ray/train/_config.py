"""The settings of a run."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from ..._runtime.notes import note
from .._missing import lacks, refuse
from ..util import log_once
from ._checkpoint import Checkpoint, local_path

STORAGE_DEFAULT = "~/ray_results"
STRATEGIES = ("PACK", "SPREAD", "STRICT_PACK", "STRICT_SPREAD")

Saved = tuple[Checkpoint, dict[str, Any]]


@dataclass
class ScalingConfig:
    """The number of workers, or a pair of the fewest and the most, and what each of them needs.

    A worker needs one core, or with `use_gpu` one GPU, unless `resources_per_worker` says otherwise.
    """

    num_workers: int | tuple[int, int] = 1
    use_gpu: bool = False
    resources_per_worker: Mapping[str, float] | None = None
    placement_strategy: str = "PACK"
    accelerator_type: str | None = None
    trainer_resources: Mapping[str, float] | None = None

    def __post_init__(self) -> None:
        if self.trainer_resources and any(self.trainer_resources.values()):
            raise NotImplementedError(lacks("ScalingConfig(trainer_resources=)"))

    def _amounts(self) -> dict[str, float]:
        """Returns the resources of a worker. Until a run begins, fields may be the search space of Tune."""
        if isinstance(self.num_workers, int) and self.num_workers < 1:
            raise ValueError(f"`num_workers` must be at least 1, not {self.num_workers}")
        if self.placement_strategy not in STRATEGIES:
            raise ValueError(f"`placement_strategy` is one of {STRATEGIES}, not {self.placement_strategy!r}")
        default = {} if self.use_gpu else {"CPU": 1}
        given = default if self.resources_per_worker is None else self.resources_per_worker
        amounts: dict[str, float] = {"GPU": int(self.use_gpu), **given}
        if bool(amounts["GPU"]) != bool(self.use_gpu):
            raise ValueError("`use_gpu` contradicts the GPUs in `resources_per_worker`: change one of them")
        return amounts


@dataclass
class FailureConfig:
    """How often the workers start again after a failure; -1 means without a limit. A drain is no failure."""

    max_failures: int = 0
    #: Only Tune has this.
    fail_fast: bool | str = False

    def __post_init__(self) -> None:
        if not isinstance(self.max_failures, int) or self.max_failures < -1:
            raise ValueError(
                f"`max_failures` is a whole number or -1 for no limit, not {self.max_failures!r}"
            )


@dataclass
class CheckpointConfig:
    """Which checkpoints remain: the newest `num_to_keep`, or the best by a metric and also the newest one."""

    num_to_keep: int | None = None
    checkpoint_score_attribute: str | None = None
    checkpoint_score_order: str = "max"
    #: Only the classes of Tune have these.
    checkpoint_frequency: int = 0
    checkpoint_at_end: bool | None = None

    def __post_init__(self) -> None:
        if self.num_to_keep is not None and self.num_to_keep < 1:
            raise ValueError(f"`num_to_keep` must be None or at least 1, not {self.num_to_keep!r}")
        check_mode(self.checkpoint_score_order, "checkpoint_score_order")

    def _kept(self, saved: Sequence[Saved]) -> list[Saved]:
        """Returns the checkpoints that remain, with their metrics. They are in the order of their age."""
        if self.num_to_keep is None:
            return list(saved)
        metric, mode = self.checkpoint_score_attribute, self.checkpoint_score_order
        if metric is not None and metric not in (newest := saved[-1][1]) and log_once(f"unscored {metric}"):
            lack = f"a report lacks the `checkpoint_score_attribute` {metric!r}"
            note(f"{lack}, so its checkpoint counts as the worst: it has {', '.join(newest)}")
        ranked = sorted(range(len(saved)), key=lambda index: score(saved[index][1], metric, mode))
        kept = {*ranked[-self.num_to_keep :], len(saved) - 1}
        return [entry for index, entry in enumerate(saved) if index in kept]


@dataclass
class RunConfig:
    """Where a run keeps its checkpoints, which is `storage_path/name`, and what it does after a failure.

    The default path is `~/ray_results`. A run whose folder has checkpoints continues from the newest one.
    """

    name: str | None = None
    storage_path: str | os.PathLike[str] | None = None
    failure_config: FailureConfig = field(default_factory=FailureConfig)
    checkpoint_config: CheckpointConfig = field(default_factory=CheckpointConfig)
    callbacks: Sequence[Any] | None = None
    #: Only Tune has these.
    stop: Any = None
    verbose: int | None = None
    #: These are refused, except that Tune takes a `progress_reporter`.
    storage_filesystem: None = None
    sync_config: None = None
    progress_reporter: Any = None
    log_to_file: bool = False

    def __post_init__(self) -> None:
        refused = "storage_filesystem", "sync_config", "log_to_file"
        refuse("RunConfig", {name: getattr(self, name) for name in refused})
        self.storage_path = local_path(self.storage_path or STORAGE_DEFAULT)
        self.failure_config = self.failure_config or FailureConfig()
        self.checkpoint_config = self.checkpoint_config or CheckpointConfig()

    def _folder(self, prefix: str) -> str:
        """Returns the folder of the run. Without a name, each call returns a new folder."""
        storage = local_path(self.storage_path or STORAGE_DEFAULT)
        return os.path.join(storage, self.name or f"{prefix}_{timestamp()}")


class UserCallback:
    """The base of the `callbacks` of a trainer, which run in the process that has called `fit`."""

    def after_report(
        self, run_context: Any, metrics: list[dict[str, Any]], checkpoint: Checkpoint | None
    ) -> None:
        """Gets the metrics of each worker by rank, and the stored checkpoint."""


def check_mode(mode: object, name: str) -> None:
    if mode not in ("min", "max"):
        raise ValueError(f'`{name}` must be "min" or "max", not {mode!r}')


def score(metrics: Mapping[str, Any], metric: str | None, mode: str) -> float:
    """Returns a number that is larger for better metrics. A missing value and NaN are the worst."""
    value = None if metric is None else metrics.get(metric)
    if value is None or math.isnan(value):
        return -math.inf
    return float(value if mode == "max" else -value)


def timestamp() -> str:
    return f"{datetime.now():%Y-%m-%d_%H-%M-%S.%f}"
