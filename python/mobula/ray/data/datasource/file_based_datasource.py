"""The base of all readers of files."""

from __future__ import annotations

import copy
import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

import numpy

from ...._data.described import PipelineError, PipelineWarning
from ...._data.tables import pa
from ..._missing import getattr_of
from .._blocks import even_lengths
from .._files import File, MissingFile, files_at, is_on_disk, is_shared, resolved
from .._formats import table_of_batch, without_pickles
from ..block import Block, BlockMetadata
from .datasource import Datasource, ReadTask
from .partitioning import Partitioning, PathPartitionParser

COMPRESSION = re.compile(r"\.(gz|bz2|br|zst|lz4)$")


class _NoFiles(ValueError, PipelineError):
    """A reader has nothing to read."""


@dataclass
class FileShuffleConfig:
    """Shuffles the files of a reader. With a `seed`, each execution has its own order unless told not to."""

    seed: int | None = None
    reseed_after_execution: bool = True

    def __post_init__(self) -> None:
        if self.seed is not None and not isinstance(self.seed, int):
            raise ValueError("Seed must be an integer or None.")


class FileBasedDatasource(Datasource):
    """Lists files when it is created. A subclass defines `_read_stream`.

    `paths` is a file, a folder, a pattern or a list of them. `shuffle` is "files" or a `FileShuffleConfig`.
    Raises `FileNotFoundError` for a path that does not exist, and `ValueError` if no file is left.
    """

    _FILE_EXTENSIONS: ClassVar[Sequence[str] | None] = None
    #: The rows that each file becomes, if that is known.
    _ROWS_PER_FILE: ClassVar[int | None] = None

    def __init__(
        self,
        paths: Any,
        *,
        filesystem: Any = None,
        open_stream_args: dict[str, Any] | None = None,
        partition_filter: Any = None,
        partitioning: Partitioning | None = None,
        ignore_missing_paths: bool = False,
        shuffle: Any = None,
        include_paths: bool = False,
        file_extensions: Any = ...,
    ) -> None:
        if shuffle not in (None, "files") and not isinstance(shuffle, FileShuffleConfig):
            raise ValueError(f'`shuffle` is None, "files" or a `FileShuffleConfig`, not {shuffle!r}')
        self._shuffle = FileShuffleConfig() if shuffle == "files" else shuffle
        self._is_repeatable, self._executions = shuffle is None, 0
        self._open_stream_args, self._include_paths = open_stream_args or {}, include_paths
        self._parser = partitioning and PathPartitionParser(partitioning)
        self._filesystem, self._files = filesystem, []
        for given in paths if isinstance(paths, (list, tuple)) else [paths]:
            self._filesystem, path = resolved(given, self._filesystem)
            try:
                self._files += self._chosen(path, files_at(self._filesystem, path), file_extensions)
            except MissingFile:
                if not ignore_missing_paths:
                    raise
        if partition_filter is not None:
            kept = set(partition_filter([file.path for file in self._files]))
            self._files = [file for file in self._files if file.path in kept]
        if not self._files:
            options = "`file_extensions`, `partition_filter` and `ignore_missing_paths`"
            raise _NoFiles(f"No input files found to read in {paths!r:.200}: check the path, {options}")

    def _read_stream(self, f: Any, path: str) -> Iterable[Block]:
        """Yields the blocks of one file, which is open and is unpacked according to its ending."""
        raise NotImplementedError(f"{type(self).__name__} must define `_read_stream`")

    def estimate_inmemory_data_size(self) -> int | None:
        return sum(file.size for file in self._files)

    def get_read_tasks(self, parallelism: int) -> list[ReadTask]:
        files, reader, tasks = self._in_order(), self._reader(), []
        for count in even_lengths(len(files), min(parallelism, len(files))):
            paths, files = [file.path for file in files[:count]], files[count:]
            rows = self._ROWS_PER_FILE and self._ROWS_PER_FILE * count
            tasks.append(ReadTask(partial(reader._read, paths), BlockMetadata(rows)))
        return tasks

    @property
    def supports_distributed_reads(self) -> bool:
        return not is_on_disk(self._filesystem) or is_shared([self._files[0].path, self._files[-1].path])

    def _chosen(self, path: str, files: list[File], extensions: Any) -> list[File]:
        """Unless the program states the endings, a file that it names is read whatever it is called."""
        is_default = extensions is ...
        extensions = self._FILE_EXTENSIONS if is_default else extensions
        if extensions is None or (is_default and [file.path for file in files] == [path]):
            return files
        listed = [extensions] if isinstance(extensions, str) else extensions
        endings = tuple(f".{it.lower().lstrip('.')}" for it in listed)

        def fits(file: File) -> bool:
            return any(
                it.endswith(endings) for it in (file.path.lower(), COMPRESSION.sub("", file.path.lower()))
            )

        if is_default and (other := next((file for file in files if not fits(file)), None)):
            message = f"files such as {other.path} are left out: pass `file_extensions=None` to read them"
            warnings.warn(message, PipelineWarning, stacklevel=2)
        return list(filter(fits, files))

    def _in_order(self) -> list[File]:
        if self._shuffle is None:
            return self._files
        seed, self._executions = self._shuffle.seed, self._executions + 1
        if seed is not None and self._shuffle.reseed_after_execution:
            seed = hash((seed, self._executions - 1)) % 2**32
        return [self._files[index] for index in numpy.random.default_rng(seed).permutation(len(self._files))]

    def _reader(self) -> Any:
        """Returns a copy for the tasks, which need no list of all files."""
        reader = copy.copy(self)
        reader._files = []
        return reader

    def _read(self, paths: list[str]) -> Iterator[pa.Table]:
        for path in paths:
            with self._filesystem.open_input_stream(path, **self._open_stream_args) as file:
                for block in self._read_stream(file, path):
                    table = without_pickles(block) if isinstance(block, pa.Table) else table_of_batch(block)
                    yield self._with_path(table, path)

    def _with_path(self, table: pa.Table, path: str) -> pa.Table:
        """Adds the columns that a path states, unless the file has them itself."""
        for name, value in (self._parser(path) if self._parser else {}).items():
            if name not in table.column_names:
                table = table.append_column(name, pa.repeat(value, len(table)))
            elif value is not None and any(
                it != pa.scalar(value).cast(it.type) for it in table[name].unique()
            ):
                raise ValueError(f"the column `{name}` of {path} has other values than its folder states")
        if self._include_paths:
            table = table.drop_columns(["path"] if "path" in table.column_names else [])
            table = table.append_column("path", pa.repeat(path, len(table)))
        return table


__getattr__ = getattr_of(__name__)
