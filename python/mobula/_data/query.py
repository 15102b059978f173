"""Runs the query of `mobula.sql` with DataFusion, in a process of its own.

The node reads the tables and writes the result. `features/data/src/python/query.rs` is its side.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import datafusion
import pyarrow as pa
import pyarrow.dataset

from .._process.run import serve
from .events import Event, Producer, Request
from .stage import Batch

# How many spilled files a sort merges at once. Without a limit, the first sort takes all memory.
MERGED_FILES_MAX = 8

# Returns the batches of some columns, which are given by their positions.
Read = Callable[[list[int]], Iterator[pa.RecordBatch]]


class Query(Producer):
    """Asks the node for the rows of the tables while it runs."""

    def __init__(self) -> None:
        super().__init__()
        self.scans = itertools.count()

    def columns(self, request: Request) -> pa.Schema:
        frame = self.frame(request)
        # Some mistakes show only here.
        frame.optimized_logical_plan()
        return frame.schema()

    def rows(self, request: Request) -> Iterator[pa.Table]:
        return (pa.Table.from_batches([it.to_pyarrow()]) for it in self.frame(request).execute_stream())

    def failure(self, cause: str) -> Event:
        is_out_of_memory = "Resources exhausted" in cause or "ResourcesExhausted" in cause
        return {"OutOfMemory" if is_out_of_memory else "Failed": cause.removeprefix("DataFusion error: ")}

    def frame(self, request: Request) -> datafusion.DataFrame:
        resources = datafusion.RuntimeEnvBuilder().with_temp_file_path(request["spill_folder"])
        resources = resources.with_fair_spill_pool(request["pool_bytes"])
        session = datafusion.SessionContext(datafusion.SessionConfig(request["settings"]), resources)
        session.sql(f"set datafusion.runtime.max_spill_merge_fan_in = {MERGED_FILES_MAX}")
        for number, table in enumerate(request["tables"]):
            dataset = NodeTable(decode(table["columns"]).schema, partial(self.read, number))
            register(session, table["name"], dataset, table["rows"])
        read_only = datafusion.SQLOptions().with_allow_ddl(False).with_allow_dml(False)
        return session.sql_with_options(request["text"], read_only.with_allow_statements(False))

    def read(self, table: int, columns: list[int]) -> Iterator[pa.RecordBatch]:
        event = {"Read": {"scan": next(self.scans), "table": table, "columns": columns}}
        while (rows := self.emit(event).result()) is not None:
            yield from decode(rows)


class NodeTable(pyarrow.dataset.Dataset):  # type: ignore[misc]
    """A table that the node reads, as a dataset that is its own single fragment.

    DataFusion's reader of Parquet is not used: with the allocator of its wheel, the process keeps
    about as much memory as it has read.
    """

    def __init__(self, schema: pa.Schema, read: Read) -> None:
        self._schema = schema
        self._read = read

    @property
    def schema(self) -> pa.Schema:
        return self._schema

    def get_fragments(self, filter: Any = None) -> list[NodeTable]:
        return [self]

    def scanner(
        self, schema: Any = None, columns: list[str] | None = None, filter: Any = None, **options: Any
    ) -> Scanner:
        if filter is not None:
            raise NotImplementedError("DataFusion has left a filter to its table")
        return Scanner(self._schema, self._schema.names if columns is None else columns, self._read)


class Scanner:
    """Some columns of a `NodeTable`."""

    def __init__(self, schema: pa.Schema, names: list[str], read: Read) -> None:
        self.projected_schema = pa.schema([schema.field(name) for name in names])
        # To count rows, DataFusion asks for no column at all.
        self._columns = [schema.get_field_index(name) for name in names] or [0]
        self._read = read

    def to_batches(self) -> Iterator[pa.RecordBatch]:
        return (batch.select(self.projected_schema.names) for batch in self._read(self._columns))


def register(session: datafusion.SessionContext, name: str, table: NodeTable, rows: int) -> None:
    """Registers a table behind a limit that leaves out no row.

    The limit tells DataFusion which side of a join is the smaller one. It also keeps filters from being
    left to pyarrow, which compares nulls and NaN in other ways than SQL.
    """
    quoted = '"{}"'.format(name.replace('"', '""'))
    session.register_dataset(quoted, table)
    limited = session.table(quoted).limit(rows)
    session.deregister_table(quoted)
    session.register_view(quoted, limited)


def decode(batch: Batch) -> pa.RecordBatchStreamReader:
    # Sorts keep their input, which therefore cannot stay in the memory that is shared with the node.
    return pa.ipc.open_stream(pa.py_buffer(bytes(batch["Arrow"])))


if __name__ == "__main__":
    serve(Query)
