"""Reads and writes Parquet files."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote

import pyarrow.parquet as pq

from ..._data.tables import pa
from . import _tensors
from ._blocks import batches, runs
from ._files import NULL_FOLDER
from ._formats import MISFITS, joined, without_pickles
from ._groups import Groups, having
from .block import BlockMetadata
from .context import DataContext
from .datasource import FileBasedDatasource, ReadTask
from .datasource.file_datasink import Content, _FileDatasink

# How many files are asked for their metadata at a time.
LISTING_THREADS = 16
# Data that needs several blocks gets blocks of this size, so that the cores finish together.
TASK_BYTES = 16 << 20
# A row group is read in runs of about this size.
RUN_BYTES = 32 << 20
# A file's first rows decide which of its columns get a dictionary, and which are compressed.
SAMPLE_ROWS, SAMPLE_BYTES = 4_096, 256 << 10


class ParquetDatasource(FileBasedDatasource):
    """As in Ray, small files share a block whatever number the program asks for."""

    _FILE_EXTENSIONS = ("parquet", "parq", "pq")
    _divides_blocks = False

    def __init__(
        self, paths: Any, columns: Sequence[str] | None, schema: Any, filter: Any, **options: Any
    ) -> None:
        super().__init__(paths, **options)
        self._filter = filter
        self._block_bytes = DataContext.get_current().target_max_block_size
        with ThreadPoolExecutor(LISTING_THREADS) as threads:
            found = dict(threads.map(self._describe, dict.fromkeys(file.path for file in self._files)))
        #: The rows and the bytes of each row group, by the path of its file.
        self._groups = {path: groups for path, (_, groups) in found.items()}
        if schema is not None:
            # It says nothing about the columns that the paths add.
            added = [self._with_path(pa.table({}), path).schema for path in found]
            fields = pa.unify_schemas(added, promote_options="permissive")
            schema = pa.schema([*schema, *(it for it in fields if it.name not in schema.names)])
        self._known_schema = schema
        with suppress(*MISFITS):
            schemas = [own for own, _ in found.values()]
            self._known_schema = schema or pa.unify_schemas(schemas, promote_options="permissive")
        self._columns = None if columns is None else [*columns]
        if self._columns is not None and self._include_paths and "path" not in self._columns:
            self._columns.append("path")
        if self._columns is not None and self._known_schema is not None:
            self._known_schema = self._known_schema.empty_table().select(self._columns).schema

    def estimate_inmemory_data_size(self) -> int:
        return sum(size for file in self._files for _, size in self._groups[file.path])

    def get_read_tasks(self, parallelism: int) -> list[ReadTask]:
        total, reader = self.estimate_inmemory_data_size(), self._reader()
        reader._groups = {}
        groups = [
            (it.path, at, *own) for it in self._in_order() for at, own in enumerate(self._groups[it.path])
        ]
        is_one = self._block_bytes is None or total <= self._block_bytes
        size = total + 1 if is_one else min(TASK_BYTES, self._block_bytes or 0)
        tasks = []
        for run in runs(groups, lambda group: group[3], size):
            rows = sum(rows for _, _, rows, _ in run) if self._filter is None else None
            tasks.append(ReadTask(partial(reader._read_groups, run), BlockMetadata(rows)))
        return tasks

    def _describe(self, path: str) -> tuple[str, tuple[pa.Schema, list[tuple[int, int]]]]:
        with self._filesystem.open_input_file(path) as source:
            file = pq.ParquetFile(source)
            groups = [file.metadata.row_group(index) for index in range(file.num_row_groups)]
            empty = _tensors.from_ray(file.schema_arrow.empty_table())
        schema = self._with_path(empty, path).schema.remove_metadata()
        return path, (schema, [(it.num_rows, it.total_byte_size) for it in groups])

    def _read_groups(self, groups: list[tuple[str, int, int, int]]) -> Iterator[pa.Table]:
        for path in dict.fromkeys(group[0] for group in groups):
            with self._filesystem.open_input_file(path) as source:
                file = pq.ParquetFile(source)
                wanted = self._columns if self._filter is None else None
                names = wanted and [it for it in wanted if it in file.schema_arrow.names]
                for _, index, rows, size in (group for group in groups if group[0] == path):
                    length = max(rows * RUN_BYTES // max(size, RUN_BYTES), 1)
                    for batch in file.iter_batches(length, [index], names, use_threads=False):
                        table = _tensors.from_ray(without_pickles(pa.Table.from_batches([batch])))
                        table = self._with_path(table, path)
                        yield self._fitted(table if self._filter is None else table.filter(self._filter))

    def _fitted(self, table: pa.Table) -> pa.Table:
        """Gives the rows of one file the columns of all."""
        if (schema := self._known_schema) is None:
            return table if self._columns is None else table.select(self._columns)
        columns = [
            table[it.name].cast(it.type) if it.name in table.column_names else pa.nulls(len(table), it.type)
            for it in schema
        ]
        return pa.Table.from_arrays(columns, schema=schema) if columns else table.select([])


class ParquetDatasink(_FileDatasink):
    def __init__(
        self, path: Any, partitions: Sequence[str], rows_max: int | None, arguments: Any, **options: Any
    ) -> None:
        super().__init__(path, file_format="parquet", **options)
        self.partitions, self.rows_max, self.arguments = partitions, rows_max, arguments

    def _contents(self, tables: Iterable[pa.Table], stem: str, ending: str) -> Iterator[Content]:
        parts = (it for table in tables for it in Groups(table, self.partitions).each(table))
        parts = (it for part in parts for it in batches([part], self.rows_max or len(part)))
        for number, part in enumerate(parts if self.partitions or self.rows_max else tables):
            values = (
                having(part, self.partitions)
                .select(self.partitions)
                .slice(0, 1)
                .cast(pa.schema(dict.fromkeys(self.partitions, pa.string())))
            )
            texts = [
                NULL_FOLDER if it[0].as_py() is None else quote(it[0].as_py(), "") for it in values.columns
            ]
            folders = "".join(f"{name}={text}/" for name, text in zip(self.partitions, texts))
            name = f"{stem}-0_{number:06}{ending}" if number else f"{stem}-0{ending}"
            yield folders + name, partial(self._fill, part.drop_columns(list(self.partitions)))

    def _fill(self, table: pa.Table, file: Any) -> None:
        if not table.num_columns:
            raise ValueError("a file needs a column that is not among `partition_cols`")
        arguments = self.arguments()
        if (schema := arguments.pop("schema", None)) is not None:
            table = joined([schema.empty_table(), table]).select(schema.names).cast(schema)
        table = _tensors.for_ray(without_pickles(table))
        pq.write_table(table, file, **{**_encodings(table), **arguments})


def _encodings(table: pa.Table) -> dict[str, Any]:
    """Spares the time that pyarrow would spend on dictionaries and on compression that gain nothing."""
    sample = table.slice(0, max(min(SAMPLE_ROWS, SAMPLE_BYTES * len(table) // max(table.nbytes, 1)), 1))
    if len(sample) == len(table) or any(pa.types.is_nested(it) for it in table.schema.types):
        return {}
    repeating, compression = [], {}
    for name, column in zip(sample.column_names, sample.columns):
        with suppress(*MISFITS):
            repeating += [name] * (2 * len(column.unique()) <= len(column))
        data = pa.concat_arrays(column.chunks).buffers()[-1] or b""
        is_dense = name not in repeating and len(pa.compress(data, "snappy")) > 0.9 * len(data)
        compression[name] = "none" if is_dense else "snappy"
    return {"use_dictionary": repeating, "compression": compression}
