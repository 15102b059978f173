"""The blocks of a dataset. They are cut and merged without touching their rows."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ..._data.tables import encode, pa
from ..._runtime import pickling
from .._objects import get, put
from ._formats import joined

# A table that is this many times as large as a block may be is divided.
OVERSIZE = 1.5
# A table whose chunks are smaller on average is copied into one.
CHUNK_BYTES_MIN = 16 << 10
# Rows are converted in runs of at most so many, which become about so large.
RUN_ROWS_MAX, RUN_BYTES = 4_096, 8 << 20


@dataclass(frozen=True)
class Part:
    """Consecutive rows of a table."""

    #: The table of exactly these rows, or a reference to an encoded table that has `total` rows.
    data: Any
    rows: int
    size: int
    total: int
    start: int = 0

    @classmethod
    def of(cls, table: pa.Table) -> Part:
        return cls(table, len(table), table.nbytes, len(table))

    def slice(self, start: int, rows: int) -> Part:
        if isinstance(self.data, pa.Table):
            return Part.of(self.data.slice(start, rows))
        return replace(self, start=self.start + start, rows=rows, size=self.size * rows // max(self.rows, 1))

    def table(self) -> pa.Table:
        return self.data if isinstance(self.data, pa.Table) else self.within(get(self.data))

    def within(self, buffer: pa.Buffer) -> pa.Table:
        """Takes the value of `data`."""
        if len(table := decoded(buffer)) != self.total:
            remedy = "let the functions of the dataset return the same rows each time"
            raise RuntimeError(f"a lost block was computed again, and has other rows now: {remedy}")
        return table if self.rows == self.total else table.slice(self.start, self.rows)

    def __reduce__(self) -> tuple[Any, ...]:
        """The pickle of a slice would have the whole table, and one in a file outlives the references."""
        is_sent = pickling.carries_handles() and not pickling.rules.get().is_standalone
        if is_sent and not isinstance(self.data, pa.Table):
            return Part, (self.data, self.rows, self.size, self.total, self.start)
        return _restored, (encoded(self.table()),)


@dataclass(frozen=True)
class Block:
    """The rows that `map_batches` gets at once without a `batch_size`."""

    parts: tuple[Part, ...] = ()
    #: If the block is still to be computed, this makes any number of blocks from the tables of its parts.
    make: Callable[[list[pa.Table]], Iterable[pa.Table]] | None = None
    #: How many rows `make` gives, if that is known.
    promised: int | None = None
    #: For a write that can be continued, how many blocks of the source are done with this block.
    progress: int | None = None

    @classmethod
    def of(cls, table: pa.Table) -> Block:
        """Keeps the rows in this process."""
        return cls((Part.of(table),))

    @classmethod
    def stored(cls, table: pa.Table) -> Block:
        """Keeps the rows in the object store, which can spill them."""
        return cls((replace(Part.of(table), data=put(encoded(table))),))

    @property
    def is_counted(self) -> bool:
        return self.make is None or self.promised is not None

    @property
    def rows(self) -> int:
        return sum(part.rows for part in self.parts) if self.promised is None else self.promised

    @property
    def size(self) -> int:
        return sum(part.size for part in self.parts)

    def table(self) -> pa.Table:
        return joined([part.table() for part in self.parts])


def encoded(table: pa.Table) -> pa.Buffer:
    return pa.py_buffer(encode(table))


def decoded(buffer: pa.Buffer) -> pa.Table:
    return pa.ipc.open_stream(buffer).read_all()


def merged(blocks: Sequence[Block]) -> Block:
    parts = tuple(part for block in blocks for part in block.parts)
    return Block(parts, progress=blocks[-1].progress if blocks else None)


def runs(items: Iterable[Any], weight: Callable[[Any], int], least: int) -> Iterator[list[Any]]:
    """Yields consecutive items that weigh at least `least` together, and at last the rest."""
    run, total = [], 0
    for item in items:
        run.append(item)
        if (total := total + weight(item)) >= least:
            yield run
            run, total = [], 0
    if run:
        yield run


def cut(blocks: Sequence[Block], lengths: Iterable[int]) -> list[list[Block]]:
    """Returns the blocks of each run of rows with one of these lengths, as far as there are rows."""
    parts = [(index, part) for index, block in enumerate(blocks) for part in block.parts if part.rows]
    # A run without rows still has the columns.
    empty = [Block((part.slice(0, 0),)) for _, part in parts[:1]] or list(blocks[:1])
    position, start, results = 0, 0, []
    for length in lengths:
        taken: dict[int, list[Part]] = {}
        while length and position < len(parts):
            index, part = parts[position]
            count = min(length, part.rows - start)
            taken.setdefault(index, []).append(part.slice(start, count))
            length, start = length - count, start + count
            if start == part.rows:
                position, start = position + 1, 0
        results.append([Block(tuple(it)) for it in taken.values()] or empty)
    return results


def reblocked(blocks: Sequence[Block], lengths: Iterable[int]) -> list[Block]:
    return [merged(run) for run in cut(blocks, lengths)]


def even_lengths(total: int, count: int) -> list[int]:
    return [total // count + (index < total % count) for index in range(count)]


def slices(table: pa.Table, lengths: Iterable[int]) -> Iterator[pa.Table]:
    start = 0
    for length in lengths:
        yield table.slice(start, length)
        start += length


def batches(tables: Iterable[pa.Table], rows: int) -> Iterator[pa.Table]:
    """Yields tables of so many rows. Only the last table can be shorter."""
    waiting: list[pa.Table] = []
    count = 0
    for table in tables:
        waiting.append(table)
        if (count := count + len(table)) >= rows:
            whole = joined(waiting)
            yield from slices(whole, [rows] * (count // rows))
            waiting, count = [whole.slice(count - count % rows)], count % rows
    if count:
        yield joined(waiting)


def run_rows(table: pa.Table) -> int:
    """Returns how many such rows are converted from or to Python at a time."""
    return max(min(RUN_ROWS_MAX, RUN_BYTES * len(table) // max(table.nbytes, 1)), 1)


def shaped(tables: Iterable[pa.Table], size_max: int) -> Iterator[pa.Table]:
    """Joins small tables and divides large ones, so that they have about this size."""
    for run in runs(tables, lambda table: table.nbytes, size_max):
        table = joined(run)
        size = table.nbytes
        if len(run) > 1 and size < len(run) * table.num_columns * CHUNK_BYTES_MIN:
            table = table.combine_chunks()
        count = min(-(-size // size_max), len(table)) if size >= OVERSIZE * size_max else 0
        yield from slices(table, even_lengths(len(table), count)) if count else [table]


def _restored(buffer: pa.Buffer) -> Part:
    return Part.of(decoded(buffer))
