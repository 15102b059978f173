"""Finds files on any file system of pyarrow, and the nodes that see them."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any, NamedTuple
from urllib.parse import urlparse

import pyarrow.fs as fs

from ... import api
from ..._data.described import PipelineError
from .._program import context

WILDCARD = re.compile(r"[*?[]")
# The value in the name of a folder that stands for null.
NULL_FOLDER = "__HIVE_DEFAULT_PARTITION__"
# Other names that begin with `_`, as those of cameras do, are hidden only at the top of a folder, as in Ray.
HIDDEN = re.compile(r"\..*|_(SUCCESS|temporary|delta_log|(common_|spark_)?metadata|(started|committed)_\d+)")


class File(NamedTuple):
    path: str
    size: int
    changed_ns: int | None


class MissingFile(FileNotFoundError, PipelineError):
    """A path of a reader does not exist."""


def resolved(path: Any, filesystem: Any = None) -> tuple[Any, str]:
    """Returns the file system of a path or a URI, and the path within it. It also takes one of fsspec."""
    if not isinstance(path, (str, os.PathLike)):
        raise ValueError(f"a path is a text or a `Path`, not {path!r}")
    text = str(os.fspath(path)).removeprefix("local://").removeprefix("file://")
    if filesystem is not None and not isinstance(filesystem, fs.FileSystem):
        if not hasattr(filesystem, "_strip_protocol"):
            raise TypeError(f"`filesystem` is one of pyarrow or of fsspec, not {filesystem!r}")
        is_local = "file" in filesystem.protocol
        filesystem = fs.LocalFileSystem() if is_local else fs.PyFileSystem(fs.FSSpecHandler(filesystem))
    if "://" not in text:
        filesystem = filesystem or fs.LocalFileSystem()
        # The rows may be read in another directory, as in a trial of Tune.
        return filesystem, os.path.abspath(os.path.expanduser(text)) if is_on_disk(filesystem) else text
    scheme, _, rest = text.partition("://")
    if filesystem is None and scheme == "s3" and not (urlparse(text).query or "@" in urlparse(text).netloc):
        filesystem = _s3()
    if filesystem is None:
        filesystem, rest = fs.FileSystem.from_uri(text)
    return filesystem, text if scheme in ("http", "https") else rest.partition("?")[0].rstrip("/")


def is_on_disk(filesystem: Any) -> bool:
    return isinstance(filesystem, fs.LocalFileSystem)


def files_at(filesystem: Any, path: str) -> list[File]:
    """Lists a file, a folder or a pattern, without what is hidden below a folder."""
    found = filesystem.get_file_info(path)
    if found.is_file:
        return [File(path, found.size, found.mtime_ns)]
    pattern: list[str] = []
    folder = path
    while found.type == fs.FileType.NotFound and WILDCARD.search(folder):
        folder, _, name = folder.rpartition("/")
        pattern.insert(0, name)
        found = found if WILDCARD.search(folder) else filesystem.get_file_info(folder)
    if found.type == fs.FileType.NotFound:
        raise MissingFile(f"there is no file or folder {path}")
    listed = filesystem.get_file_info(fs.FileSelector(folder, recursive=True))
    named = ((it, it.path[len(folder) :].strip("/").split("/")) for it in listed if it.is_file)
    return sorted(
        File(it.path, it.size, it.mtime_ns)
        for it, names in named
        if not (names[0].startswith("_") or any(map(HIDDEN.fullmatch, names))) and _matches(names, pattern)
    )


def is_shared(paths: Sequence[str]) -> bool:
    """Whether all nodes see these local files or folders as this process does."""
    context()
    status, own = api.status(), _marks(paths)
    others = [node["id"] for node in status["nodes"] if node["id"] != status["node"]]
    return all(it == own for it in api.get([_ask.options(prefer_node=id).remote(paths) for id in others]))


def _marks(paths: Sequence[str]) -> list[Any]:
    with suppress(OSError):
        return [os.path.isdir(it) or (os.path.getsize(it), int(os.path.getmtime(it))) for it in paths]
    return []


def _matches(names: list[str], pattern: list[str]) -> bool:
    """A pattern that matches a folder stands for all files in it."""
    if pattern[:1] == ["**"]:
        return any(_matches(names[start:], pattern[1:]) for start in range(len(names)))
    return not pattern or (
        bool(names) and fnmatchcase(names[0], pattern[0]) and _matches(names[1:], pattern[1:])
    )


def _s3() -> Any:
    """Takes the variables of this process along, which the nodes may lack."""
    variables = {
        "access_key": ["AWS_ACCESS_KEY_ID"],
        "secret_key": ["AWS_SECRET_ACCESS_KEY"],
        "session_token": ["AWS_SESSION_TOKEN"],
        "region": ["AWS_REGION", "AWS_DEFAULT_REGION"],
        "endpoint_override": ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
    }
    options: dict[str, Any] = {
        name: os.environ[it] for name, names in variables.items() for it in names[::-1] if os.environ.get(it)
    }
    if os.environ.get("AWS_SKIP_SIGNATURE") == "true":
        options = {"anonymous": True, **{name: options.get(name) for name in ("region", "endpoint_override")}}
    return fs.S3FileSystem(**options) if options else None


_ask = api.task(_marks, cpus=0, name="FindFiles")
