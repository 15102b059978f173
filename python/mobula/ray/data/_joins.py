"""Joins two datasets, partition by partition."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy
import pyarrow.compute as pc

from ..._data.tables import pa
from ._blocks import Block, shaped
from ._exchanges import POSITION, Ranges, sorted_by
from ._formats import OBJECT, joined
from ._groups import Groups
from ._plans import Plan, Run
from ._stages import column_step

KINDS = "inner left_outer right_outer full_outer left_semi left_anti right_semi right_anti".split()
# The positions of a result's rows in both inputs, by which it is sorted.
ORDER = ["(first)", "(second)"]


@dataclass
class Join:
    kind: str
    on: list[str]
    right_on: list[str]
    left_suffix: str | None
    right_suffix: str | None

    def __post_init__(self) -> None:
        if self.kind not in KINDS:
            raise ValueError(f"`join_type` is one of {', '.join(KINDS)}, not {self.kind!r}")
        if not self.on or len(self.on) != len(self.right_on):
            raise ValueError("`join` needs at least one key, and as many for each side")

    def plan(self, left: Plan, right: Plan) -> Plan:
        ordered = Plan(self._ordered, (Plan(self._matched, (left, right)),), is_barrier=True)
        return ordered.then(column_step("Join", lambda table: table.drop_columns(ORDER), {}))

    def _ordered(self, run: Run, matched: Plan) -> Iterator[Block]:
        return sorted_by(ORDER, [], run, matched)

    def _matched(self, run: Run, *sides: Plan) -> Iterator[Block]:
        size = run.block_bytes
        inputs = [list(side.computed(run)) for side in sides]
        ranges = Ranges([self.on, self.right_on])
        return ranges.exchange(run, inputs, lambda left, right: shaped([self._of(left, right)], size))

    def _of(self, left: pa.Table, right: pa.Table) -> pa.Table:
        keys = self._keys(left, right)
        lefts, rights = self._pairs(keys, len(left))
        is_mirrored = self.kind.startswith("right")
        if self.kind.endswith(("semi", "anti")):
            rows = right.take(rights) if is_mirrored else left.take(lefts)
            order = [rows[POSITION], pa.nulls(len(rows))]
            columns = list(zip(rows.schema, rows.columns))
        else:
            left_rows, right_rows = left.take(lefts), right.take(rights)
            order = [left_rows[POSITION], right_rows[POSITION]][:: -1 if is_mirrored else 1]
            # Each pair of keys becomes one column.
            if self.kind == "full_outer":
                values = keys.take(pc.coalesce(lefts, pc.add(rights, len(left))))
                for name, column in zip(self.on, values.columns):
                    left_rows = left_rows.set_column(left_rows.column_names.index(name), name, column)
            left_rows = left_rows.drop_columns([POSITION, *(self.on if is_mirrored else ())])
            right_rows = right_rows.drop_columns([POSITION, *(() if is_mirrored else self.right_on)])
            columns = self._suffixed(left_rows, right_rows)
        columns = [it for it in columns if it[0].name != POSITION]
        named = {field.name: column for field, column in columns}
        return pa.table({**named, **dict(zip(ORDER, order))})

    def _keys(self, left: pa.Table, right: pa.Table) -> pa.Table:
        """Returns the keys of the left rows and then the keys of the right rows, in common types."""
        names = [str(index) for index in range(len(self.on))]
        sides = (left, self.on), (right, self.right_on)
        keys = joined([pa.table([table[key] for key in own], names) for table, own in sides])
        if OBJECT in keys.schema.types:
            raise TypeError(f"the keys {self.on} and {self.right_on} have types that cannot be compared")
        return keys

    def _pairs(self, keys: pa.Table, left_count: int) -> tuple[pa.Array | None, pa.Array | None]:
        """Returns the rows of both sides that make the result."""
        is_null = numpy.any([column.is_null().to_numpy() for column in keys.columns], axis=0)
        ids = pa.array(Groups(keys, keys.column_names).ids, mask=is_null)
        left, right = (
            pa.table({"id": own, name: numpy.arange(len(own))})
            for name, own in (("left", ids[:left_count]), ("right", ids[left_count:]))
        )
        pairs = left.join(right, "id", join_type=self.kind.replace("_", " "), use_threads=False)
        lefts, rights = (pairs[name] if name in pairs.column_names else None for name in ("left", "right"))
        return lefts, rights

    def _suffixed(self, left: pa.Table, right: pa.Table) -> list[tuple[pa.Field, pa.ChunkedArray]]:
        shared = [name for name in left.column_names if name in right.column_names]
        if shared and (self.left_suffix or "") == (self.right_suffix or ""):
            raise ValueError(f"both sides have `{shared[0]}`: state a `left_suffix` or a `right_suffix`")
        columns = [
            (field.with_name(field.name + (suffix or "") * (field.name in shared)), column)
            for table, suffix in ((left, self.left_suffix), (right, self.right_suffix))
            for field, column in zip(table.schema, table.columns)
        ]
        if len({field.name for field, _ in columns}) < len(columns):
            raise ValueError("a suffix gives a column the name of another one: choose another suffix")
        return columns
