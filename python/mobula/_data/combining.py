"""The methods of a pipeline that need all of its rows: unions, and the short forms of queries."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from .stages import Steps, listed

Self = TypeVar("Self", bound="Combining")

# Earlier versions cannot join tables that are larger than their memory.
DATAFUSION_VERSION_MIN = 55
JOIN_KINDS = ("inner", "left", "right", "full", "semi", "anti")


@dataclass(frozen=True)
class Combining(Steps):
    """The stages before one of these methods run first, and their output is stored until the job ends."""

    def sort(self: Self, keys: str | Sequence[str], descending: bool | Sequence[bool] = False) -> Self:
        """Sorts by one or more columns. Nulls come last, and rows with equal keys keep their order.

        `descending` applies to all keys, or is a list with a value for each.
        """
        names = _columns(keys)
        flags = [descending] * len(names) if isinstance(descending, bool) else list(descending)
        if len(flags) != len(names) or not all(isinstance(flag, bool) for flag in flags):
            raise ValueError("`descending` must be True or False, or a list with one of them for each key")
        return self._query({"Sort": list(zip(names, flags))})

    def unique(self: Self, keys: str | Sequence[str] = ()) -> Self:
        """Keeps the first of the rows that are equal in these columns, or in all if none is named."""
        return self._query({"Unique": _columns(keys)})

    def group_by(
        self: Self,
        keys: str | Sequence[str] = (),
        aggregates: Mapping[str, str] | None = None,
        /,
        **named: str,
    ) -> Self:
        """Returns one row for each combination of the keys, in their order. Without keys, that is one row.

        Each further column is an expression of SQL, given as a keyword or in a dictionary.

            sales.group_by("shop", total="sum(price)", sales="count(*)")
        """
        columns = [*(aggregates or {}).items(), *named.items()]
        if not all(isinstance(expression, str) for _, expression in columns):
            raise TypeError('an aggregate is an expression of SQL, as in `total="sum(price)"`')
        if {"keys", "aggregates"} & named.keys():
            raise TypeError("pass the keys and a dictionary of aggregates by position")
        return self._query({"GroupBy": {"keys": _columns(keys), "aggregates": columns}})

    def join(
        self: Self,
        other: Combining,
        on: str | Sequence[str],
        *,
        right_on: str | Sequence[str] | None = None,
        how: str = "inner",
        suffix: str = "_right",
    ) -> Self:
        """Adds the columns of the matching rows of another pipeline. The rows keep their order.

        `right_on` names the keys of the other, if they differ. A key that is null matches nothing. `how` is
        "inner", or "left", "right" or "full" to keep the rows of those sides without a match. "semi" and
        "anti" only keep the rows that have a match, or none. A column that both have gets the `suffix`.
        """
        if how not in JOIN_KINDS:
            raise ValueError(f"`how` must be one of {', '.join(JOIN_KINDS)}")
        keys = {"on": _columns(on), "right_on": _columns(on if right_on is None else right_on)}
        return self._query({"Join": {**keys, "kind": how, "suffix": suffix}}, other=other)

    def union(self: Self, *others: Combining) -> Self:
        """Appends the rows of other pipelines. Columns are matched by name, and are null where missing."""
        parts: list[Combining] = [self, *others]
        tables = [_table("that is appended", it) for it in parts]
        return replace(self, source={"Union": tables}, stages=())

    def _query(self: Self, form: dict[str, Any], **others: Combining) -> Self:
        return replace(self, source=query(form, {"input": self, **others}), stages=())


def query(form: dict[str, Any], tables: Mapping[str, Combining]) -> dict[str, Any]:
    """Describes a source for the node. `features/data/src/source/query/form.rs` has the forms."""
    described = [(name, _table(f"`{name}`", table)) for name, table in tables.items()]
    # Without the package, a program that was built with the feature `sql` uses its own DataFusion.
    interpreter = sys.executable if _has_datafusion() else None
    return {"Query": {"form": form, "tables": described, "interpreter": interpreter}}


def _table(name: str, table: Combining) -> dict[str, Any]:
    if not isinstance(table, Combining):
        raise TypeError(f"the table {name} must be a pipeline, such as `read_csv(...)` or `from_pandas(...)`")
    return {"source": table.source, "stages": table.stages}


def _columns(names: str | Sequence[str]) -> list[str]:
    columns = listed(names)
    if not all(isinstance(name, str) for name in columns):
        raise TypeError("expected the name of a column, or a list of names")
    return columns


def _has_datafusion() -> bool:
    from importlib import metadata

    with suppress(metadata.PackageNotFoundError):
        return int(metadata.version("datafusion").partition(".")[0]) >= DATAFUSION_VERSION_MIN
    return False
