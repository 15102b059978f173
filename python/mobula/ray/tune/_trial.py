"""Runs a trainable as the objective of a sweep."""

from __future__ import annotations

import copy
import os
import pickle
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from ..._sweeps.worker import Reporter, Stopped, snapshot
from .._program import Context, enter
from ..train import Checkpoint, CheckpointConfig, RunConfig, _session
from ._folder import FINAL_CHECKPOINT, Folder
from ._metrics import DEFAULT_METRIC
from ._trainables import Trainable, Wrapped
from .callback import Callback
from .search._spaces import filled

#: The file in a checkpoint that has the dictionary which `save_checkpoint` has returned.
DICTIONARY = "dictionary.pickle"


class TuneContext(NamedTuple):
    """What a trial knows about itself."""

    folder: Folder
    number: int

    def get_experiment_name(self) -> str:
        return os.path.basename(self.folder.path)

    def get_trial_id(self) -> str:
        return self.folder.trial_id(self.number)

    def get_trial_name(self) -> str:
        return os.path.basename(self.get_trial_dir())

    def get_trial_dir(self) -> str:
        return self.folder.trial_path(self.number)


@dataclass
class Objective:
    """What all trials of an experiment run."""

    trainable: Wrapped
    param_space: dict[str, Any]
    folder: Folder
    checkpoint_config: CheckpointConfig
    context: Context
    changes_directory: bool

    def __call__(self, me: Reporter, params: Mapping[Any, Any]) -> None:
        enter(self.context)
        config, target = filled(self.param_space, params), self.trainable.target
        session = _Session(me, self)
        with ExitStack() as stack:
            if self.changes_directory:
                stack.callback(os.chdir, os.getcwd())
                os.chdir(session.path)
            stack.callback(setattr, _session, "current", None)
            _session.current = session
            if self.trainable.is_trainer:
                _run_trainer(target, config, session)
            elif isinstance(target, type):
                _run_class(self.trainable, config, session)
            else:
                _run_function(self.trainable, config, session)


class _Session:
    """Is behind `tune.report`. The state of a trial has the name and the metrics of each checkpoint."""

    def __init__(self, me: Reporter, objective: Objective) -> None:
        self.me, self.folder, self.config = me, objective.folder, objective.checkpoint_config
        self.context = TuneContext(self.folder, me.number)
        self.path = self.context.get_trial_dir()
        self.saved = [(Checkpoint(f"{self.path}/{name}"), metrics) for name, metrics in me.restored or ()]
        if not self.saved:
            # A trial that starts over must not find the files of its earlier attempt.
            self.folder.clear_trial(me.number)
        os.makedirs(self.path, exist_ok=True)
        self.total_s = self.saved[-1][1]["time_total_s"] if self.saved else 0.0
        self.reported_at = time.monotonic()

    @property
    def checkpoint(self) -> Checkpoint | None:
        return self.saved[-1][0] if self.saved else None

    def report(self, metrics: dict[str, Any], checkpoint: Checkpoint | None) -> None:
        if checkpoint is not None:
            newest = self.saved[-1][1]["checkpoint_dir_name"] if self.saved else "checkpoint_-1"
            checkpoint = self.store(checkpoint, f"checkpoint_{int(newest.rpartition('_')[2]) + 1:06}")
        self.report_stored(metrics, checkpoint)

    def store(self, checkpoint: Checkpoint, name: str) -> Checkpoint:
        self.folder.check_shared()
        # An attempt that has died may have left a part of it.
        shutil.rmtree(f"{self.path}/{name}", ignore_errors=True)
        return Checkpoint(checkpoint.to_directory(f"{self.path}/{name}"))

    def report_stored(self, metrics: dict[str, Any], checkpoint: Checkpoint | None) -> None:
        """Does not return if the trial is stopped."""
        result = self._result(metrics, checkpoint)
        if checkpoint is None:
            return self.me.report(result=result)
        before = [*self.saved, (checkpoint, result)]
        self.saved = self.config._kept(before)
        state = [(os.path.basename(kept.path), its) for kept, its in self.saved]
        dropped = {it.path for it, _ in before} - {it.path for it, _ in self.saved}
        # Only once the driver has the new state does nothing need the dropped checkpoints.
        try:
            self.me.report(result=result, state=state)
        except Stopped:
            _remove(dropped)
            raise
        _remove(dropped)

    def _result(self, metrics: dict[str, Any], checkpoint: Checkpoint | None) -> dict[str, Any]:
        began, self.reported_at = self.reported_at, time.monotonic()
        self.total_s += self.reported_at - began
        return {
            "done": False,
            "timestamp": int(time.time()),
            "training_iteration": self.me.steps + 1,
            **snapshot(metrics),
            "checkpoint_dir_name": checkpoint and os.path.basename(checkpoint.path),
            "trial_id": self.context.get_trial_id(),
            "time_this_iter_s": self.reported_at - began,
            "time_total_s": self.total_s,
            "pid": os.getpid(),
            "hostname": os.uname().nodename,
        }


