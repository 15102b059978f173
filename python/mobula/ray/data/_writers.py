"""Writes a pipeline as Ray does: each write adds files with new names to a folder."""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Callable

from ...data import PipelineError, Report
from .._missing import refuse

MODES = ("append", "overwrite", "error", "ignore")
# The hidden folder of a write has this prefix, and then that of its files.
UNFINISHED = ".unfinished-"


def local_path(path: str | os.PathLike[str]) -> str:
    return os.path.expanduser(str(os.fspath(path)).removeprefix("local://").removeprefix("file://"))


def check_options(name: str, options: Mapping[str, Any], known: Sequence[str] = ()) -> None:
    """This machine reads and writes, so of `ray_remote_args` only Ray's default can be honoured."""
    is_default = options.get("ray_remote_args") in ({}, {"num_cpus": 1})
    refuse(name, {**options, "ray_remote_args": None} if is_default else options, known)


def write(job: Callable[..., Report], path: str | os.PathLike[str], mode: Any, suffix: str) -> None:
    """Runs a job in a hidden folder, and then moves its files, so that a failed one changes nothing.

    A program that is killed leaves that folder, and the next write continues it if its job is the same.
    """
    mode = getattr(mode, "value", mode)
    if mode not in MODES:
        raise ValueError(f"`mode` is one of {', '.join(MODES)}, not {mode!r}")
    if "://" in local_path(path):
        raise NotImplementedError("mobula.ray writes only to local folders: use a pipeline of Mobula for S3")
    folder = Path(local_path(path))
    with ExitStack() as stack:
        hidden = next((it for it in folder.glob(f"{UNFINISHED}*") if _lock(it, stack)), None)
        if hidden:
            _undo_moves(hidden)
        earlier = [it for it in folder.glob("*") if not it.name.startswith(UNFINISHED)]
        if mode in ("error", "ignore") and (earlier if hidden else folder.exists()):
            if mode == "ignore":
                return
            raise ValueError(f"{folder} exists already: choose another folder or `mode`")
        replaced = [it for top in earlier for it in _tree(top)] if mode == "overwrite" else []
        if hidden or not folder.exists():
            stack.push(partial(_remove_after_failure, folder))
        hidden = hidden or _create(folder, stack)
        stack.callback(shutil.rmtree, hidden)
        _run(job, staged := hidden / "rows")._warn()
        for file in sorted(staged.rglob("part-*")):
            relative = file.relative_to(staged)
            if file.is_file() and not relative.parts[0].startswith(("_", ".")):
                (folder / relative.parent).mkdir(parents=True, exist_ok=True)
                file.rename(folder / relative.parent / f"{_prefix(hidden)}{file.stem}{suffix}")
    # The old files may have been the input, so they stay until the write can no longer be undone.
    for old in replaced:
        if old.is_symlink() or not old.is_dir():
            old.unlink()
        elif not any(old.iterdir()):
            old.rmdir()


def _run(job: Callable[..., Report], staged: Path) -> Report:
    try:
        return job(staged, bad_rows_max=0)
    except PipelineError as error:
        if f"{staged.name} holds the output of another job" not in str(error):
            raise
        return job(staged, bad_rows_max=0, overwrite=True)


def _remove_after_failure(folder: Path, failure: type[BaseException] | None, *_: object) -> None:
    """Even an empty folder would count as the result of an earlier write."""
    if failure:
        with suppress(OSError):
            folder.rmdir()


def _undo_moves(hidden: Path) -> None:
    """A write that was killed while it moved its files starts anew."""
    if moved := list(hidden.parent.rglob(f"{_prefix(hidden)}*")):
        with suppress(FileNotFoundError):
            shutil.rmtree(hidden / "rows")
        for file in moved:
            file.unlink()
            # An empty folder of a partition would count as the result of an earlier write.
            with suppress(OSError):
                os.removedirs(file.parent)


def _prefix(hidden: Path) -> str:
    return f"{hidden.name.removeprefix(UNFINISHED)}_"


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
