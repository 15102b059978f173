"""Gives the result of a pipeline's join the columns that it has in Ray."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from ..._data.tables import pa
from ...data import Pipeline
from ._rows import changed, having

# Each kind of Ray, and that of pipelines. For those in `MIRRORED`, the sides change places.
KINDS = {
    "inner": "inner",
    "left_outer": "left",
    "right_outer": "right",
    "full_outer": "full",
    "left_semi": "semi",
    "left_anti": "anti",
    "right_semi": "semi",
    "right_anti": "anti",
}
MIRRORED = ("right_semi", "right_anti")
# The ending of a right column whose name the left side has too.
MARK = " (right)"
# The same for a left column that has the name of a right key.
LEFT_MARK = " (left)"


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

    def of(self, left: Pipeline, right: Pipeline) -> Pipeline:
        how = KINDS[self.kind]
        if how in ("semi", "anti"):
            sides = [(left, self.on), (right, self.right_on)]
            (kept, on), (other, other_on) = reversed(sides) if self.kind in MIRRORED else sides
            return having(kept, on).join(having(other, other_on), on, right_on=other_on, how=how)
        # Each pair of keys becomes one column.
        keys = self.right_on if how == "right" else self.on
        left, right = (
            having(rows if own == keys else changed(rows, partial(with_keys, own, keys, mark)), keys)
            for rows, own, mark in ((left, self.on, LEFT_MARK), (right, self.right_on, MARK))
        )
        return left.join(right, keys, how=how, suffix=MARK).map(self.add_suffixes)

    def add_suffixes(self, table: pa.Table) -> pa.Table:
        for name in [it.removesuffix(LEFT_MARK) for it in table.column_names if it.endswith(LEFT_MARK)]:
            table = renamed(table, {name + LEFT_MARK: name, name: name + MARK})
        shared = [name.removesuffix(MARK) for name in table.column_names if name.endswith(MARK)]
        if shared and not (self.left_suffix or self.right_suffix):
            raise ValueError(f"both sides have `{shared[0]}`: state a `left_suffix` or a `right_suffix`")
        suffixes = {"": self.left_suffix or "", MARK: self.right_suffix or ""}
        return renamed(table, {name + mark: name + it for name in shared for mark, it in suffixes.items()})


def with_keys(own: list[str], keys: list[str], mark: str, table: pa.Table) -> pa.Table:
    """Renames its `own` keys to those of the other side, and marks the columns that had such names."""
    marked = {name: name + mark for name in keys if name in table.column_names}
    return renamed(table, marked | dict(zip(own, keys)))


def renamed(table: pa.Table, names: Mapping[str, str]) -> pa.Table:
    if len(table):
        table.select(list(names))
    return table.rename_columns([names.get(name, name) for name in table.column_names])
