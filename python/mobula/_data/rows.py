"""Applies a function of one row to a table.

The result says in its metadata what became of each row, so that the node passes none again to find the bad
rows. `features/data/src/stage/outcomes.rs` reads that.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from .arrays import values_of
from .calls import Caller, describe, is_async
from .tables import as_array, as_table, columns_of, pa
from .values import copied


@dataclass
class RowWise:
    """`kind` is the method of the pipeline: `map_rows`, `flat_map` or `filter`."""

    kind: str
    function: Callable[[dict[str, Any]], Any]
    schema: pa.Schema | None = None
    concurrency: int = 1
    retries: int = 0
    caller: Caller = field(default_factory=Caller)

    def __call__(self, table: pa.Table) -> pa.Table:
        given = {it.name: values_of(it, column) for it, column in zip(table.schema, table.columns)}
        results = self._results(given, table.num_rows)
        outcomes = [describe(it) if isinstance(it, Exception) else len(it) for it in results]
        good = [(index, it) for index, it in enumerate(results) if not isinstance(it, Exception)]
        origins = [index for index, rows in good for _ in rows]
        if self.kind == "filter":
            output = table.take(pa.array(origins, pa.int64()))
        else:
            output = self._table([row for _, rows in good for row in rows], table, given, origins)
        return output.replace_schema_metadata({"mobula.outcomes": json.dumps(outcomes)})

    def _results(self, given: dict[str, list[Any]], length: int) -> list[Any]:
        """Returns the list of rows that each row has become, or its exception."""

        def plain(index: int) -> list[Any]:
            row = Row(self.kind, given, index)
            return row.results(self.function(dict(row.lent)))

        async def awaited(index: int) -> list[Any]:
            row = Row(self.kind, given, index)
            result = self.function(dict(row.lent))
            if not inspect.isasyncgen(result):
                return row.results(await result)
            if self.kind != "flat_map":
                return row.results([it async for it in result])
            return [row.taken(it) async for it in result]

        if is_async(self.function) or inspect.isasyncgenfunction(self.function):
            return self.caller.awaited(
                [partial(awaited, it) for it in range(length)], self.retries, self.concurrency
            )
        calls = [partial(plain, index) for index in range(length)]
        if self.concurrency > 1:
            return self.caller.in_threads(calls, self.retries, self.concurrency)
        return self.caller.each(calls, self.retries)

    def _table(
        self, rows: list[Any], table: pa.Table, given: dict[str, list[Any]], origins: list[int]
    ) -> pa.Table:
        """A column that has only passed through keeps its type, which its values in Python would not show."""
        columns, kept = columns_of(rows), {}
        for name, values in columns.items():
            if name in given and all(it is given[name][at] for it, at in zip(values, origins)):
                columns[name], kept[name] = table[name].take(origins), table.schema.field(name)
            elif not self.schema or name not in self.schema.names:
                columns[name] = _stacked(values)
        output = as_table(columns, self.schema)
        fields = [
            kept[it.name] if it.name in kept and kept[it.name].type == it.type else it for it in output.schema
        ]
        return pa.Table.from_arrays(output.columns, schema=pa.schema(fields))


@dataclass
class Typed:
    """Gives the result of a function of tables the types that were stated for it."""

    function: Callable[[pa.Table], Any]
    schema: pa.Schema
    caller: Caller = field(default_factory=Caller)

    def __call__(self, table: pa.Table) -> pa.Table:
        return as_table(self.caller.call(self.function, table), self.schema)


class Row:
    """One attempt at a row. The function can change neither the input nor the rows that it has given back."""

    def __init__(self, kind: str, columns: dict[str, list[Any]], index: int) -> None:
        self.kind = kind
        self.given = {name: values[index] for name, values in columns.items()}
        self.lent = {name: it if _is_read_only(it) else copied(it) for name, it in self.given.items()}

    def results(self, result: Any) -> list[Any]:
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(f"`{self.kind}` has returned a coroutine; define its function with `async def`")
        if self.kind == "filter":
            return [None] if result else []
        if self.kind != "flat_map":
            return [self.taken(result)]
        if isinstance(result, (Mapping, str)) or not isinstance(result, Iterable):
            raise TypeError(f"`flat_map` must return a list of rows, not {type(result).__name__}")
        return [self.taken(row) for row in result]

    def taken(self, row: Any) -> dict[str, Any]:
        """Returns a copy, in which a value that has only passed through is the value of the input."""
        if not isinstance(row, Mapping) or not row:
            raise TypeError(f"`{self.kind}` must return rows as dictionaries with keys, not {row!r:.40}")
        return {
            name: self.given[name] if self._has_passed(name, it) else copied(it) for name, it in row.items()
        }

    def _has_passed(self, name: str, value: Any) -> bool:
        if name not in self.lent or value is not self.lent[name]:
            return False
        try:
            return value is self.given[name] or (not hasattr(value, "ndim") and value == self.given[name])
        except (ValueError, RuntimeError):
            # The function has put an array into a list or a dictionary, and arrays have no truth value.
            return False


def _is_read_only(value: Any) -> bool:
    return hasattr(value, "flags") and not value.flags.writeable


def _stacked(values: list[Any]) -> Any:
    """Matrices of one shape become a column of tensors."""
    if not all(getattr(it, "ndim", 0) > 1 for it in values) or len({it.shape for it in values}) != 1:
        return values
    import numpy

    return as_array(numpy.stack(values))
