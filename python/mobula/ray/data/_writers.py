"""Writes a dataset to a sink.

Each write of files adds new files to a folder, and a failed write changes nothing. On a disk, the files are
made in a hidden folder and moved at the end.
"""

from __future__ import annotations

import fcntl
import inspect
import os
import posixpath
import shutil
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any

import pyarrow.fs as fs

from ..._data.described import PipelineWarning
from ..._data.tables import pa
from ._files import is_on_disk
from ._formats import pickled, values_of
from ._journal import UNFINISHED, Journal
from ._plans import Plan, Run
from ._workers import Pool, Step
from .datasource import Datasink, SaveMode, WriteResult
from .datasource.datasink import TaskContext
from .datasource.file_datasink import _FileDatasink


def write(plan: Plan, sink: Datasink[Any], pool: Pool, run: Run) -> None:
    try:
        if not isinstance(sink, _FileDatasink):
            results = [
                it for _, it in _written(_started(plan, sink, run), sink, pool, run, os.urandom(8).hex())
            ]
        else:
            results = (_to_disk if is_on_disk(sink.filesystem) else _to_store)(plan, sink, pool, run)
        rows, sizes, returns = zip(*results) if results else ((), (), ())
        sink.on_write_complete(WriteResult(sum(rows), sum(sizes), list(returns)))
    except Exception as error:
        sink.on_write_failed(error)
        raise


def _started(plan: Plan, sink: Datasink[Any], run: Run) -> Plan:
    """Calls `on_write_start`, for which the first block is computed if that wants its schema."""
    is_own = type(sink).on_write_start is not Datasink.on_write_start
    if not is_own or not inspect.signature(sink.on_write_start).parameters:
        sink.on_write_start()
        return plan
    blocks = (block for block in plan.computed(run) if block.rows)
    first = list(islice(blocks, 1))
    sink.on_write_start(first[0].table().schema if first else None)
    return Plan(lambda _: chain(first, blocks))


def _written(
    plan: Plan, sink: Datasink[Any], pool: Pool, run: Run, name: str, first: int = 0
) -> Iterator[tuple[int | None, Any]]:
    """Yields the progress of each task, with its rows, its bytes and what the sink has returned."""
    pool, rows_min = (
        pool if sink.supports_distributed_writes else Pool(is_local=True),
        sink.min_rows_per_write,
    )
    is_guest = pool == Pool() and not rows_min
    apply = partial(_write, sink, name, first)
    step = Step("Write", apply, pool, rows_min=rows_min or 0, is_guest=is_guest, is_final=True)
    for block in plan.then(step).computed(run):
        yield block.progress, values_of(block.table()["result"])[0]


def _write(sink: Any, name: str, first: int, tables: Iterator[pa.Table], index: int) -> Iterator[pa.Table]:
    counts = [0, 0]

    def counted() -> Iterator[pa.Table]:
        for table in filter(len, tables):
            counts[:] = counts[0] + len(table), counts[1] + table.nbytes
            yield table

    returned = sink.write(counted(), TaskContext(first + index, {"write_uuid": name}))
    yield pa.table({"result": pickled([(*counts, returned)])})


def _may_write(sink: _FileDatasink, exists: bool) -> bool:
    if exists and sink.mode in (SaveMode.ERROR, SaveMode.CREATE):
        raise ValueError(f"{sink.path} already exists: choose another folder or `mode`")
    return not (exists and sink.mode == SaveMode.IGNORE)


def _to_store(plan: Plan, sink: _FileDatasink, pool: Pool, run: Run) -> list[Any]:
    """An object store cannot move files, so they get their names at once."""

    def listed() -> set[str]:
        found = sink.filesystem.get_file_info(
            fs.FileSelector(sink.path, allow_not_found=True, recursive=True)
        )
        return {it.path for it in found if it.is_file}

    def plain(path: str) -> str:
        return posixpath.normpath(path).lstrip("/")

    earlier, name = set() if sink.mode == SaveMode.APPEND else listed(), os.urandom(8).hex()
    if not _may_write(sink, bool(earlier)):
        return []
    try:
        with run:
            results = [it for _, it in _written(_started(plan, sink, run), sink, pool, run, name)]
    except BaseException:
        if name not in sink.filename_provider.get_filename_for_task(name, 0):
            remedy = "put `write_uuid` into the names, so that they can be removed"
            warnings.warn(
                f"files of the failed write may remain in {sink.path}: {remedy}", PipelineWarning, 2
            )
        with suppress(OSError):
            for path in (it for it in listed() if name in it):
                sink.filesystem.delete_file(path)
        raise
    finals = {plain(final) for *_, files in results for _, final in files}
    for path in (it for it in earlier if plain(it) not in finals):
        sink.filesystem.delete_file(path)
    return results


def _to_disk(plan: Plan, sink: _FileDatasink, pool: Pool, run: Run) -> list[Any]:
    folder = Path(sink.path)
    if not sink.try_create_dir and not folder.is_dir():
        raise FileNotFoundError(f"{folder} does not exist: create it, or leave out `try_create_dir`")
    with ExitStack() as stack:
        hidden = next((it for it in folder.glob(f"{UNFINISHED}*") if _lock(it, stack)), None)
        journal = Journal(plan, sink, run)
        if hidden:
            journal.recover(hidden)
        earlier = [it for it in folder.glob("*") if not it.name.startswith(UNFINISHED)]
        if not _may_write(sink, bool(earlier) if hidden else folder.exists()):
            return []
        replaced = [it for top in earlier for it in _tree(top)] if sink.mode == SaveMode.OVERWRITE else []
        if hidden or not folder.exists():
            stack.callback(_remove_if_empty, folder)
        hidden = hidden or _create(folder, stack)
        stack.callback(_remove, hidden)
        (hidden / "rows").mkdir(exist_ok=True)
        sink._drafts, name = str(hidden / "rows"), hidden.name.removeprefix(UNFINISHED)
        with run:
            rest = _started(journal.rest(hidden), sink, run)
            results = journal.noted(hidden, _written(rest, sink, pool, run, name, len(journal.results)))
        finals = set()
        for draft, final in (file for *_, files in results for file in files):
            os.makedirs(os.path.dirname(final), exist_ok=True)
            finals.add(Path(draft).rename(final))
    # The old files may have been the input, so they stay until the write can no longer be undone.
    for old in (it for it in replaced if it not in finals):
        if old.is_symlink() or not old.is_dir():
            old.unlink()
        else:
            _remove_if_empty(old)
    return results


def _remove_if_empty(folder: Path) -> None:
    """Even an empty folder would count as the result of an earlier write."""
    with suppress(OSError):
        folder.rmdir()


def _remove(hidden: Path) -> None:
    """A task that is being stopped must not find the folder any more."""
    shutil.rmtree(hidden.rename(hidden.with_name(f"{hidden.name}.ended")))


def _tree(path: Path) -> list[Path]:
    """Lists each folder after its content."""
    children = path.iterdir() if path.is_dir() and not path.is_symlink() else ()
    return [*(it for child in children for it in _tree(child)), path]


def _create(folder: Path, stack: ExitStack) -> Path:
    """Other writes must not find the folder before it is locked."""
    name = os.urandom(8).hex()
    (draft := folder / f".{name}").mkdir(parents=True)
    _lock(draft, stack)
    return draft.rename(folder / f"{UNFINISHED}{name}")


def _lock(hidden: Path, stack: ExitStack) -> bool:
    """Returns false if the write to which this folder belongs is still running, or has just finished."""
    try:
        descriptor = os.open(hidden, os.O_RDONLY)
        stack.callback(os.close, descriptor)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return hidden.exists()
