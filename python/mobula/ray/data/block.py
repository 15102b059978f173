"""What a `Datasource`, a `Datasink` or an aggregation needs to know about blocks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from .._missing import getattr_of
from . import _formats

#: The blocks that a program gets are tables of pyarrow. The blocks that it gives may also be data frames.
Block = Any


@dataclass
class BlockMetadata:
    """What is known about the result of a `ReadTask` before it runs. Only `num_rows` has an effect."""

    num_rows: int | None = None
    size_bytes: int | None = None
    exec_stats: Any = None
    input_files: Sequence[str] | None = None
    schema: Any = None


class BlockAccessor:
    """Converts a block."""

    def __init__(self, block: Block) -> None:
        self._table = _formats.table_of_batch(block)

    @classmethod
    def for_block(cls, block: Block) -> BlockAccessor:
        """Takes a table or a data frame."""
        return cls(block)

    @staticmethod
    def batch_to_block(batch: Any) -> Block:
        """Also takes a dictionary of columns, and returns a table."""
        return _formats.table_of_batch(batch)

    def num_rows(self) -> int:
        return len(self._table)

    def size_bytes(self) -> int:
        return int(self._table.nbytes)

    def schema(self) -> Any:
        return self._table.schema

    def iter_rows(self, public_row_format: bool = True) -> Iterator[dict[str, Any]]:
        return iter(_formats.rows_of(self._table))

    def to_arrow(self) -> Any:
        return self._table

    def to_pandas(self) -> Any:
        return _formats.batch_of(self._table, "pandas")

    def to_numpy(self, columns: str | list[str] | None = None) -> Any:
        """Returns the array of one column, or a dictionary for a list of them or for all."""
        if isinstance(columns, str):
            return self.to_numpy([columns])[columns]
        return _formats.batch_of(self._table if columns is None else self._table.select(columns), "numpy")


__getattr__ = getattr_of(__name__)
