"""Offers a worker's shard of a dataset, or that of a pipeline under the names of Ray's data iterators."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from ...train import Worker
from .._missing import refuse

FORMATS = {"default": "numpy", "numpy": "numpy", "pandas": "pandas", "pyarrow": "arrow"}


class DataConfig:
    """Names the datasets that are divided among the workers. Each worker gets the others whole.

    `execution_options` and `enable_shard_locality` have no effect.
    """

    def __init__(self, datasets_to_split: str | Sequence[str] = "all", **others: Any) -> None:
        refuse("DataConfig", others, ["execution_options", "enable_shard_locality"])
        if datasets_to_split != "all" and not isinstance(datasets_to_split, list):
            raise TypeError('`datasets_to_split` is "all" or a list of names')
        self.datasets_to_split = datasets_to_split


class Shard:
    """What `get_dataset_shard` returns for a pipeline. All workers have equally many rows."""

    def __init__(self, pipeline: Any, index: int, count: int) -> None:
        self._rows = pipeline.shard(index, count, equal=True)

    def iter_batches(
        self, *, batch_size: int = 256, batch_format: str = "default", drop_last: bool = False, **others: Any
    ) -> Batches:
        """Returns batches in the format "numpy", "pandas" or "pyarrow"."""
        refuse("iter_batches", others)
        if batch_format not in FORMATS:
            raise ValueError(f"`batch_format` is one of {', '.join(FORMATS)}, not {batch_format!r}")
        return Batches(partial(self._batches, batch_size, FORMATS[batch_format], drop_last))

    def iter_torch_batches(
        self, *, batch_size: int = 256, device: Any = "auto", drop_last: bool = False, **others: Any
    ) -> Batches:
        """Returns dictionaries of tensors, by default on this worker's device."""
        from .torch import _moved, get_device

        refuse("iter_torch_batches", others)
        move = partial(_moved, device=get_device() if device == "auto" else device)
        return Batches(lambda: map(move, self._batches(batch_size, "torch", drop_last)))

    def _batches(self, size: int, format: str, drop_last: bool) -> Iterator[Any]:
        for batch in self._rows.iter_batches(size, format=format):
            column = next(iter(batch.values())) if isinstance(batch, dict) else batch
            if len(column) == size or not drop_last:
                yield batch


class Batches:
    """Reads the rows again for each loop over it."""

    def __init__(self, read: Callable[[], Iterator[Any]]) -> None:
        self._read = read

    def __iter__(self) -> Iterator[Any]:
        return self._read()


def check_datasets(datasets: Mapping[str, Any], config: DataConfig) -> None:
    if not isinstance(config, DataConfig) or hasattr(config, "configure"):
        raise NotImplementedError("`dataset_config` must be a `ray.train.DataConfig` without `configure`")
    for name, rows in datasets.items():
        if not (hasattr(rows, "shard") and hasattr(rows, "iter_batches")) and not _is_of_ray_data(rows):
            raise TypeError(f"the dataset {name!r} must come from `ray.data`, or be a pipeline of Mobula")


def shardable(datasets: Mapping[str, Any], config: DataConfig) -> dict[str, Any]:
    """Returns each dataset in the form that the workers get, and whether it is divided."""

    def sent(rows: Any, is_divided: bool) -> tuple[Any, bool]:
        if _is_of_ray_data(rows):
            rows = rows._shards(is_equal=True) if is_divided else rows._portable().iterator()
        return rows, is_divided

    named = config.datasets_to_split
    return {name: sent(rows, named == "all" or name in named) for name, rows in datasets.items()}


def shards_of(datasets: Mapping[str, tuple[Any, bool]], me: Worker) -> dict[str, Any]:
    # The workers of each attempt count their epochs from the start.
    attempt = (
        me.gather(os.urandom(8))[0] if any(hasattr(it, "dealer") for it, _ in datasets.values()) else None
    )

    def shard(rows: Any, is_divided: bool) -> Any:
        if hasattr(rows, "dealer"):
            return rows.shard(me.rank, me.size, attempt)
        if not hasattr(rows, "shard"):
            return rows
        return Shard(rows, me.rank, me.size) if is_divided else Shard(rows, 0, 1)

    return {name: shard(*dataset) for name, dataset in datasets.items()}


def _is_of_ray_data(rows: Any) -> bool:
    return hasattr(rows, "_shards")
