"""Finds the files that a stage names, such as its model, and that have changed since its job last wrote.

The version of a stage cannot cover them, since a stage also names the files that it writes itself. So a
change is a reason for a warning, and not for refusing the folder.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress

from .._runtime.version import texts_in
from .described import Stage


def changes_since_last_run(folder: str, stages: Iterable[Stage]) -> Iterator[str]:
    """Yields a warning for each stage that names a file which is newer than all of the job's output."""
    if not os.path.isfile(os.path.join(folder, "_plan.json")):
        return
    last_write = max(status.st_mtime_ns for _, status in _entries(folder))
    for stage in stages:
        files = (file for text in texts_in(stage.versions) for file in _files_named(text))
        # A file that is moved into place keeps its `mtime`, but gets a new `ctime`.
        changed = [path for path, status in files if status.st_ctime_ns > last_write]
        if changed:
            yield (
                f"{min(changed)} has changed since the last run of the job in {folder}; if the stage "
                f"`{stage.name}` reads it, the finished rows are out of date: pass `overwrite=True`"
            )


def _files_named(text: str) -> list[tuple[str, os.stat_result]]:
    """Returns the file that has this path, or the files in the folder that has it."""
    # Texts such as "." and "/" are separators far more often than paths.
    if not text.strip("./"):
        return []
    try:
        status = os.stat(text)
        found = list(_entries(text)) if stat.S_ISDIR(status.st_mode) else [(text, status)]
    except (OSError, ValueError):
        return []
    return [(path, status) for path, status in found if stat.S_ISREG(status.st_mode)]


def _entries(folder: str) -> Iterator[tuple[str, os.stat_result]]:
    with os.scandir(folder) as entries:
        for entry in entries:
            # Another script that shares the job may have renamed it meanwhile.
            with suppress(FileNotFoundError):
                yield entry.path, entry.stat()
