"""The functions that create a dataset.

Each takes `override_num_blocks`, which is the number of batches that `map_batches` gets without a
`batch_size`. `paths` is a file, a folder, or a list of them.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Callable

import numpy

from ... import data
from ..._data.tables import pa
from ..._data.values import copied
from .._objects import get
from . import _formats, _partitions
from ._writers import check_options, local_path
from .aggregate import listed
from .dataset import Dataset, of_table


def from_items(items: Iterable[Any], **options: Any) -> Dataset:
    """Takes dictionaries as rows. Any other value becomes a row with the column `item`."""
    rows = [copied(item if isinstance(item, Mapping) else {"item": item}) for item in items]
    return of_table(_formats.table_of_rows(rows), _blocks("from_items", options))


def range(n: int, **options: Any) -> Dataset:
    """Returns the numbers below `n` as the column `id`."""
    return of_table(pa.table({"id": numpy.arange(n)}), _blocks("range", options))


def range_tensor(n: int, *, shape: Sequence[int] = (1,), **options: Any) -> Dataset:
    """Returns arrays that are filled with the numbers below `n`, as the column `data`."""
    filled = numpy.multiply.outer(numpy.arange(n), numpy.ones(shape, "int64"))
    return of_table(_formats.table_of_batch({"data": filled}), _blocks("range_tensor", options))


def from_pandas(dfs: Any, **options: Any) -> Dataset:
    """Takes a data frame or a list of them, without their index."""
    return _of_batches("from_pandas", _listed(dfs), options)


def from_arrow(tables: Any, **options: Any) -> Dataset:
    """Takes a table of pyarrow or a list of them."""
    return _of_batches("from_arrow", _listed(tables), options)


def from_numpy(ndarrays: Any) -> Dataset:
    """Takes an array or a list of them, as the column `data`."""
    return _of_batches("from_numpy", [{"data": array} for array in _listed(ndarrays)], {})


def from_pandas_refs(dfs: Any) -> Dataset:
    """Like `from_pandas`, for references."""
    return from_pandas(get(_listed(dfs)))


def from_arrow_refs(tables: Any) -> Dataset:
    """Like `from_arrow`, for references."""
    return from_arrow(get(_listed(tables)))


def from_huggingface(dataset: Any, **options: Any) -> Dataset:
    """Takes one split of a dataset of Hugging Face that is not streamed."""
    if not hasattr(dataset, "num_rows") or isinstance(dataset, Mapping):
        raise TypeError('`from_huggingface` takes one split that is not streamed, such as `dataset["train"]`')
    table = dataset.with_format("arrow")[:].replace_schema_metadata()
    return of_table(table, _blocks("from_huggingface", options))


def read_parquet(paths: Any, *, columns: Sequence[str] | None = None, **options: Any) -> Dataset:
    """Reads Parquet files, with the columns that the names of their folders state."""
    return _read_tables("read_parquet", paths, data.read_parquet, options, columns)


def read_csv(paths: Any, **options: Any) -> Dataset:
    """Reads CSV files with a header, as `mobula.read_csv` does."""
    return _read_tables("read_csv", paths, partial(data.read_csv, header=True), options)


def read_json(paths: Any, *, lines: bool = False, **options: Any) -> Dataset:
    """Reads files with a JSON object in each line, whatever `lines` is."""
    return _read_tables("read_json", paths, data.read_json_lines, options)


def read_text(paths: Any, *, encoding: str = "utf-8", include_paths: bool = False, **options: Any) -> Dataset:
    """Reads each line that is not blank as the column `text`."""
    if not options.pop("drop_empty_lines", True):
        raise NotImplementedError("mobula.ray always drops empty lines: use `read_binary_files`")
    rows = _read("read_text", paths, lambda path: data.read_text(path, encoding=encoding), options)
    return rows.select_columns(["text", "path"] if include_paths else "text")


def read_binary_files(paths: Any, *, include_paths: bool = False, **options: Any) -> Dataset:
    """Reads each file as the column `bytes`."""
    rows = _read("read_binary_files", paths, data.read_files, options)
    return rows.select_columns(["bytes", "path"] if include_paths else "bytes")


def read_images(
    paths: Any,
    *,
    size: tuple[int, int] | None = None,
    mode: str | None = None,
    include_paths: bool = False,
    **options: Any,
) -> Dataset:
    """Decodes images with Pillow into the column `image`. `size` is the height and the width."""

    def decode(row: dict[str, Any]) -> dict[str, Any]:
        from PIL import Image

        image: Any = Image.open(io.BytesIO(row["bytes"]))
        image = image if size is None else image.resize(size[::-1], Image.Resampling.BILINEAR)
        pixels = numpy.asarray(image if mode is None else image.convert(mode))
        return {"image": pixels, "path": row["path"]} if include_paths else {"image": pixels}

    return _read("read_images", paths, data.read_images, options).map(decode)


def _read(name: str, paths: Any, read: Callable[[Any], data.Pipeline], options: dict[str, Any]) -> Dataset:
    source = _source(_listed(paths), read)
    return Dataset(lambda: source, _blocks(name, options), is_shardable=True)


def _read_tables(
    name: str,
    paths: Any,
    read: Callable[..., data.Pipeline],
    options: dict[str, Any],
    columns: Sequence[str] | None = None,
) -> Dataset:
    """A pipeline takes columns only from the folders below a path, and Ray also from those in the path."""
    wanted, parts = None if columns is None else listed(columns), []
    for names, constants in _partitions.runs([local_path(path) for path in _listed(paths)], wanted):
        own = [column for column in wanted or () if column not in constants] or None
        rows = _source(names, partial(read, columns=own))
        parts.append(
            rows.map(partial(_partitions.added, constants, wanted), name=name) if constants else rows
        )
    source = parts[0] if len(parts) == 1 else data.Pipeline.union(*parts)
    return Dataset(lambda: source, _blocks(name, options), is_shardable=len(parts) == 1)


def _source(paths: list[Any], read: Callable[[Any], data.Pipeline]) -> data.Pipeline:
    # The rows may be read in another directory, as in a trial of Tune.
    names = [name if "://" in name else str(Path(name).absolute()) for name in map(local_path, paths)]
    # One reader takes each file only once.
    return read(names) if len(set(names)) == len(names) else data.Pipeline.union(*map(read, names))


def _of_batches(name: str, batches: list[Any], options: dict[str, Any]) -> Dataset:
    table = _formats.joined([_formats.table_of_batch(batch) for batch in batches])
    return of_table(table, _blocks(name, options) or len(batches))


def _blocks(name: str, options: dict[str, Any]) -> int | None:
    check_options(name, options, ["override_num_blocks", "parallelism"])
    blocks: int = options.get("override_num_blocks") or options.get("parallelism") or 0
    return blocks if blocks > 0 else None


def _listed(values: Any) -> list[Any]:
    return values if isinstance(values, list) else [values]
