"""What the layer does with whole pipelines."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Callable

from ... import data
from ..._data.described import Stage
from ..._data.kept import KeptFolder
from ..._data.tables import encode, pa
from ...data import Pipeline
from . import _formats

# The rows that are fetched from a pipeline at a time.
READ_ROWS = 1024
# How many bytes of blocks are written together.
BLOCKS_BYTES = 4 << 20


@dataclass(frozen=True)
class Stored:
    """The plan of a materialized dataset. A copy has the rows, since their folder ends with the original."""

    rows: Pipeline

    def __call__(self) -> Pipeline:
        return self.rows

    def __reduce__(self) -> tuple[Any, ...]:
        return Stored, (from_table(self.rows.to_arrow()),)


def from_table(table: pa.Table) -> Pipeline:
    # A pipeline needs a column, even without rows.
    return data.from_arrow(table) if table.num_columns else data.from_items([])


def has_stages(rows: Pipeline) -> bool:
    return any(isinstance(step, Stage) for step in rows.stages)


def stored(rows: Pipeline) -> Pipeline:
    """Returns a pipeline that can be cut and read again without computing anything."""
    is_own = "Arrow" in rows.source or isinstance(rows.source.get("Files", {}).get("path"), KeptFolder)
    return rows if is_own and not has_stages(rows) else rows.materialize()


def limit_input(rows: Pipeline, count: int) -> Pipeline:
    stages = tuple(step for step in rows.stages if isinstance(step, Stage))
    source = replace(rows, stages=tuple(step for step in rows.stages if not isinstance(step, Stage)))
    return replace(rows, stages=source.limit(count).stages + stages)


def changed(rows: Pipeline, change: Callable[[pa.Table], pa.Table]) -> Pipeline:
    """Adds a quick function. With the limit of the stage before, it can share the processes of that."""
    last = rows.stages[-1] if rows.stages else None
    return rows.map(change, rows=last.rows) if isinstance(last, Stage) else rows.map(change)


def having(rows: Pipeline, names: Sequence[str]) -> Pipeline:
    """Prepares the columns that a query names.

    They exist even if there are no rows, whose columns are then unknown. NaN is null in them, because batches
    of numpy and pandas cannot tell the two apart.
    """

    def prepare_columns(table: pa.Table) -> pa.Table:
        for field in table.select(names).schema if len(table) else ():
            if pa.types.is_floating(field.type):
                values = pa.array(table[field.name].to_numpy(), from_pandas=True)
                table = table.set_column(table.column_names.index(field.name), field.name, values)
        return table

    known = rows.schema() if names and _is_plain(rows) else ()
    if set(names) <= {field.name for field in known if not pa.types.is_floating(field.type)}:
        return rows
    return changed(rows, prepare_columns).union(data.from_arrow(pa.table(dict.fromkeys(names, pa.nulls(0)))))


def united(parts: Sequence[Pipeline]) -> Pipeline:
    """Leaves out the parts without rows, because their columns are only guessed."""
    known = [it if _is_plain(it) else it.materialize() for it in parts]
    return Pipeline.union(*[it for it in known if it.limit(1).count()] or known[:1])


def counted(rows: Pipeline) -> int:
    """A pipeline says which files it leaves out only when its rows are read."""
    for files in _files_in(rows.source):
        if not isinstance(files["path"], KeptFolder):
            Pipeline({"Files": files}).head(0)
    return rows.count()


def tables_of(rows: Pipeline) -> Iterator[pa.Table]:
    return rows.iter_batches(READ_ROWS, format="arrow")


def even_lengths(total: int, count: int) -> list[int]:
    return [total // count + (index < total % count) for index in range(count)]


def cut(tables: Iterable[pa.Table], lengths: Iterable[int]) -> Iterator[pa.Table]:
    """Yields tables of these lengths, for as long as there are rows. The last one can be shorter."""
    source, rest = iter(tables), pa.table({})
    for length in lengths:
        parts, count = [rest], len(rest)
        while count < length and (table := next(source, None)) is not None:
            parts.append(table)
            count += len(table)
        if not count:
            return
        joined = _formats.joined(parts)
        yield joined.slice(0, length)
        rest = joined.slice(min(length, count))


def as_blocks(rows: Pipeline, lengths: Iterable[int]) -> Pipeline:
    """Stores each run of rows as one row with the column `block`, so that no batch divides it."""
    import pyarrow.parquet as pq

    folder, schema = KeptFolder(), pa.schema({"block": pa.large_binary()})
    options = {"use_dictionary": False, "write_statistics": False}
    with pq.ParquetWriter(os.path.join(folder, "blocks.parquet"), schema, **options) as writer:
        blocks, size = [], 0
        for table in cut(tables_of(rows), lengths):
            blocks.append(bytes(encode(table)))
            if (size := size + len(blocks[-1])) >= BLOCKS_BYTES:
                writer.write_table(pa.table([blocks], schema=schema))
                blocks, size = [], 0
        writer.write_table(pa.table([blocks], schema=schema))
    return Pipeline({"Files": {**data.read_parquet(folder).source["Files"], "path": folder}})


def _files_in(source: dict[str, Any]) -> list[dict[str, Any]]:
    if "Files" in source:
        return [source["Files"]]
    tables = source.get("Union") or [table for _, table in source.get("Query", {}).get("tables", ())]
    return [files for table in tables for files in _files_in(table["source"])]


def _is_plain(rows: Pipeline) -> bool:
    return not has_stages(rows) and rows.source.keys() <= {"Arrow", "Files"}
