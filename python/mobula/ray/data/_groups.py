"""Finds the rows of a table that have equal keys, and sorts by keys."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy
import pyarrow.compute as pc

from ..._data.tables import pa
from ._blocks import slices
from ._formats import OBJECT, PATH


class Groups:
    """Numbers the groups in the order in which they first appear. Without keys, there is one."""

    def __init__(self, table: pa.Table, keys: Sequence[str]) -> None:
        #: The group of each row.
        self.ids = numpy.zeros(len(table), "int64")
        for column in keys_of(table, keys).columns:
            codes = pc.dictionary_encode(column.combine_chunks(), null_encoding="encode")
            pairs = self.ids * len(codes.dictionary) + codes.indices.to_numpy()
            self.ids = pc.dictionary_encode(pairs).indices.to_numpy().astype("int64")
        self.sizes = numpy.bincount(self.ids)

    def reduce(self, values: Any, function: str, options: Any = None) -> Any:
        """Returns the result of one of pyarrow's aggregations for each group."""
        if pa.types.is_null(values.type) and function != "count":
            return pa.nulls(len(self.sizes))
        grouped = pa.table({"id": self.ids, "value": values}).group_by("id", use_threads=False)
        return grouped.aggregate([("value", function, options)]).sort_by("id")[f"value_{function}"]

    def firsts(self, table: pa.Table, names: Sequence[str]) -> dict[str, pa.ChunkedArray]:
        """Returns these columns for the first row of each group."""
        rows = self.reduce(pa.array(numpy.arange(len(table))), "min") if names else None
        return {name: table[name].take(rows) for name in names}

    def each(self, table: pa.Table) -> Iterator[pa.Table]:
        is_sorted = (numpy.diff(self.ids) >= 0).all()
        return slices(table if is_sorted else table.take(self.ids.argsort(kind="stable")), self.sizes)


def having(table: pa.Table, names: Sequence[str]) -> pa.Table:
    """Raises `ValueError` for a missing column, unless there are no rows, whose columns may be unknown."""
    for name in names:
        if name not in table.column_names:
            if len(table):
                raise ValueError(f"there's no such column as {name!r}: the columns are {table.column_names}")
            table = table.append_column(name, pa.nulls(0))
    return table


def keys_of(table: pa.Table, keys: Sequence[str]) -> pa.Table:
    """Returns these columns in types that pyarrow can compare, with their positions as names."""
    table = having(table, keys)
    return pa.table({str(index): comparable(key, table[key]) for index, key in enumerate(keys)})


def comparable(name: str, column: pa.ChunkedArray) -> pa.ChunkedArray:
    if column.type == OBJECT:
        raise TypeError(f"`{name}` has objects or values of several types, which cannot be compared")
    if column.type == PATH:
        return column.flatten()[0]
    if pa.types.is_dictionary(column.type):
        return column.cast(column.type.value_type)
    return column.cast(pa.bool_()) if pa.types.is_null(column.type) else column


def order_of(table: pa.Table, keys: Sequence[str], descending: Sequence[bool] = ()) -> Any:
    """Returns the positions of the rows in the order of the keys. It is stable, and nulls come last."""
    flags = [*descending, *[False] * (len(keys) - len(descending))]
    order = [(str(index), "descending" if flag else "ascending") for index, flag in enumerate(flags)]
    return pc.sort_indices(keys_of(table, keys), order).to_numpy() if keys else numpy.arange(len(table))
