"""Runs a training function on a gang of `mobula.train`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any

from ... import api, train
from ..._runtime.annotations import signature_of
from ..._runtime.errors import RemoteTraceback
from ..._runtime.reservations import reserve_for_process
from .._demands import accelerator_of, demand_of
from .._missing import getattr_of, lacks, refuse
from .._program import context
from ._checkpoint import Checkpoint
from ._config import RunConfig, ScalingConfig, UserCallback
from ._datasets import DataConfig, check_datasets, shardable
from ._result import RECORDS, Result, TrainingFailedError
from ._worker import Plan, Stored, remove, work

__getattr__ = getattr_of(__name__)

Listener = Callable[[dict[str, Any], Checkpoint | None], object]


class DataParallelTrainer:
    """Calls `train_loop_per_worker` on each worker, with `train_loop_config` if it has a parameter.

    Each worker gets an equal shard of `datasets`, which may also be pipelines. Raises `NotImplementedError`
    for any further option of Ray.
    """

    def __init__(
        self,
        train_loop_per_worker: Callable[..., Any],
        *,
        train_loop_config: Mapping[str, Any] | None = None,
        scaling_config: ScalingConfig | None = None,
        run_config: RunConfig | None = None,
        datasets: Mapping[str, Any] | None = None,
        dataset_config: DataConfig | None = None,
        resume_from_checkpoint: Checkpoint | None = None,
        **others: Any,
    ) -> None:
        refuse(type(self).__name__, others)
        self.train_loop_per_worker, self.train_loop_config = train_loop_per_worker, train_loop_config
        self.scaling_config, self.run_config = scaling_config or ScalingConfig(), run_config or RunConfig()
        self.datasets, self.resume_from_checkpoint = dict(datasets or {}), resume_from_checkpoint
        self.dataset_config = dataset_config or DataConfig()
        check_datasets(self.datasets, self.dataset_config)
        _takes_config(train_loop_per_worker)

    def fit(self) -> Result:
        """Trains, and continues an earlier run of the same name. Raises `TrainingFailedError` if it fails."""
        return self._fit(self.run_config._folder(type(self).__name__), None, None)

    def _fit(self, path: str, checkpoint: Checkpoint | None, on_report: Listener | None) -> Result:
        """Tune calls this with the folder of a trial. `on_report` gets the metrics of rank 0."""
        _check_run_config(self.run_config)
        failures = self.run_config.failure_config.max_failures
        with ExitStack() as stack:
            plan = self._plan(path, checkpoint)
            try:
                result = train.run(
                    work,
                    args=[plan],
                    restarts=sys.maxsize if failures == -1 else failures,
                    network=True,
                    checkpoints=os.path.join(path, RECORDS),
                    on_report=partial(self._announce, on_report),
                    **_placement(self.scaling_config, stack),
                )
            except Exception as error:
                if not _is_of_workers(error):
                    raise
                raise TrainingFailedError(f"the training in {path} has failed: {error!r}") from error
        remove((result.state() or Stored([], [])).dropped)
        return Result._of(path, result)

    def _plan(self, path: str, checkpoint: Checkpoint | None) -> Plan:
        function = self.train_loop_per_worker
        if _takes_config(function):
            function = partial(function, self.train_loop_config or {})
        caller = context()._replace(resources=self.scaling_config._amounts(), group=None, captures=False)
        first = checkpoint or self.resume_from_checkpoint
        return Plan(
            self._wrap(function),
            path,
            first,
            self.run_config.checkpoint_config,
            shardable(self.datasets, self.dataset_config),
            caller,
        )

    def _wrap(self, function: Callable[[], Any]) -> Callable[[], Any]:
        """A subclass adds what its library needs in each worker."""
        return function

    def _announce(self, on_report: Listener | None, report: train.Report) -> None:
        by_rank, checkpoint = report.metrics["by_rank"], report.metrics["checkpoint"]
        for callback in self.run_config.callbacks or ():
            callback.after_report(SimpleNamespace(run_config=self.run_config), by_rank, checkpoint)
        if on_report:
            on_report(by_rank[0], checkpoint)


def _takes_config(function: Callable[..., Any]) -> bool:
    signature = signature_of(function)
    try:
        signature.bind(*[None] * bool(signature.parameters))
    except TypeError as error:
        raise ValueError(f"the training function takes no argument, or only its config: {error}") from None
    return bool(signature.parameters)


def _check_run_config(config: RunConfig) -> None:
    keeping = config.checkpoint_config
    of_tune = {
        "stop": config.stop,
        "verbose": config.verbose,
        "progress_reporter": config.progress_reporter,
        "fail_fast": config.failure_config.fail_fast,
        "checkpoint_frequency": keeping.checkpoint_frequency,
        "checkpoint_at_end": keeping.checkpoint_at_end,
    }
    for name in (name for name, value in of_tune.items() if value):
        raise NotImplementedError(f"a trainer has no `{name}`: only Tune takes that")
    for callback in config.callbacks or ():
        if not isinstance(callback, UserCallback):
            raise NotImplementedError(f"a trainer calls only a `ray.train.UserCallback`, not {callback!r}")
        if hasattr(callback, "after_exception"):
            raise NotImplementedError(lacks("UserCallback.after_exception"))


def _placement(scaling: ScalingConfig, stack: ExitStack) -> dict[str, Any]:
    """Returns the options of `mobula.train.run`."""
    amounts = {**scaling._amounts(), **accelerator_of(scaling.accelerator_type)}
    demand, count = demand_of(amounts, None), scaling.num_workers
    if scaling.placement_strategy != "PACK":
        if not isinstance(count, int):
            raise NotImplementedError('a range of `num_workers` works only with the strategy "PACK"')
        layout: Any = scaling.placement_strategy.lower()
        pool = stack.enter_context(reserve_for_process([demand] * count, layout=layout))
        # The bundles have decided on the nodes.
        demand = {**demand, "node": None, "within": pool}
    return {**demand, "workers": count, "lenient": True}


def _is_of_workers(error: Exception) -> bool:
    is_remote = isinstance(error.__cause__, RemoteTraceback)
    return is_remote or isinstance(error, (api.WorkerCrashedError, api.ActorDiedError))
