"""Reads and writes tables of Delta Lake, Iceberg and Lance through the packages of their makers.

Each format has a module with a class `Table`, which is imported at its first use.

Invariants:
- **LK-1** A pipeline reads one version of one table, and its description names both.
- **LK-2** A write is one commit, which follows the last row. If anything fails, the table is unchanged.
- **LK-3** A value is stored exactly, or refused.
- **LK-4** No package gets a location for which it would ask a metadata service for credentials,
  unless the user has chosen that.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import import_module
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ..described import PipelineError, Scanned
from ..stages import whole

if TYPE_CHECKING:
    import pyarrow as pa

MODES = ("error", "append", "overwrite")

#: The arguments of a `Table`: a path, or a name and a catalog.
Place = tuple[Any, ...]


class Snapshot(Protocol):
    """One version of a table, which can be pickled."""

    #: Differs from that of any other version, also of an earlier table at the same place.
    description: str
    schema: pa.Schema

    def batches(self, columns: list[str], batch_bytes: int) -> Iterator[pa.RecordBatch]:
        """Yields the rows, always in the same order."""


class Table(Protocol):
    """The place of a table, which need not exist."""

    name: str

    def snapshot(self, version: int | None) -> Snapshot:
        """Pins a version, or the latest one."""

    def layout(self) -> tuple[pa.Schema, list[str]] | None:
        """Looks for the table, and returns its schema and its partitions."""

    def stored_type(self, kind: pa.DataType) -> pa.DataType | None:
        """Returns the type that holds such values in a new table, or None. Its parts have been replaced."""

    def commit(self, rows: pa.RecordBatchReader, mode: str, partitions: list[str], memory_bytes: int) -> int:
        """Writes a stream to the table that `layout` has found. With the mode `error`, it creates one."""


class Format(NamedTuple):
    title: str
    #: Also the name of its module.
    extra: str
    package: str
    version_min: tuple[int, ...]

    def table(self, place: Place) -> Table:
        from importlib import metadata

        needed = f"{self.title} needs {self.package} {'.'.join(map(str, self.version_min))} or later"
        missing = PipelineError(f"{needed}: run `pip install 'mobula[{self.extra}]'`")
        try:
            if tuple(map(int, re.findall(r"\d+", metadata.version(self.package)))) < self.version_min:
                raise missing
            module = import_module(f"{__name__}.{self.extra}")
        except ModuleNotFoundError as error:
            raise missing from error
        table: Table = module.Table(*place)
        return table


DELTA = Format("Delta Lake", "delta", "deltalake", (1, 8))
ICEBERG = Format("Iceberg", "iceberg", "pyiceberg", (0, 12))
LANCE = Format("Lance", "lance", "pylance", (15,))


@dataclass(frozen=True)
class Reader:
    """Some columns of a snapshot."""

    snapshot: Snapshot
    schema: pa.Schema

    def tables(self, batch_bytes: int) -> Iterator[pa.Table]:
        from ..tables import pa

        for batch in self.snapshot.batches(self.schema.names, batch_bytes):
            yield pa.Table.from_batches([batch]).select(self.schema.names).cast(self.schema)


def source(kind: Format, place: Place, version: int | None, names: list[str] | None) -> dict[str, Any]:
    """Pins a version of a table, and describes it for the node (LK-1)."""
    version = None if version is None else whole(version, "snapshot_id" if kind is ICEBERG else "version")
    if names is not None and not 0 < len(names) == len(set(names)):
        raise ValueError("`columns` must name at least one column, and each only once")
    table = kind.table(place)
    from . import columns

    with _failing(f"cannot read {table.name}"):
        snapshot = table.snapshot(version)
        schema = columns.for_reading(snapshot.schema, names)
    chosen = "" if names is None else f", columns {names}"
    return {
        "Snapshot": {
            "name": table.name,
            "description": f"{kind.title} {table.name}, {snapshot.description}{chosen}",
            "interpreter": sys.executable,
            "code": Scanned(Reader(snapshot, schema)),
        }
    }


class Write:
    """One commit to a table (LK-2)."""

    def __init__(self, kind: Format, place: Place, mode: str, partitions: list[str]) -> None:
        if mode not in MODES:
            raise ValueError(f"`mode` must be one of {', '.join(MODES)}")
        self.kind, self.table, self.mode, self.partitions = kind, kind.table(place), mode, partitions
        self.failure = f"cannot write {self.table.name}"

    def check(self) -> tuple[pa.Schema, list[str]] | None:
        """Returns the layout of the table, if it exists and may be written."""
        with _failing(self.failure):
            layout = self.table.layout()
            if layout and self.mode == "error":
                raise ValueError('the table exists; set `mode` to "append" or "overwrite"')
            if layout and self.partitions and self.partitions != layout[1]:
                raise ValueError(f"its partitions are {layout[1]}; leave out `partition_by`")
            return layout

    def commit(self, tables: Iterator[pa.Table], memory_bytes: int) -> int:
        from . import columns

        first = next(tables)
        # The pipeline may have run for hours since the first check.
        layout = self.check()
        with _failing(self.failure):
            if layout:
                schema, partitions = layout
                columns.check_fit(first.schema, schema)
                with columns.stream(chain([first], tables), schema) as rows:
                    return self.table.commit(rows, self.mode, partitions, memory_bytes)
            schema = columns.for_writing(first.schema, self.table.stored_type, self.kind.title)
            columns.check_partitions(schema, self.partitions)
            try:
                with columns.stream(chain([first], tables), schema) as rows:
                    return self.table.commit(rows, "error", self.partitions, memory_bytes)
            except Exception as error:
                if self.table.layout():
                    raise ValueError("the table has been created meanwhile; look at what it holds") from error
                raise


def cause_of(text: str) -> str:
    """Leaves out the places in its own source that Lance adds to an error."""
    return re.sub(r", (location: )?/\S+\.rs:\d+:\d+", "", text)


@contextmanager
def _failing(action: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise PipelineError(f"{action}: {cause_of(str(error))}") from error
