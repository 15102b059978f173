"""The bases of all writers of files."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from functools import partial
from typing import Any

from ...._data.tables import pa
from ..._missing import getattr_of
from .._files import is_on_disk, is_shared, resolved
from .._formats import joined
from ..block import Block, BlockAccessor
from .datasink import Datasink, TaskContext

# The path of a file within the folder of a write, and a function that fills it.
Content = tuple[str, Callable[[Any], None]]


class SaveMode(str, Enum):
    """What a write does if its folder exists."""

    APPEND = "append"
    OVERWRITE = "overwrite"
    IGNORE = "ignore"
    ERROR = "error"
    CREATE = "create"


class FilenameProvider:
    """Names the file of each task. Further files of a task get a number before their ending."""

    def __init__(self, dataset_uuid: str | None = None, file_format: str | None = None) -> None:
        self.dataset_uuid, self.file_format = dataset_uuid, file_format

    def get_filename_for_task(self, write_uuid: str, task_index: int) -> str:
        stem = "_".join(filter(None, [self.dataset_uuid, write_uuid, f"{task_index:06}"]))
        return f"{stem}.{self.file_format}" if self.file_format else stem


class _FileDatasink(Datasink[Any]):
    """Its tasks return the paths of their files, each with the path that it is to have in the end."""

    #: On a disk, the hidden folder in which the files are made.
    _drafts: str | None = None

    def __init__(
        self,
        path: Any,
        *,
        filesystem: Any = None,
        try_create_dir: bool = True,
        open_stream_args: dict[str, Any] | None = None,
        filename_provider: FilenameProvider | None = None,
        dataset_uuid: str | None = None,
        file_format: str | None = None,
        mode: SaveMode | str = SaveMode.APPEND,
        min_rows_per_file: int | None = None,
    ) -> None:
        self.mode, (self.filesystem, self.path) = SaveMode(mode), resolved(path, filesystem)
        self.try_create_dir, self.open_stream_args = try_create_dir, open_stream_args or {}
        self.filename_provider = filename_provider or FilenameProvider(dataset_uuid, file_format)
        self._min_rows_per_file = min_rows_per_file

    def write(self, blocks: Iterable[Block], ctx: TaskContext) -> list[tuple[str, str]]:
        name = self.filename_provider.get_filename_for_task(ctx.kwargs["write_uuid"], ctx.task_idx)
        stem, ending = posixpath.splitext(name)
        tables, files = filter(len, [joined(list(blocks))] if self._min_rows_per_file else blocks), []
        for relative, fill in self._contents(tables, stem, ending):
            final = posixpath.join(self.path, relative)
            draft = f"{self._drafts}/part-{os.urandom(8).hex()}{ending}" if self._drafts else final
            # An object store has no folders, and each would cost a request.
            if not self._drafts and self.filesystem.type_name not in ("s3", "gcs"):
                self.filesystem.create_dir(posixpath.dirname(final))
            with self.filesystem.open_output_stream(draft, **self.open_stream_args) as file:
                fill(file)
            files.append((draft, final))
        return files

    @property
    def supports_distributed_writes(self) -> bool:
        return not is_on_disk(self.filesystem) or is_shared([str(self._drafts)])

    @property
    def min_rows_per_write(self) -> int | None:
        return self._min_rows_per_file

    def _contents(self, tables: Iterable[pa.Table], stem: str, ending: str) -> Iterator[Content]:
        raise NotImplementedError


class BlockBasedFileDatasink(_FileDatasink):
    """Writes a file for each block. It takes the options of `Dataset.write_csv`, and `file_format`."""

    def write_block_to_file(self, block: BlockAccessor, file: Any) -> None:
        raise NotImplementedError(f"{type(self).__name__} must define `write_block_to_file`")

    def _contents(self, tables: Iterable[pa.Table], stem: str, ending: str) -> Iterator[Content]:
        for number, table in enumerate(tables):
            name = f"{stem}_{number:06}{ending}" if number else stem + ending
            yield name, partial(self.write_block_to_file, BlockAccessor(table))


class RowBasedFileDatasink(_FileDatasink):
    """Like `BlockBasedFileDatasink`, with a file for each row."""

    def write_row_to_file(self, row: dict[str, Any], file: Any) -> None:
        raise NotImplementedError(f"{type(self).__name__} must define `write_row_to_file`")

    def _contents(self, tables: Iterable[pa.Table], stem: str, ending: str) -> Iterator[Content]:
        for number, table in enumerate(tables):
            for index, row in enumerate(BlockAccessor(table).iter_rows()):
                yield f"{stem}_{number:06}_{index:06}{ending}", partial(self.write_row_to_file, row)


__getattr__ = getattr_of(__name__)
