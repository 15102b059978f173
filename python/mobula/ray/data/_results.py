"""The methods of a dataset that execute it, for its rows or to write them."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from ..._data.tables import pa
from .._missing import refuse
from .._objects import put
from . import _file_formats, _formats, _writers
from ._blocks import Block
from ._parquet import ParquetDatasink
from ._plans import Figures, Given, Plan, Run, executed
from ._sources import Read, limited
from ._stages import column_step, pool_of
from .block import BlockAccessor
from .context import DataContext
from .datasource import Datasink
from .exceptions import _as_pipeline_errors
from .iterator import DataIterator

SINK_OPTIONS = ["filename_provider", "filesystem", "min_rows_per_file", "try_create_dir"]


class Schema:
    """The names of the columns, and their types in Arrow."""

    def __init__(self, base_schema: pa.Schema) -> None:
        self.base_schema, self.names, self.types = base_schema, base_schema.names, base_schema.types

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Schema) and (self.names, self.types) == (other.names, other.types)

    def __repr__(self) -> str:
        lines = [("Column", "Type"), ("------", "----"), *zip(self.names, map(str, self.types))]
        width = max(len(name) for name, _ in lines)
        return "\n".join(f"{name:{width}}  {kind}" for name, kind in lines)


class Results(DataIterator):
    def __init__(self, plan: Plan, context: DataContext) -> None:
        self._plan, self.context = plan, context
        #: What the stages of the latest execution have done.
        self._figures: list[Figures] = []

    def count(self) -> int:
        """Returns the number of rows. Without steps, it reads no Parquet files and no images for that."""
        with self._run() as run:
            blocks = self._plan.blocks(run) if not self._plan.steps else None
            if blocks is not None and isinstance(self._plan.source, (Read, Given)):
                listed = list(blocks)
                if all(block.is_counted for block in listed):
                    return sum(block.rows for block in listed)
                blocks = iter(listed)
            plan = self._plan if blocks is None else Plan(lambda _: blocks)
            emptied = plan.then(column_step("Count", lambda table: table.select([]), {}))
            return sum(block.rows for block in emptied.computed(run))

    def size_bytes(self) -> int:
        """Returns the size of the rows in memory, which for a reader without steps is an estimate."""
        source = self._reader()
        return (source and source.estimate_inmemory_data_size()) or sum(it.size for it in self._executed())

    def schema(self, fetch_if_missing: bool = True) -> Schema | None:
        """Returns the columns, or None if there are none. It may have to compute the first block."""
        if (source := self._reader()) and source._known_schema is not None:
            return Schema(source._known_schema)
        is_given = isinstance(self._plan.source, Given) and not self._plan.steps
        if not (is_given or fetch_if_missing):
            return None
        with closing(self._executed(None if is_given else limited(self._plan, 1))) as blocks:
            tables = []
            for block in blocks:
                tables.append(block.table())
                if block.rows:
                    break
        table = _formats.joined(tables)
        return Schema(table.schema) if table.num_columns else None

    def columns(self, fetch_if_missing: bool = True) -> list[str] | None:
        """Returns the names of the columns, or None if there are none."""
        schema = self.schema(fetch_if_missing)
        return None if schema is None else list(schema.names)

    def input_files(self) -> list[str]:
        """Returns the paths of the files that are read."""
        return list(dict.fromkeys(_files_of(self._plan)))

    def stats(self) -> str:
        """Describes each stage of the latest execution in a line."""
        return "".join(
            f"Operator {number} {it.name}: {it.tasks} tasks executed, {it.blocks} blocks produced in "
            f"{it.seconds:.2f}s, with {it.rows} rows and {it.size} bytes\n"
            for number, it in enumerate(self._figures, 1)
        )

    def take(self, limit: int = 20) -> list[dict[str, Any]]:
        """Returns the first rows."""
        return [
            row for it in self._executed(limited(self._plan, limit)) for row in _formats.rows_of(it.table())
        ]

    def take_all(self, limit: int | None = None) -> list[dict[str, Any]]:
        """Returns all rows. Raises `ValueError` if they are more than `limit`."""
        return [row for table in self._at_most(limit) for row in _formats.rows_of(table)]

    def take_batch(self, batch_size: int = 20, *, batch_format: str | None = "default") -> Any:
        """Returns the first rows as one batch. Raises `ValueError` if there are none."""
        _formats.check_format(batch_format)
        table = _formats.joined([it.table() for it in self._executed(limited(self._plan, batch_size))])
        if not len(table):
            raise ValueError("The dataset is empty.")
        return _formats.batch_of(table, batch_format)

    def show(self, limit: int = 20) -> None:
        """Prints the first rows."""
        for row in self.take(limit):
            print(row)

    def to_pandas(self, limit: int | None = None) -> Any:
        """Returns all rows as a data frame. Raises `ValueError` if they are more than `limit`."""
        return _formats.batch_of(_formats.joined(self._at_most(limit)), "pandas")

    def to_arrow_refs(self) -> list[Any]:
        """Returns a reference to a table for each block."""
        return [put(table) for table in self._tables()]

    def to_pandas_refs(self) -> list[Any]:
        """Returns a reference to a data frame for each block."""
        return [put(_formats.batch_of(table, "pandas")) for table in self._tables()]

    def to_numpy_refs(self, *, column: str | None = None) -> list[Any]:
        """Returns a reference for each block, to the array of a column or to a dictionary of all."""
        return [put(BlockAccessor(table).to_numpy(column)) for table in self._tables()]

    def iterator(self) -> DataIterator:
        """Returns only its methods for iterating."""
        return DataIterator(self._tables)

    def write_parquet(
        self, path: Any, *, partition_cols: Sequence[str] | None = None, mode: Any = "append", **others: Any
    ) -> None:
        """Adds Parquet files to a folder. `mode` can also be "overwrite", "error" or "ignore".

        It takes `max_rows_per_file`, the options of `write_csv`, and those of `pyarrow.parquet.write_table`.
        """
        refuse("write_parquet", {name: others.pop(name, None) for name in ("catalog", "min_bytes_per_file")})
        rows_max, sink, placing = others.pop("max_rows_per_file", None), *_split(others, mode)
        if rows_max is not None and rows_max < (sink.get("min_rows_per_file") or 1):
            raise ValueError("`max_rows_per_file` must be positive, and at least `min_rows_per_file`")
        arguments = _arguments(others, "arrow_parquet_args_fn")
        self.write_datasink(
            ParquetDatasink(path, list(partition_cols or ()), rows_max, arguments, **sink), **placing
        )

    def write_csv(self, path: Any, *, mode: Any = "append", **others: Any) -> None:
        """Adds CSV files to a folder, with the modes of `write_parquet` and the `write_options` of pyarrow.

        It also takes `filesystem`, `filename_provider`, `min_rows_per_file`, `try_create_dir`,
        `arrow_open_stream_args`, `concurrency` and `ray_remote_args`.
        """
        sink, placing = _split(others, mode)
        fill = partial(_file_formats.write_csv, _arguments(others, "arrow_csv_args_fn"))
        self.write_datasink(_file_formats.BlockFiles(path, fill, file_format="csv", **sink), **placing)

    def write_json(self, path: Any, *, mode: Any = "append", **others: Any) -> None:
        """Like `write_csv`, with files of JSON lines and the options of `DataFrame.to_json`."""
        sink, placing = _split(others, mode)
        fill = partial(_file_formats.write_json, _arguments(others, "pandas_json_args_fn"))
        self.write_datasink(_file_formats.BlockFiles(path, fill, file_format="json", **sink), **placing)

    def write_numpy(self, path: Any, *, column: str, mode: Any = "append", **others: Any) -> None:
        """Like `write_csv`, with a `.npy` file of one column for each block."""
        sink, placing = _split(others, mode)
        fill = partial(_file_formats.write_numpy, column)
        self.write_datasink(
            _file_formats.BlockFiles(path, fill, file_format="npy", **sink), **placing, **others
        )

    def write_images(
        self, path: Any, column: str, file_format: str = "png", *, mode: Any = "append", **others: Any
    ) -> None:
        """Like `write_csv`, with an image for each row."""
        sink, placing = _split(others, mode)
        images = _file_formats.ImageDatasink(path, column, file_format=file_format, **sink)
        self.write_datasink(images, **placing, **others)

    def write_datasink(self, datasink: Datasink[Any], **options: Any) -> None:
        """Passes the blocks to a `Datasink`. It takes `concurrency` and `ray_remote_args`."""
        pool = pool_of("write_datasink", options)
        with self._run() as run:
            _writers.write(self._plan, datasink, pool, run)

    @contextmanager
    def _run(self) -> Iterator[Run]:
        self._figures = []
        with _as_pipeline_errors(), Run(self.context, self._figures) as run:
            yield run

    def _executed(self, plan: Plan | None = None) -> Generator[Block, None, None]:
        if self._plan.steps or not isinstance(self._plan.source, Given):
            self._figures = []
        return executed(plan or self._plan, self.context, self._figures)

    def _lasting_blocks(self) -> list[Block]:
        if isinstance(self._plan.source, Given) and not self._plan.steps:
            return list(self._executed())
        with self._run() as run:
            run.is_lasting = True
            return list(self._plan.computed(run))

    def _tables(self) -> Iterator[pa.Table]:
        with _as_pipeline_errors(), closing(self._executed()) as blocks:
            yield from (block.table() for block in blocks)

    def _reader(self) -> Any:
        is_plain = isinstance(self._plan.source, Read) and not self._plan.steps
        return getattr(self._plan.source, "datasource", None) if is_plain else None

    def _at_most(self, limit: int | None) -> list[pa.Table]:
        tables = [
            it.table() for it in self._executed(None if limit is None else limited(self._plan, limit + 1))
        ]
        if limit is not None and sum(map(len, tables)) > limit:
            raise ValueError(f"the dataset has more than the given limit of {limit} rows: raise `limit`")
        return tables


def _files_of(plan: Plan) -> Iterator[str]:
    yield from (file.path for file in getattr(getattr(plan.source, "datasource", None), "_files", ()))
    for other in plan.inputs:
        yield from _files_of(other)


def _split(options: dict[str, Any], mode: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Takes out the options of a sink of files, and the options that place its tasks."""
    sink = {name: options.pop(name) for name in SINK_OPTIONS if name in options}
    if (rows := options.pop("num_rows_per_file", None)) is not None:
        sink["min_rows_per_file"] = rows
    sink.update(mode=mode, open_stream_args=options.pop("arrow_open_stream_args", None))
    return sink, {name: options.pop(name, None) for name in ("concurrency", "ray_remote_args")}


def _arguments(options: dict[str, Any], name: str) -> Any:
    """Returns a function for the options of a library. The program's one makes what cannot be pickled."""
    made = options.pop(name, None) or dict
    return lambda: {**options, **made()}
