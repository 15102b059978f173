"""Reads tables with the types that pipelines give them, for `DataContext.use_pipeline_readers`.

A pipeline takes columns only from the folders below a path, and Ray also from the folders in the path. These
follow the rules of `features/data/src/source/partitions.rs`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby, takewhile
from typing import Any
from urllib.parse import unquote

from ..._data.tables import pa
from ...data import Pipeline
from ._blocks import Block, shaped
from ._files import NULL_FOLDER
from ._formats import without_pickles
from ._plans import Run

INTEGER = re.compile(r"0|-?[1-9][0-9]{0,17}")
# The rows that are fetched from a pipeline at a time.
READ_ROWS = 1024


def read(reader: Callable[..., Pipeline], paths: Sequence[Any], wanted: Sequence[str] | None) -> Pipeline:
    names = [str(os.fspath(it)).removeprefix("local://").removeprefix("file://") for it in paths]
    names = [it if "://" in it else os.path.abspath(os.path.expanduser(it)) for it in names]
    parts = []
    for run, constants in _runs(names, wanted):
        own = [column for column in wanted or () if column not in constants] or None
        # One reader takes each file only once.
        for files in [run] if len(set(run)) == len(run) else run:
            rows = reader(files, columns=own)
            parts.append(rows.map(partial(_added, constants, wanted)) if constants else rows)
    return Pipeline.union(*parts) if parts[1:] else parts[0]


def blocks_of(pipeline: Callable[[], Pipeline], run: Run) -> Iterator[Block]:
    tables = map(without_pickles, pipeline().iter_batches(READ_ROWS, format="arrow"))
    return map(Block.stored, shaped(tables, run.block_bytes))


def _runs(paths: Sequence[str], wanted: Sequence[str] | None) -> list[tuple[list[str], dict[str, Any]]]:
    """Returns each run of paths that state the same values for the `wanted` columns, with those values."""
    if not paths:
        raise ValueError("the list of paths is empty")
    stated = [
        {name: it for name, it in _stated(path).items() if not wanted or name in wanted} for path in paths
    ]
    texts = {
        name for pairs in stated for name, it in pairs.items() if it is not None and not INTEGER.fullmatch(it)
    }
    values = [
        {name: it if name in texts or it is None else int(it) for name, it in pairs.items()}
        for pairs in stated
    ]
    return [([path for path, _ in run], it) for it, run in groupby(zip(paths, values), lambda pair: pair[1])]


def _added(constants: Mapping[str, Any], wanted: Sequence[str] | None, table: pa.Table) -> pa.Table:
    """A column that the files have themselves stays as it is."""
    for name, value in constants.items():
        if name not in table.column_names:
            table = table.append_column(name, pa.repeat(value, len(table)))
    return table.select(wanted) if wanted else table


def _stated(path: str) -> dict[str, str | None]:
    """The pipeline itself sees the folders from the first wildcard on."""
    parts = os.path.normpath(path).split("/")
    is_folder = "." not in os.path.basename(path) if "://" in path else os.path.isdir(path)
    folders = parts if is_folder else parts[:-1]
    fixed = folders if os.path.exists(path) else takewhile(lambda it: not re.search(r"[*?[]", it), folders)
    pairs = (folder.partition("=") for folder in fixed)
    return {
        unquote(name): None if it == NULL_FOLDER else unquote(it) for name, sign, it in pairs if name and sign
    }
