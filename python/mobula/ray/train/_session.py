"""The functions that a training function calls."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

from .._missing import lacks
from ._checkpoint import Checkpoint


class TrainContext(NamedTuple):
    """The place of a worker among the others, from the variables of torchrun."""

    #: The folder of the run.
    path: str

    def get_experiment_name(self) -> str:
        return os.path.basename(self.path)

    def get_world_size(self) -> int:
        return int(os.environ["WORLD_SIZE"])

    def get_world_rank(self) -> int:
        return int(os.environ["RANK"])

    def get_local_world_size(self) -> int:
        return int(os.environ["LOCAL_WORLD_SIZE"])

    def get_local_rank(self) -> int:
        return int(os.environ["LOCAL_RANK"])

    def get_node_rank(self) -> int:
        return int(os.environ["GROUP_RANK"])

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(lacks(f"TrainContext.{name}"))


class Session(Protocol):
    """A worker of a trainer, or a trial of Tune."""

    @property
    def checkpoint(self) -> Checkpoint | None: ...
    @property
    def context(self) -> Any: ...
    def report(self, metrics: dict[str, Any], checkpoint: Checkpoint | None) -> None: ...


#: The session of this process.
current: Session | None = None


def report(metrics: Mapping[str, Any], checkpoint: Checkpoint | None = None) -> None:
    """Reports metrics, and copies a checkpoint into the folder of the run.

    It waits for the other workers, so all must call it equally often. Their files make one checkpoint.
    """
    if not isinstance(metrics, Mapping):
        raise TypeError(f"`metrics` must be a dictionary, not {type(metrics).__name__}")
    if checkpoint is not None and not isinstance(checkpoint, Checkpoint):
        raise TypeError(f"`checkpoint` must come from `Checkpoint.from_directory`, unlike {checkpoint!r}")
    required("report").report(dict(metrics), checkpoint)


def get_checkpoint() -> Checkpoint | None:
    """Returns the newest checkpoint, or None at the first start."""
    return required("get_checkpoint").checkpoint


def get_context() -> Any:
    """Returns the `TrainContext` of this worker, or the context of this trial."""
    return required("get_context").context


def get_dataset_shard(dataset_name: str = "train") -> Any:
    """Returns this worker's part of one of the trainer's `datasets`. Raises `KeyError` for another name."""
    shards = getattr(required("get_dataset_shard"), "shards", {})
    if dataset_name not in shards:
        raise KeyError(f"the trainer has no dataset {dataset_name!r}: its `datasets` are {list(shards)}")
    return shards[dataset_name]


def required(function: str) -> Session:
    if current is None:
        raise RuntimeError(f"`{function}` of Ray Train works only in a function that a trainer or Tune runs")
    return current
