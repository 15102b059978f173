"""The functions that create a dataset.

Each takes `override_num_blocks`. The readers of files also take the options of `FileBasedDatasource`, with
`arrow_open_stream_args` for `open_stream_args`, and the options of `Dataset.map` that place tasks. They raise
`FileNotFoundError` for a path that does not exist, and `ValueError` if they find no file.
"""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from ..._data.tables import pa
from .._missing import refuse
from .._objects import get
from . import _file_formats, _formats
from ._blocks import Block, even_lengths, slices
from ._parquet import ParquetDatasource
from ._plans import Plan
from ._sources import RangeDatasource, Read
from ._stages import pool_of, snapshot
from .aggregate import listed
from .context import DataContext
from .dataset import Dataset, MaterializedDataset
from .datasource import Datasource, Partitioning

BLOCK_OPTIONS = ["override_num_blocks", "parallelism"]
FILE_OPTIONS = """file_extensions filesystem ignore_missing_paths include_paths partition_filter partitioning
    shuffle""".split()
HIVE = Partitioning("hive")


def from_items(items: Iterable[Any], **options: Any) -> Dataset:
    """Takes dictionaries as rows. Any other value becomes a row with the column `item`."""
    rows = [snapshot(dict(item) if isinstance(item, Mapping) else {"item": item}) for item in items]
    count = min(_blocks("from_items", options) or DataContext.get_current().read_op_min_num_blocks, len(rows))
    rest = iter(rows)
    runs = ([next(rest) for _ in builtins.range(length)] for length in even_lengths(len(rows), count))
    return _of_tables(map(_formats.table_of_rows, runs))


def range(n: int, **options: Any) -> Dataset:
    """Returns the numbers below `n` as the column `id`."""
    return read_datasource(RangeDatasource(n, None), **options)


def range_tensor(n: int, *, shape: Sequence[int] = (1,), **options: Any) -> Dataset:
    """Returns arrays that are filled with the numbers below `n`, as the column `data`."""
    return read_datasource(RangeDatasource(n, tuple(shape)), **options)


def from_pandas(dfs: Any, override_num_blocks: int | None = None, **options: Any) -> Dataset:
    """Takes a data frame or a list of them, without their index. Each is a block."""
    tables = [_formats.table_of_frame(it) for it in _listed(dfs)]
    if count := _blocks("from_pandas", {**options, "override_num_blocks": override_num_blocks}):
        return _of_tables(slices(table := _formats.joined(tables), even_lengths(len(table), count)))
    return _of_tables(tables)


