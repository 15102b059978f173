"""The source of `read_datasource`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from ..._missing import getattr_of
from ..block import Block, BlockMetadata


@dataclass
class ReadTask:
    """A function without arguments that returns or yields blocks. It runs in a task."""

    read_fn: Callable[[], Iterable[Block]]
    metadata: BlockMetadata
    schema: Any = None

    def __call__(self) -> Iterable[Block]:
        return self.read_fn()


class Datasource:
    """A subclass defines `get_read_tasks`, and may define the others."""

    #: Whether the blocks of too few tasks are divided.
    _divides_blocks = True
    #: Whether it gives the same blocks each time, for as long as its attributes are the same.
    _is_repeatable = False
    #: The schema of its blocks, if that is known without reading one.
    _known_schema: Any = None

    def get_read_tasks(self, parallelism: int) -> list[ReadTask]:
        """Returns about so many tasks. It is called for each execution."""
        raise NotImplementedError(f"{type(self).__name__} must define `get_read_tasks`")

    def estimate_inmemory_data_size(self) -> int | None:
        """Returns the bytes of all blocks, from which `parallelism` is chosen, or None."""
        return None

    def get_name(self) -> str:
        return type(self).__name__.removesuffix("Datasource")

    @property
    def supports_distributed_reads(self) -> bool:
        """Without it, the program's own process runs the tasks."""
        return True


__getattr__ = getattr_of(__name__)
