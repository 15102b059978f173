"""Translates the calls of a training function into those of a worker of `mobula.train`."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from typing import Any, NamedTuple

from ...train import Worker
from .._program import Context, enter
from . import _session
from ._checkpoint import Checkpoint
from ._config import CheckpointConfig, Saved, timestamp
from ._datasets import shards_of

# The folder, within that of a run, for the checkpoint that the workers are still copying.
DRAFTS = ".unfinished"


class Plan(NamedTuple):
    function: Callable[[], Any]
    #: The folder of the run.
    path: str
    #: The checkpoint to start from, unless the run has one of its own.
    first: Checkpoint | None
    keeping: CheckpointConfig
    datasets: dict[str, Any]
    caller: Context


class Stored(NamedTuple):
    """The state of the gang. The files themselves go straight from the workers to the folder of the run."""

    kept: list[Saved]
    #: These are removed only with the next state, because a restart may still return to the previous one.
    dropped: list[Checkpoint]


def work(me: Worker, plan: Plan) -> None:
    enter(plan.caller)
    if me.rank == 0:
        # An earlier attempt may have failed in a report.
        shutil.rmtree(os.path.join(plan.path, DRAFTS), ignore_errors=True)
    _session.current = WorkerSession(me, plan)
    plan.function()


def remove(checkpoints: list[Checkpoint]) -> None:
    for checkpoint in checkpoints:
        # An earlier attempt may have removed it.
        shutil.rmtree(checkpoint.path, ignore_errors=True)


class WorkerSession:
    def __init__(self, me: Worker, plan: Plan) -> None:
        self.me, self.plan, self.step = me, plan, me.first_step
        self.stored: Stored = me.restored or Stored([], [])
        self.context = _session.TrainContext(plan.path)
        self.shards = shards_of(plan.datasets, me)

    @property
    def checkpoint(self) -> Checkpoint | None:
        if not self.stored.kept:
            return self.plan.first
        if not os.path.isdir((newest := self.stored.kept[-1][0]).path):
            remedy = "if it was deleted, use a new `name` and pass an older one as `resume_from_checkpoint`"
            raise FileNotFoundError(f"{os.uname().nodename} has no checkpoint {newest.path}: {remedy}")
        return newest

    def report(self, metrics: dict[str, Any], checkpoint: Checkpoint | None) -> None:
        by_rank, names = zip(*self.me.gather((metrics, checkpoint and f"checkpoint_{timestamp()}")))
        name, dropped = next(filter(None, names), None), self.stored.dropped
        saved = None if name is None else self._store(checkpoint, name, by_rank[0])
        if self.me.rank == 0:
            remove(dropped if saved else [])
            self.me.report(self.step, state=saved and self.stored, by_rank=list(by_rank), checkpoint=saved)
        if saved:
            # A worker that fails from here on must not end rank 0 before that has reported the state.
            self.me.gather()
        self.step += 1

    def _store(self, own: Checkpoint | None, name: str, metrics: dict[str, Any]) -> Checkpoint:
        """Returns when all workers have copied their files."""
        saved = Checkpoint(os.path.join(self.plan.path, name))
        draft = os.path.join(self.plan.path, DRAFTS, name)
        # The driver has made this folder.
        if (own or self.me.rank == 0) and not os.path.isdir(self.plan.path):
            missing = f"{os.uname().nodename} has no folder {self.plan.path}"
            raise FileNotFoundError(f"{missing}: name a `storage_path` that all hosts share")
        if own:
            own.to_directory(draft)
        self.me.gather()
        if self.me.rank == 0:
            os.rename(draft, saved.path)
        candidates = [*self.stored.kept, (saved, metrics)]
        kept = self.plan.keeping._kept(candidates)
        remaining = {checkpoint for checkpoint, _ in kept}
        self.stored = Stored(kept, [it for it, _ in candidates if it not in remaining])
        return saved
