"""The aggregations of `Dataset.aggregate` and `GroupedData.aggregate`.

Each block is first reduced to a state for each of its groups, and then the states of a group are merged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial, reduce
from typing import Any, ClassVar, Generic, TypeVar

import numpy
import pyarrow.compute as pc

from ..._data.tables import pa
from .._missing import getattr_of
from ._blocks import Block
from ._exchanges import POSITION, Ranges
from ._formats import column_of, pickled, rows_of, values_of
from ._groups import Groups, comparable, having, order_of
from ._plans import Plan, Run
from ._workers import Step

State = TypeVar("State")
Result = TypeVar("Result")


class AggregateFn:
    """An aggregation of your own, whose result is the column `name`.

    `init` takes the key of a group and returns a state. Either `accumulate_row` or `accumulate_block` takes a
    state with a row or a table of pyarrow, and returns the next. `merge` makes one of two states.
    """

    def __init__(
        self,
        init: Callable[[Any], Any],
        merge: Callable[[Any, Any], Any],
        name: str,
        accumulate_row: Callable[[Any, Any], Any] | None = None,
        accumulate_block: Callable[[Any, Any], Any] | None = None,
        finalize: Callable[[Any], Any] | None = None,
    ) -> None:
        if (accumulate_row is None) == (accumulate_block is None):
            raise ValueError("Exactly one of accumulate_row or accumulate_block must be provided.")
        if not isinstance(name, str):
            raise TypeError("an aggregation needs a `name`")
        self.init, self.merge, self.name, self._finish = init, merge, name, finalize or (lambda state: state)
        by_row: Any = accumulate_row
        self.accumulate_block = accumulate_block or (lambda state, it: reduce(by_row, rows_of(it), state))

    def _states(self, table: pa.Table, groups: Groups, keys: Sequence[str]) -> list[Any]:
        """Returns columns with a value for each group."""

        def state_of(group: pa.Table) -> Any:
            key = tuple(group[name][0].as_py() for name in keys)
            return self.accumulate_block(self.init(key[0] if len(key) == 1 else key or None), group)

        return [pickled(map(state_of, groups.each(table)))]

    def _results(self, states: list[Any], groups: Groups) -> Any:
        each = groups.each(pa.table(states, ["state"]))
        return column_of([self._finish(reduce(self.merge, values_of(it["state"]))) for it in each])


class AggregateFnV2(AggregateFn, Generic[State, Result]):
    """The base of an aggregation with the methods `aggregate_block`, `combine` and optionally `finalize`.

    A state that is None or NaN is skipped with `ignore_nulls`, and is otherwise the result.
    """

    def __init__(
        self, name: str, zero_factory: Callable[[], State], *, on: str | None, ignore_nulls: bool
    ) -> None:
        self._target_col_name, self._ignore_nulls = on, ignore_nulls
        super().__init__(
            lambda key: None if ignore_nulls else zero_factory(),
            self._merge,
            name,
            accumulate_block=lambda _, block: self.aggregate_block(block),
            finalize=lambda state: (
                self.finalize(state) if not _is_null(state) else None if ignore_nulls else state
            ),
        )

    def get_target_column(self) -> str | None:
        """Returns `on`."""
        return self._target_col_name

    def aggregate_block(self, block: pa.Table) -> State:
        """Returns the state of some rows of a group."""
        raise NotImplementedError

    def combine(self, current_accumulator: State, new: State) -> State:
        """Makes one of two states."""
        raise NotImplementedError

    def finalize(self, accumulator: State) -> Any:
        """Returns the result, which by default is the state."""
        return accumulator

    def _merge(self, one: State, other: State) -> State:
        if _is_null(one) or _is_null(other):
            return one if _is_null(other) == self._ignore_nulls else other
        return self.combine(one, other)


class _Aggregation(AggregateFn):
    """An aggregation that pyarrow computes for all groups at once."""

    #: Its name in pyarrow.
    function: ClassVar[str]

    def __init__(
        self, on: str | None = None, ignore_nulls: bool = True, alias_name: str | None = None
    ) -> None:
        self.on, self.ignore_nulls = on, ignore_nulls
        self.name = alias_name or f"{type(self).__name__.lower().replace('abs', 'abs_')}({on or ''})"

    def _states(self, table: pa.Table, groups: Groups, keys: Sequence[str]) -> list[Any]:
        return [self._results([self._values(table)], groups)]

    def _results(self, states: list[Any], groups: Groups) -> Any:
        return self._reduce(groups, states[0], self.function)

    def _values(self, table: pa.Table) -> Any:
        if not isinstance(self.on, str):
            raise ValueError(f"`{type(self).__name__}` needs the name of a column, not {self.on!r}")
        column = having(table, [self.on])[self.on]
        return column if pa.types.is_null(column.type) else comparable(self.on, column)

    def _floats(self, table: pa.Table) -> Any:
        if pa.types.is_string((values := self._values(table)).type) or values.type == pa.large_string():
            raise TypeError(f"`{type(self).__name__}` needs numbers, but `{self.on}` has texts")
        return values.cast(pa.float64(), safe=False)

    def _reduce(self, groups: Groups, values: Any, function: str) -> Any:
        return groups.reduce(values, function, pc.ScalarAggregateOptions(skip_nulls=self.ignore_nulls))


class Count(_Aggregation):
    """The number of rows, or with `ignore_nulls` that of the values in a column."""

    function = "sum"

    def __init__(
        self, on: str | None = None, ignore_nulls: bool = False, alias_name: str | None = None
    ) -> None:
        super().__init__(on, ignore_nulls, alias_name)

    def _states(self, table: pa.Table, groups: Groups, keys: Sequence[str]) -> list[Any]:
        if self.on is None or not (having(table, [self.on]) and self.ignore_nulls):
            return [groups.sizes]
        return [groups.reduce(table[self.on].is_valid().cast(pa.int64()), "sum")]


class Sum(_Aggregation):
    """The sum of a column. One of integers that needs more than 64 bits raises `OverflowError`."""

    def _results(self, states: list[Any], groups: Groups) -> Any:
        values = states[0].cast(pa.int64()) if states[0].type == pa.bool_() else states[0]
        sums = self._reduce(groups, values, "sum")
        if pa.types.is_integer(values.type):
            rough = self._reduce(groups, values.cast(pa.float64(), safe=False), "sum")
            errors = pc.abs(pc.subtract(rough, sums.cast(pa.float64(), safe=False)))
            if (pc.max(errors).as_py() or 0) > 2**62:
                raise OverflowError(f"`{self.name}` is beyond 64 bits: convert the column to floats")
        return sums


class Min(_Aggregation):
    """The smallest value of a column."""

    function = "min"


class Max(_Aggregation):
    """The largest value of a column."""

    function = "max"


class AbsMax(Max):
    """The largest absolute value of a column."""

    def _values(self, table: pa.Table) -> Any:
        return pc.abs(super()._values(table))


class Mean(_Aggregation):
    """The mean of a column."""

    def _states(self, table: pa.Table, groups: Groups, keys: Sequence[str]) -> list[Any]:
        values = self._floats(table)
        return [self._reduce(groups, values, "sum"), groups.reduce(values, "count")]

    def _results(self, states: list[Any], groups: Groups) -> Any:
        return pc.divide(self._reduce(groups, states[0], "sum"), groups.reduce(states[1], "sum"))


class Std(Mean):
    """The standard deviation of a column, by default that of a sample. For too few values it is NaN."""

    def __init__(
        self, on: str | None = None, ddof: int = 1, ignore_nulls: bool = True, alias_name: str | None = None
    ) -> None:
        super().__init__(on, ignore_nulls, alias_name)
        self.ddof = ddof

    def _states(self, table: pa.Table, groups: Groups, keys: Sequence[str]) -> list[Any]:
        sums, counts = super()._states(table, groups, keys)
        deviations = pc.subtract(self._floats(table), pc.divide(sums, counts).take(groups.ids))
        return [sums, counts, self._reduce(groups, pc.power(deviations, 2), "sum")]

    def _results(self, states: list[Any], groups: Groups) -> Any:
        sums, counts, squares = states
        shifts = pc.subtract(pc.divide(sums, counts), super()._results(states, groups).take(groups.ids))
        total = self._reduce(groups, pc.add(squares, pc.multiply(pc.power(shifts, 2), counts)), "sum")
        freedom = groups.reduce(counts, "sum").to_numpy() - self.ddof
        return pc.sqrt(pc.divide(total, numpy.where(freedom > 0, freedom, numpy.nan)))


class Quantile(AggregateFnV2[Any, Any]):
    """The value below which the share `q` of a column lies. All values of a group must fit into memory."""

    def __init__(
        self, on: str | None = None, q: float = 0.5, ignore_nulls: bool = True, alias_name: str | None = None
    ) -> None:
        super().__init__(alias_name or f"quantile({on})", list, on=on, ignore_nulls=ignore_nulls)
        self._q = q

    def aggregate_block(self, block: pa.Table) -> Any:
        return values_of(having(block, [str(self._target_col_name)])[self._target_col_name])

    def combine(self, current_accumulator: Any, new: Any) -> Any:
        current_accumulator.extend(new)
        return current_accumulator

    def finalize(self, accumulator: Any) -> Any:
        values = pa.array(accumulator).cast(pa.float64(), safe=False)
        return pc.quantile(values, self._q, skip_nulls=self._ignore_nulls)[0].as_py()


class Unique(AggregateFnV2[Any, Any]):
    """The list of a column's different values, in the order in which they appear."""

    def __init__(
        self, on: str | None = None, ignore_nulls: bool = False, alias_name: str | None = None
    ) -> None:
        super().__init__(alias_name or f"unique({on})", dict, on=on, ignore_nulls=ignore_nulls)

    def aggregate_block(self, block: pa.Table) -> Any:
        column = having(block, [str(self._target_col_name)])[self._target_col_name]
        values = values_of(column) if pa.types.is_nested(column.type) else column.unique().to_pylist()
        # Lists have no hash, and NaN does not equal itself.
        return {
            repr(it.tolist() if isinstance(it, numpy.ndarray) else it) if _needs_text(it) else (it,): it
            for it in values
            if it is not None or not self._ignore_nulls
        }

    def combine(self, current_accumulator: Any, new: Any) -> Any:
        current_accumulator.update(new)
        return current_accumulator

    def finalize(self, accumulator: Any) -> Any:
        return list(accumulator.values())


