"""Data pipelines. `docs/guides/data/pipelines.md` of Mobula describes their use.

import mobula

reviews = mobula.read_parquet("reviews/*.parquet")
print(reviews.map(clean).ask(Embedder, replicas=(1, 4)).write_parquet("vectors/"))
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from ._data import combining, lakes
from ._data.described import Attached, Function, PipelineError, PipelineWarning, Stage
from ._data.display import Preview
from ._data.pipeline import Pipeline, Report
from ._data.running import Path
from ._data.stages import listed, whole

__all__ = [
    "Pipeline",
    "PipelineError",
    "PipelineWarning",
    "Preview",
    "Report",
    "from_arrow",
    "from_items",
    "from_pandas",
    "read_audio",
    "read_csv",
    "read_delta",
    "read_files",
    "read_iceberg",
    "read_images",
    "read_json_lines",
    "read_lance",
    "read_parquet",
    "read_text",
    "read_video",
    "sql",
]

#: A file, a folder or a pattern, or a list of them, which is read in its order.
Paths = Path | Iterable[Path]

MEDIA_ROWS = 8

for _public in (Pipeline, PipelineError, PipelineWarning, Preview, Report):
    _public.__module__ = __name__


def read_parquet(path: Paths, *, columns: str | Sequence[str] | None = None) -> Pipeline:
    """Reads a Parquet file, a folder of them, or the files that match a pattern. `columns` selects some."""
    return _read("Parquet", path, columns)


def read_csv(
    path: Paths,
    *,
    columns: str | Sequence[str] | None = None,
    separator: str | None = None,
    header: bool | None = None,
    names: Sequence[str] | None = None,
    skip_lines: int = 0,
    quote: Any = ...,
    decimal: str | None = None,
    encoding: str | None = None,
    missing: str | Sequence[str] | None = None,
    types: Any = None,
    keep_text: str | Sequence[str] = (),
    trim: bool | None = None,
) -> Pipeline:
    """Reads tables of text. What is not stated is detected, and a doubt names the option that settles it.

    `header` says whether the first row after `skip_lines` names the columns, and `names` replaces those
    names. `quote` is `None` if quotes are ordinary text. `decimal` is `.` or `,`. The texts in `missing`
    become null in every column. `types` is a schema or a dictionary such as `{"zip": str}`; a cell that does
    not fit makes a bad row. The columns in `keep_text` stay text. With `trim=True`, the spaces around a
    cell are dropped; by default they stay, with a note if each separator of a row is followed by one.
    A file that is not UTF-8 is refused, unless it has a byte-order mark or `encoding` is stated.

        mobula.read_csv("sales/", separator=";", encoding="cp1251", missing=["", "-"], types={"count": int})
    """
    for name, mark in (
        ("separator", separator),
        ("decimal", decimal),
        ("quote", None if quote is ... else quote),
    ):
        if mark is not None and not (isinstance(mark, str) and len(mark) == 1):
            raise ValueError(f"`{name}` must be a single character")
    if not isinstance(header, (bool, type(None))):
        raise TypeError("`header` must be True or False; `skip_lines` skips the lines above it")
    if not isinstance(trim, (bool, type(None))):
        raise TypeError("`trim` must be True or False")
    options = {
        "separator": separator,
        "header": header,
        "names": _listed(names),
        "skip_lines": whole(skip_lines, "skip_lines"),
        "quote": None if quote is ... else quote or "",
        "decimal": decimal,
        "encoding": encoding,
        "missing": _listed(missing),
        "types": None if types is None else _attached_types(types),
    }
    if trim is not None:
        # Stored digests of code that uses a pipeline lack this option, unless it is set.
        options["trim"] = trim
    return _read("Csv", path, columns, options, keep_text)


def read_json_lines(
    path: Paths, *, columns: str | Sequence[str] | None = None, encoding: str | None = None
) -> Pipeline:
    """Reads files with a JSON object in each line."""
    return _read("JsonLines", path, columns, {"encoding": encoding})


def read_text(path: Paths, *, encoding: str | None = None) -> Pipeline:
    """Reads each line that is not blank as a row with the columns `path` and `text`."""
    return _read("Text", path, None, {"encoding": encoding})


def read_files(path: Paths) -> Pipeline:
    """Reads each file as a row with the columns `path` and `bytes`."""
    return _read("Files", path)


def read_images(path: Paths, *, size: int | tuple[int, int] | None = None) -> Pipeline:
    """Reads images as `path` and `bytes`, or with `size=(width, height)` as `path` and RGB `pixels`."""
    size = (size, size) if isinstance(size, int) else size
    return Pipeline(_read("Images", path).source, ({"Resize": size},) if size else ())


def read_audio(path: Paths, *, rate: int = 16_000) -> Pipeline:
    """Reads sound files as `path` and `samples`: one channel of `float32`, with `rate` samples a second.

    It needs the package `av`. A file is a bad row if its samples exceed a quarter of the `memory`.
    """
    if whole(rate, "rate") == 0:
        raise ValueError("`rate` must be at least 1")
    return _decoded("Audio", path, f"decode at {rate} Hz", partial(_decoder, "audio", int(rate)))


def read_video(path: Paths, *, every: float = 1, size: int | tuple[int, int] | None = None) -> Pipeline:
    """Reads the frame that shows `every` so many seconds as `path`, `seconds`, `width`, `height`, `pixels`.

    The pixels are RGB bytes row by row, stretched to `size=(width, height)` if that is given. It needs the
    package `av`. A file is a bad row if its frames exceed a quarter of the `memory`.
    """
    size = (size, size) if isinstance(size, int) else size
    if not every > 0 or (size and min(size) < 1):
        raise ValueError("`every` and `size` must be positive")
    name = f"decode every {every:g} s" + (f" to {size[0]} x {size[1]}" if size else "")
    return _decoded("Video", path, name, partial(_decoder, "video", float(every), size))


def read_delta(
    path: Path, *, version: int | None = None, columns: str | Sequence[str] | None = None
) -> Pipeline:
    """Reads a table of Delta Lake as it is now, or in an earlier `version`. It needs `mobula[delta]`."""
    return Pipeline(lakes.source(lakes.DELTA, (path,), version, _listed(columns)))


def read_iceberg(
    table: Path,
    *,
    catalog: Any = None,
    snapshot_id: int | None = None,
    columns: str | Sequence[str] | None = None,
) -> Pipeline:
    """Reads a table of Iceberg as it is now, or in an earlier snapshot. It needs `mobula[iceberg]`.

    `table` is a name such as `shop.sales` in a `catalog` of pyiceberg, or the path of a `.metadata.json`.
    """
    return Pipeline(lakes.source(lakes.ICEBERG, (table, catalog), snapshot_id, _listed(columns)))


def read_lance(
    path: Path, *, version: int | None = None, columns: str | Sequence[str] | None = None
) -> Pipeline:
    """Reads a table of Lance as it is now, or in an earlier `version`. It needs `mobula[lance]`."""
    return Pipeline(lakes.source(lakes.LANCE, (path,), version, _listed(columns)))


def from_arrow(table: Any) -> Pipeline:
    """Reads a pyarrow table, or anything with Arrow's stream protocol, such as a data frame of Polars."""
    from ._data.tables import pa
    from ._data.values import detached

    return Pipeline({"Arrow": Attached(table if isinstance(table, pa.Table) else pa.table(detached(table)))})