def from_arrow(tables: Any, **options: Any) -> Dataset:
    """Takes a table of pyarrow, the bytes of its stream, or a list of those. Each is a block."""
    given = (pa.ipc.open_stream(it).read_all() if isinstance(it, bytes) else it for it in _listed(tables))
    tables = [_formats.without_pickles(_formats.table_of_batch(it)) for it in given]
    if count := _blocks("from_arrow", options):
        return _of_tables(slices(table := _formats.joined(tables), [-(-len(table) // count)] * count))
    return _of_tables(tables)


def from_numpy(ndarrays: Any) -> Dataset:
    """Takes an array or a list of them, as the column `data`."""
    return _of_tables(_formats.table_of_batch({"data": array}) for array in _listed(ndarrays))


def from_blocks(blocks: list[Any]) -> Dataset:
    """Takes a list of tables and data frames."""
    is_frame = partial(_formats.is_pandas, kind="DataFrame")
    return _of_tables(
        _formats.table_of_frame(it) if is_frame(it) else _formats.without_pickles(it) for it in blocks
    )


def from_pandas_refs(dfs: Any) -> Dataset:
    """Like `from_pandas`, for references."""
    return from_pandas(get(_listed(dfs)))


def from_arrow_refs(tables: Any) -> Dataset:
    """Like `from_arrow`, for references."""
    return from_arrow(get(_listed(tables)))


def from_numpy_refs(ndarrays: Any) -> Dataset:
    """Like `from_numpy`, for references."""
    return from_numpy(get(_listed(ndarrays)))


def from_huggingface(dataset: Any, **options: Any) -> Dataset:
    """Takes one split of a dataset of Hugging Face that is not streamed."""
    if not hasattr(dataset, "num_rows") or isinstance(dataset, Mapping):
        raise TypeError('`from_huggingface` takes one split that is not streamed, such as `dataset["train"]`')
    return from_arrow(dataset.with_format("arrow")[:].replace_schema_metadata(), **options)


def read_datasource(datasource: Datasource, **options: Any) -> Dataset:
    """Runs the tasks of a `Datasource`."""
    pool = pool_of(f"read_{datasource.get_name().lower()}", options, BLOCK_OPTIONS)
    blocks = _blocks("", {name: options.get(name) for name in BLOCK_OPTIONS})
    dataset = Dataset(Plan(Read(datasource, blocks, pool), is_repeatable=datasource._is_repeatable))
    dataset._blocks = blocks
    return dataset


def read_parquet(paths: Any, *, columns: Sequence[str] | None = None, **options: Any) -> Dataset:
    """Reads Parquet files, with the columns that their folders state.

    `schema` gives the columns other types, and `filter` is an expression of pyarrow that chooses rows.
    """
    columns = None if columns is None else listed(columns)
    own = columns, options.pop("schema", None), options.pop("filter", None)
    return _read(partial(ParquetDatasource, paths, *own), {"partitioning": HIVE, **options})


def read_csv(paths: Any, **options: Any) -> Dataset:
    """Reads CSV files with pyarrow, and takes its `read_options`, `parse_options` and `convert_options`."""
    own = _taken(options, "read_options", "parse_options", "convert_options")
    return _read(partial(_file_formats.CSVDatasource, paths, own), {"partitioning": HIVE, **options})


def read_json(paths: Any, *, lines: bool = False, **options: Any) -> Dataset:
    """Reads files with an object in each line, or with a list of objects.

    It uses pyarrow, and takes its `read_options` and `parse_options`. With `lines`, it uses pandas.
    """
    if (own := _taken(options, "read_options", "parse_options")) and lines:
        raise ValueError("the options of pyarrow have no effect with `lines=True`: leave that out")
    source = partial(_file_formats.JSONDatasource, paths, {**own, "lines": lines})
    return _read(source, {"partitioning": HIVE, **options})


def read_text(
    paths: Any,
    *,
    encoding: str = "utf-8",
    drop_empty_lines: bool = True,
    include_paths: bool = False,
    **options: Any,
) -> Dataset:
    """Reads each line as the column `text`, by default unless it is blank."""
    own = {"encoding": encoding, "drop_empty_lines": drop_empty_lines}
    return _read(partial(_file_formats.TextDatasource, paths, own, include_paths=include_paths), options)


def read_binary_files(paths: Any, *, include_paths: bool = False, **options: Any) -> Dataset:
    """Reads each file as the column `bytes`."""
    return _read(partial(_file_formats.BinaryDatasource, paths, {}, include_paths=include_paths), options)


def read_images(
    paths: Any,
    *,
    size: tuple[int, int] | None = None,
    mode: str | None = None,
    include_paths: bool = False,
    **options: Any,
) -> Dataset:
    """Decodes images with Pillow into the column `image`. `size` is the height and the width."""
    if size is not None and (len(size) != 2 or min(size) < 1):
        raise ValueError(f"`size` is a positive height and width, not {size!r}")
    own = {"size": size, "mode": mode}
    return _read(partial(_file_formats.ImageDatasource, paths, own, include_paths=include_paths), options)


def read_numpy(paths: Any, **options: Any) -> Dataset:
    """Reads the array of each `.npy` file as rows of the column `data`."""
    return _read(partial(_file_formats.NumpyDatasource, paths, {}), options)


def _read(datasource: Any, options: dict[str, Any]) -> Dataset:
    own = _taken(options, *FILE_OPTIONS)
    opening = options.pop("arrow_open_stream_args", None) or options.pop("arrow_open_file_args", None)
    pool_of(f"read_{datasource.func.__name__.removesuffix('Datasource').lower()}", options, BLOCK_OPTIONS)
    return read_datasource(datasource(open_stream_args=opening, **own), **options)


def _of_tables(tables: Iterable[pa.Table]) -> Dataset:
    return MaterializedDataset(Plan.of(map(Block.of, tables)))


def _blocks(name: str, options: dict[str, Any]) -> int | None:
    refuse(name, options, BLOCK_OPTIONS)
    blocks: int = next((options[it] for it in BLOCK_OPTIONS if options.get(it) is not None), -1)
    if blocks < 1 and blocks != -1:
        raise ValueError(f"`override_num_blocks` must be at least 1, not {blocks}")
    return blocks if blocks > 0 else None


def _taken(options: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: options.pop(name) for name in names if name in options}


def _listed(values: Any) -> list[Any]:
    return values if isinstance(values, list) else [values]
