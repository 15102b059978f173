"""The aggregations of `Dataset.aggregate` and `GroupedData.aggregate`, as expressions of SQL."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from ..._data.tables import pa
from ...data import Pipeline
from .._missing import getattr_of
from ._rows import changed, having


class _Aggregation:
    #: Its name in SQL.
    function: ClassVar[str]
    #: Whether it takes `True` as 1.
    is_arithmetic: ClassVar[bool] = False

    def __init__(
        self, on: str | None = None, ignore_nulls: bool = True, alias_name: str | None = None
    ) -> None:
        self.on, self.ignore_nulls = on, ignore_nulls
        self.name = alias_name or f"{type(self).__name__.lower()}({on or ''})"

    def _sql(self, column: str) -> str:
        # A column without values may have no type, which a sum needs.
        typed = f"coalesce({column}, cast(null as tinyint unsigned))" if self.is_arithmetic else column
        value = self._of_values(typed)
        return value if self.ignore_nulls else f"case when count({column}) = count(*) then {value} end"

    def _of_values(self, column: str) -> str:
        return f"{self.function}({column})"


class Count(_Aggregation):
    """The number of rows, or with `ignore_nulls` that of the values in a column."""

    def __init__(
        self, on: str | None = None, ignore_nulls: bool = False, alias_name: str | None = None
    ) -> None:
        super().__init__(on, ignore_nulls, alias_name)

    def _sql(self, column: str) -> str:
        return f"count({column})" if self.on and self.ignore_nulls else "count(*)"


class Sum(_Aggregation):
    """The sum of a column."""

    function, is_arithmetic = "sum", True


class Min(_Aggregation):
    """The smallest value of a column."""

    function = "min"


class Max(_Aggregation):
    """The largest value of a column."""

    function = "max"


class Mean(_Aggregation):
    """The mean of a column."""

    function, is_arithmetic = "avg", True


class Std(_Aggregation):
    """The standard deviation of a column, by default that of a sample."""

    is_arithmetic = True

    def __init__(
        self, on: str | None = None, ddof: int = 1, ignore_nulls: bool = True, alias_name: str | None = None
    ) -> None:
        super().__init__(on, ignore_nulls, alias_name)
        self.ddof = ddof

    def _of_values(self, column: str) -> str:
        count, freedom = f"count({column})", f"(count({column}) - {self.ddof})"
        return f"case when {freedom} > 0 then sqrt(var_pop({column}) * {count} / {freedom}) end"


def aggregated(rows: Pipeline, keys: Sequence[str], aggregations: Sequence[_Aggregation]) -> Pipeline:
    """Returns a row for each group, in the order of the keys."""
    for it in aggregations:
        if not isinstance(it, _Aggregation):
            raise NotImplementedError("mobula.ray has no aggregations of your own: use `map_groups`")
        if it.on is None and not isinstance(it, Count):
            raise ValueError(f"`{type(it).__name__}` needs the name of a column")
    inputs = {f"(input {index})": it for index, it in enumerate(aggregations)}

    def values(table: pa.Table, aggregation: _Aggregation) -> Any:
        column = table[aggregation.on] if aggregation.on else pa.nulls(len(table))
        return column.cast("int64") if aggregation.is_arithmetic and column.type == pa.bool_() else column

    def select_inputs(table: pa.Table) -> pa.Table:
        if not len(table):
            return pa.table(dict.fromkeys([*keys, *inputs], pa.nulls(0)))
        selected = table.select(keys)
        for name, aggregation in inputs.items():
            selected = selected.append_column(name, values(table, aggregation))
        return selected

    expressions = {it.name: it._sql(f'"{name}"') for name, it in inputs.items()}
    return having(changed(rows, select_inputs), [*keys, *inputs]).group_by(keys, expressions)


class Shortcuts:
    """The methods that stand for one kind of aggregation. `on` is a column, a list, or None for all."""

    def sum(self, on: Any = None, ignore_nulls: bool = True) -> Any:
        """Adds up the values."""
        return self._each(on, lambda column: Sum(column, ignore_nulls))

    def min(self, on: Any = None, ignore_nulls: bool = True) -> Any:
        """Finds the smallest value."""
        return self._each(on, lambda column: Min(column, ignore_nulls))

    def max(self, on: Any = None, ignore_nulls: bool = True) -> Any:
        """Finds the largest value."""
        return self._each(on, lambda column: Max(column, ignore_nulls))

    def mean(self, on: Any = None, ignore_nulls: bool = True) -> Any:
        """Computes the mean."""
        return self._each(on, lambda column: Mean(column, ignore_nulls))

    def std(self, on: Any = None, ddof: int = 1, ignore_nulls: bool = True) -> Any:
        """Computes the standard deviation."""
        return self._each(on, lambda column: Std(column, ddof, ignore_nulls))

    def _each(self, on: Any, aggregation: Any) -> Any:
        raise NotImplementedError


def listed(names: str | Sequence[str] | None) -> list[str]:
    return [names] if isinstance(names, str) else list(names or ())


__getattr__ = getattr_of(__name__)
