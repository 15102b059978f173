"""The target of `Dataset.write_datasink`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from ..._missing import getattr_of
from ..block import Block

Returned = TypeVar("Returned")


@dataclass
class TaskContext:
    """What `Datasink.write` knows about its task."""

    task_idx: int
    kwargs: dict[str, Any] = field(default_factory=dict)


@dataclass
class WriteResult(Generic[Returned]):
    """What all tasks have written, and what each has returned."""

    num_rows: int
    size_bytes: int
    write_returns: list[Returned]


class Datasink(Generic[Returned]):
    """A subclass defines `write`, which runs in tasks. The other methods run in the program."""

    def write(self, blocks: Iterable[Block], ctx: TaskContext) -> Returned:
        """Writes tables of pyarrow. It is called again for them if its process dies."""
        raise NotImplementedError(f"{type(self).__name__} must define `write`")

    def on_write_start(self, schema: Any = None) -> None:
        """Is called before the first task, with the schema of the first block if it takes one."""

    def on_write_complete(self, write_result: WriteResult[Returned]) -> None:
        """Is called after the last task."""

    def on_write_failed(self, error: Exception) -> None:
        """Is called before the write raises this error."""

    def get_name(self) -> str:
        return type(self).__name__.lstrip("_").removesuffix("Datasink")

    @property
    def supports_distributed_writes(self) -> bool:
        """Without it, the program's own process calls `write`."""
        return True

    @property
    def min_rows_per_write(self) -> int | None:
        """The least rows of a call of `write`, except for the last call."""
        return None


__getattr__ = getattr_of(__name__)
