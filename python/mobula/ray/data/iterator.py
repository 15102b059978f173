"""Iterates over the rows of a dataset, or of a worker's shard of one."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import numpy

from ..._data.tables import pa
from .._missing import getattr_of, lacks, refuse
from . import _formats
from ._blocks import Block, batches, run_rows
from ._plans import Plan

if TYPE_CHECKING:
    from .dataset import Dataset

# The stages of a dataset work ahead by themselves.
_HINTS = ["prefetch_batches"]


class DataIterator:
    """Rows that are computed again for each loop over them."""

    def __init__(self, tables: Callable[[], Iterable[pa.Table]]) -> None:
        self._tables = tables

    def iter_rows(self) -> Iterable[dict[str, Any]]:
        """Returns the rows as dictionaries."""

        def rows() -> Iterator[dict[str, Any]]:
            for table in self._tables():
                for run in batches([table], run_rows(table)):
                    yield from _formats.rows_of(run)

        return _Repeatable(rows)

    def iter_batches(
        self,
        *,
        batch_size: int | None = 256,
        batch_format: str | None = "default",
        drop_last: bool = False,
        local_shuffle_buffer_size: int | None = None,
        local_shuffle_seed: int | None = None,
        **others: Any,
    ) -> Iterable[Any]:
        """Returns batches in the format "numpy", "pandas" or "pyarrow".

        Only the last batch can be shorter.
        """
        refuse("iter_batches", others, _HINTS)
        _formats.check_format(batch_format)
        if batch_size is not None and batch_size < 1:
            raise ValueError("`batch_size` must be at least 1")

        def converted() -> Iterator[Any]:
            tables = (table for table in self._tables() if table.num_rows)
            if local_shuffle_buffer_size:
                random = numpy.random.default_rng(local_shuffle_seed)
                buffers = batches(tables, local_shuffle_buffer_size)
                tables = (table.take(random.permutation(table.num_rows)) for table in buffers)
            for table in tables if batch_size is None else batches(tables, batch_size):
                if not drop_last or batch_size in (None, table.num_rows):
                    yield _formats.batch_of(table, batch_format)

        return _Repeatable(converted)

    def iter_torch_batches(
        self,
        *,
        dtypes: Any = None,
        device: Any = "auto",
        collate_fn: Callable[[Any], Any] | None = None,
        **options: Any,
    ) -> Iterable[Any]:
        """Returns dictionaries of tensors, or what `collate_fn` makes of each batch of numpy.

        In a worker of Ray Train, tensors are on its device. The other options are those of `iter_batches`.
        """
        import torch

        from ..train import _session
        from ..train.torch import _moved, get_device

        if collate_fn is not None and dtypes is not None:
            raise ValueError("`dtypes` has no effect with `collate_fn`: convert the types in that function")
        arrays = self.iter_batches(batch_format="numpy", **options)

        def tensor(name: str, column: Any) -> Any:
            if column.dtype.kind not in "biufc":
                remedy = "drop it, or pass a `collate_fn`"
                raise TypeError(f"the column `{name}` has no numbers of one shape: {remedy}")
            return torch.tensor(column, dtype=dtypes.get(name) if isinstance(dtypes, Mapping) else dtypes)

        def tensors() -> Iterator[Any]:
            target = (
                device if device != "auto" else get_device() if hasattr(_session.current, "shards") else None
            )
            for batch in arrays:
                made = (
                    collate_fn(batch)
                    if collate_fn
                    else {name: tensor(name, it) for name, it in batch.items()}
                )
                yield made if target is None else _moved(made, target)

        return _Repeatable(tensors)

    def materialize(self) -> Dataset:
        """Reads the rows once, and keeps them in the object store."""
        from .dataset import MaterializedDataset

        return MaterializedDataset(Plan.of(map(Block.stored, self._tables())))

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(lacks(f"DataIterator.{name}"))


class _Repeatable:
    def __init__(self, read: Callable[[], Iterator[Any]]) -> None:
        self._read = read

    def __iter__(self) -> Iterator[Any]:
        return self._read()


__getattr__ = getattr_of(__name__)
