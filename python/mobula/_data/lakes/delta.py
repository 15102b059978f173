"""Delta Lake, through the package `deltalake`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

import deltalake

from ..tables import pa
from . import columns, storage

# The log has only the compressed size of a row.
BATCH_ROWS_MAX = 1024
# The writer keeps a row group of each partition in memory.
GROUPS_PER_MEMORY = 16
PARTITIONED_GROUPS_PER_MEMORY = 128
GROUP_ROWS_MAX = 1 << 20
# With more streams, DataFusion mixes the batches of several files.
IN_ORDER = {"datafusion.execution.target_partitions": 1}


@dataclass(frozen=True)
class Snapshot:
    location: str
    version: int
    description: str
    schema: pa.Schema

    def batches(self, names: list[str], batch_bytes: int) -> Iterator[pa.RecordBatch]:
        table = _opened(self.location, self.version)
        if _description(table) != self.description:
            raise ValueError("another table has taken its place; call `read_delta` again")
        files = table.get_add_actions()
        sizes = zip(files["size_bytes"].to_pylist(), files["num_records"].to_pylist())
        row_bytes = max((size // rows + 1 for size, rows in sizes if rows), default=1)
        batch_rows = min(batch_bytes // row_bytes + 1, BATCH_ROWS_MAX)
        settings = {**IN_ORDER, "datafusion.execution.batch_size": batch_rows}
        return map(pa.record_batch, table.scan(names, session_config=settings))


class Table:
    def __init__(self, path: object) -> None:
        self.name = storage.location(path)
        self.found: Any = None

    def snapshot(self, version: int | None) -> Snapshot:
        if not self._exists():
            raise ValueError("there is no table of Delta Lake; name the folder that has its `_delta_log`")
        table = _opened(self.name, version)
        return Snapshot(self.name, table.version(), _description(table), _schema(table))

    def layout(self) -> tuple[pa.Schema, list[str]] | None:
        self.found = _opened(self.name, None) if self._exists() else None
        return (_schema(self.found), self.found.metadata().partition_columns) if self.found else None

    def stored_type(self, kind: pa.DataType) -> pa.DataType | None:
        return columns.common_type(kind)

    def commit(self, rows: pa.RecordBatchReader, mode: str, partitions: list[str], memory_bytes: int) -> int:
        first = list(islice(rows, 1))
        row_bytes = max((it.nbytes // it.num_rows + 1 for it in first if it.num_rows), default=1)
        group_bytes = memory_bytes // (PARTITIONED_GROUPS_PER_MEMORY if partitions else GROUPS_PER_MEMORY)
        group_rows = min(group_bytes // row_bytes + 1, GROUP_ROWS_MAX)
        files = deltalake.WriterProperties(max_row_group_size=group_rows, compression="SNAPPY")
        with columns.reader((_checked(it, partitions) for it in chain(first, rows)), rows.schema) as checked:
            deltalake.write_deltalake(
                self.found or self.name,
                checked,
                mode=mode,
                partition_by=partitions or None,
                storage_options=storage.options(self.name),
                writer_properties=files,
                session_config=IN_ORDER,
                # A second attempt would append to a table that another program has created meanwhile.
                commit_properties=None if self.found else deltalake.CommitProperties(max_commit_retries=0),
            )
        return int(self.found.version()) if self.found else 0

    def _exists(self) -> bool:
        return bool(deltalake.DeltaTable.is_deltatable(self.name, storage.options(self.name)))


def _opened(location: str, version: int | None) -> deltalake.DeltaTable:
    return deltalake.DeltaTable(location, version, storage.options(location))


def _description(table: deltalake.DeltaTable) -> str:
    return f"version {table.version()}, id {table.metadata().id}"


def _schema(table: deltalake.DeltaTable) -> pa.Schema:
    return pa.schema(table.schema().to_arrow())


def _checked(batch: pa.RecordBatch, partitions: list[str]) -> pa.RecordBatch:
    for name in partitions:
        if any(isinstance(it, bytes) for it in batch[name].drop_null()[:1].to_pylist()):
            raise ValueError(f"Delta Lake would change the bytes in the partition `{name}`; use text")
        for value in {"", "__HIVE_DEFAULT_PARTITION__"} & set(batch[name].unique().to_pylist()):
            text = value or "the empty text"
            raise ValueError(f"Delta Lake would read {text!s} in the partition `{name}` as null; replace it")
    return batch