def from_pandas(frame: Any) -> Pipeline:
    """Reads a data frame as it is now. An index other than the row numbers becomes a column."""
    from ._data.tables import pa
    from ._data.values import detached

    return from_arrow(pa.Table.from_pandas(detached(frame)))


def from_items(items: Iterable[Any]) -> Pipeline:
    """Reads dictionaries as rows. Any other value becomes a row with the column `item`."""
    from ._data.tables import as_table
    from ._data.values import copied

    rows = [copied(item if isinstance(item, Mapping) else {"item": item}) for item in items]
    return from_arrow(as_table(rows or {"item": []}))


def sql(query: str, /, **tables: Pipeline) -> Pipeline:
    """Reads the result of a query over pipelines, such as `reviews=mobula.read_csv("reviews.csv")`."""
    return Pipeline(combining.query({"Sql": query}, tables))


def _read(
    kind: str,
    path: Paths,
    columns: str | Sequence[str] | None = None,
    options: dict[str, Any] | None = None,
    keep_text: str | Sequence[str] = (),
) -> Pipeline:
    paths: list[Any] = list(path) if isinstance(path, Iterable) and not isinstance(path, str) else [path]
    if not all(isinstance(it, (str, os.PathLike)) for it in paths):
        raise TypeError("expected a file, a folder, a pattern such as `sales/*.csv`, or a list of them")
    if not paths:
        raise ValueError("the list of paths is empty")
    files = {
        "format": kind,
        "path": os.path.expanduser(paths[0]),
        "also": [os.path.expanduser(it) for it in paths[1:]],
        "keep_text": _listed(keep_text),
        "options": options or {},
    }
    return Pipeline({"Files": files}, () if columns is None else ({"Columns": _listed(columns)},))


def _decoded(kind: str, path: Paths, name: str, make: Callable[..., Function]) -> Pipeline:
    stage = Stage(
        name,
        (make,),
        (1, None),
        MEDIA_ROWS,
        0,
        600,
        ("1",),
        is_row_wise=True,
        keeps_rows=kind == "Audio",
        is_bounded=True,
    )
    return Pipeline(_read(kind, path).source, (stage,))


def _decoder(name: str, *arguments: Any) -> Any:
    """Only the processes of the stage import PyAV."""
    from ._data import media

    return getattr(media, name)(*arguments)


def _attached_types(types: Any) -> Attached:
    from ._data.tables import as_schema

    return Attached(as_schema(types).empty_table())


def _listed(texts: str | Sequence[str] | None) -> list[str] | None:
    return None if texts is None else listed(texts)