def aggregated(rows: Plan, keys: Sequence[str], aggregations: Sequence[AggregateFn]) -> Plan:
    """Returns a row for each group, in the order of the keys."""
    for it in aggregations:
        if not isinstance(it, AggregateFn):
            raise TypeError(f"an aggregation is an `AggregateFn`, such as `Sum(column)`, not {it!r}")
        if isinstance(it, _Aggregation) and it.on is None and not isinstance(it, Count):
            raise ValueError(f"`{type(it).__name__}` needs the name of a column")
    states = rows.then(Step("Aggregate", partial(_states, keys, aggregations), is_guest=True))
    return Plan(partial(_merged, keys, aggregations), (states,), is_barrier=True)


def _states(keys: Sequence[str], aggregations: Any, tables: Iterator[pa.Table], _: int) -> Iterator[pa.Table]:
    for table in filter(len, tables):
        groups = Groups(table, keys)
        columns = groups.firsts(table, keys)
        for index, aggregation in enumerate(aggregations):
            states = aggregation._states(table, groups, keys)
            columns.update({f"(state {index}) {number}": it for number, it in enumerate(states)})
        yield pa.table(columns)


def _merged(keys: Sequence[str], aggregations: Any, run: Run, states: Plan) -> Iterator[Block]:
    def results(table: pa.Table) -> Iterator[pa.Table]:
        if not len(table):
            return
        table = table.take(order_of(table, [*keys, POSITION]))
        groups = Groups(table, keys)
        columns = groups.firsts(table, keys)
        for index, aggregation in enumerate(aggregations):
            own = [table[name] for name in table.column_names if name.startswith(f"(state {index}) ")]
            name, number = aggregation.name, 1
            while name in columns:
                name = f"{aggregation.name}_{(number := number + 1)}"
            columns[name] = aggregation._results(own, groups)
        yield pa.table(columns)

    return Ranges([keys]).exchange(run, [list(states.computed(run))], results, 0 if keys else 1)


def _is_null(state: Any) -> bool:
    return state is None or (isinstance(state, float) and state != state)


def _needs_text(value: Any) -> bool:
    return isinstance(value, (list, dict, numpy.ndarray)) or _is_null(value)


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
    columns = [names] if isinstance(names, str) or callable(names) else list(names or ())
    if not all(isinstance(name, str) for name in columns):
        raise ValueError(f"expected the name of a column, or a list of names, not {names!r}")
    return columns


__getattr__ = getattr_of(__name__)