def _run_function(function: Wrapped, config: dict[str, Any], session: _Session) -> None:
    returned = function(config)
    for result in returned if isinstance(returned, Iterator) else [returned]:
        if result is not None:
            session.report(dict(result) if isinstance(result, Mapping) else {DEFAULT_METRIC: result}, None)


def _run_class(kind: Wrapped, config: dict[str, Any], session: _Session) -> None:
    trainable: Trainable = kind.target()
    trainable.config, trainable.trial_id = config, session.context.get_trial_id()
    trainable.logdir, trainable.iteration = session.path, session.me.steps
    trainable.setup(config, **kind.parameters)
    try:
        if session.checkpoint:
            file = Path(session.checkpoint.path, DICTIONARY)
            trainable.load_checkpoint(pickle.loads(file.read_bytes()) if file.exists() else str(file.parent))
        _step_until_stopped(trainable, session)
    finally:
        trainable.cleanup()


def _step_until_stopped(trainable: Trainable, session: _Session) -> None:
    frequency, at_end = session.config.checkpoint_frequency, session.config.checkpoint_at_end
    if at_end is None:
        at_end = type(trainable).save_checkpoint is not Trainable.save_checkpoint
    while True:
        metrics = trainable.step()
        trainable.iteration += 1
        is_due = metrics.get("should_checkpoint") or (frequency and trainable.iteration % frequency == 0)
        with tempfile.TemporaryDirectory() as folder:
            try:
                session.report(metrics, _saved(trainable, folder) if is_due else None)
            except Stopped:
                if at_end and not is_due:
                    session.store(_saved(trainable, folder), FINAL_CHECKPOINT)
                raise


def _saved(trainable: Trainable, folder: str) -> Checkpoint:
    returned = trainable.save_checkpoint(folder)
    if isinstance(returned, dict):
        Path(folder, DICTIONARY).write_bytes(pickle.dumps(returned))
    return Checkpoint(folder)


def _run_trainer(trainer: Any, config: dict[str, Any], session: _Session) -> None:
    trainer = copy.copy(trainer)
    if "train_loop_config" in config:
        trainer.train_loop_config = _merged(trainer.train_loop_config, config["train_loop_config"])
    trainer.scaling_config = config.get("scaling_config", trainer.scaling_config)
    own = trainer.run_config.callbacks or ()
    # The sweep restarts the trial, and the session decides which checkpoints remain.
    trainer.run_config = RunConfig(callbacks=[it for it in own if not isinstance(it, Callback)])
    trainer._fit(session.path, session.checkpoint, session.report_stored)


def _merged(base: Any, changes: Any) -> Any:
    if not (isinstance(base, Mapping) and isinstance(changes, Mapping)):
        return changes
    return {**base, **{name: _merged(base.get(name), value) for name, value in changes.items()}}


def _remove(folders: set[str]) -> None:
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
