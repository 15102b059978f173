"""Ray's `Dataset`: a recipe for blocks of rows."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate
from typing import Any

import numpy

from ..._data.tables import pa
from .._missing import getattr_of, lacks, refuse
from . import _exchanges, _formats, _sources
from ._blocks import Block, cut, even_lengths
from ._joins import Join
from ._plans import Given, Plan
from ._results import Results
from ._results import Schema as Schema
from ._shards import Shards
from ._stages import UserFunction, column_step
from ._workers import Step
from .aggregate import Shortcuts, Unique, aggregated, listed
from .context import DataContext
from .grouped_data import GroupedData
from .iterator import DataIterator


class Dataset(Results, Shortcuts):
    """Rows that are computed each time they are used, unless they come from `materialize`.

    The functions of `ray.data` create one. An option that is missing raises `NotImplementedError`. A function
    of the program that fails causes a `RayTaskError`, which is also of the class of its exception. Each error
    of an execution is a `mobula.data.PipelineError` too.
    """

    def __init__(self, plan: Plan, blocks: int | None = None) -> None:
        if blocks:
            plan = Plan(partial(_exchanges.repartitioned, blocks), (plan,))
        super().__init__(plan, DataContext.get_current().copy())
        #: The number of blocks, if the program has chosen it.
        self._blocks = blocks

    def map(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Replaces each row by what a function, or an instance of a class, returns for it.

        The options are `fn_args`, `fn_kwargs`, `fn_constructor_args`, `fn_constructor_kwargs`, `compute`,
        `concurrency`, and the options of `ray.remote` that place and retry work, such as `num_gpus`.
        """
        return self._then(UserFunction.step("map", fn, options))

    def flat_map(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Like `map`, but the function returns or yields any number of rows."""
        return self._then(UserFunction.step("flat_map", fn, options))

    def filter(self, fn: Any = None, **options: Any) -> Dataset:
        """Keeps the rows for which a function is true. It has the options of `map`."""
        refuse("filter", {"expr": options.pop("expr", None)})
        return self._then(UserFunction.step("filter", fn, options))

    def map_batches(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Like `map`, for batches of `batch_size` rows in `batch_format`. By default, each is a block."""
        return self._then(UserFunction.step("map_batches", fn, options))

    def add_column(
        self, col: str, fn: Callable[[Any], Any], *, batch_format: str = "pandas", **options: Any
    ) -> Dataset:
        """Adds or replaces a column, whose values a function returns for each batch."""
        if not callable(fn):
            raise ValueError(f"`add_column` takes a function, not {fn!r}")

        def add_column(batch: Any) -> Any:
            values = fn(batch)
            if isinstance(batch, pa.Table):
                return pa.table({**dict(zip(batch.column_names, batch.columns)), col: values})
            # The values count by their position, and not by their index.
            batch[col] = values.array if _formats.is_pandas(values, "Series") else values
            return batch

        return self.map_batches(add_column, batch_format=batch_format, **options)

    def select_columns(self, cols: str | Sequence[str], **options: Any) -> Dataset:
        """Keeps these columns, in this order."""
        names = _distinct(cols)
        return self._then(column_step("select_columns", lambda table: table.select(names), options))

    def drop_columns(self, cols: str | Sequence[str], **options: Any) -> Dataset:
        """Leaves out these columns. Without any column, there are no rows."""
        names = _distinct(cols)
        return self._then(column_step("drop_columns", partial(_without, names), options))

    def rename_columns(self, names: Sequence[str] | Mapping[str, str], **options: Any) -> Dataset:
        """Takes the new names of all columns, or a dictionary from some old names to new ones."""
        if not isinstance(names, (Mapping, list, tuple)):
            raise TypeError(f"`rename_columns` takes a list or a dictionary, not {type(names).__name__}")
        if not _distinct(list(names)) or (isinstance(names, Mapping) and not _distinct(list(names.values()))):
            raise ValueError("`rename_columns` needs at least one name")
        return self._then(column_step("rename_columns", partial(_renamed, names), options))

    def random_sample(self, fraction: float, *, seed: int | None = None) -> Dataset:
        """Keeps each row with this probability."""
        if not 0 <= fraction <= 1:
            raise ValueError("Fraction must be between 0 and 1.")
        return self._then(Step("RandomSample", partial(_sampled, fraction, seed)))

    def repartition(
        self,
        num_blocks: int | None = None,
        target_num_rows_per_block: int | None = None,
        *,
        shuffle: bool = False,
        strict: bool = False,
        **others: Any,
    ) -> Dataset:
        """Makes so many equal blocks, or divides those that have more rows than the target.

        With `strict`, all blocks but the last have exactly the target.
        """
        refuse("repartition", others)
        rows = target_num_rows_per_block
        if (num_blocks is None) == (rows is None) or (num_blocks or rows or 0) < 1 or (rows and shuffle):
            raise ValueError("state either a positive `num_blocks`, or `target_num_rows_per_block` alone")
        if rows:
            return self._after(partial(_exchanges.with_rows, rows, strict), is_barrier=False)
        source: Any = partial(_exchanges.shuffled, None) if shuffle else _exchanges.repartitioned
        dataset = self._after(partial(source, num_blocks))
        dataset._blocks = num_blocks
        return dataset

    def limit(self, limit: int) -> Dataset:
        """Keeps the first rows."""
        return self._with(_sources.limited(self._plan, limit))

    def random_shuffle(self, *, seed: int | None = None, **others: Any) -> Dataset:
        """Puts the rows into a random order. Without a `seed`, each execution has another one."""
        refuse("random_shuffle", others)
        return self._after(partial(_exchanges.shuffled, seed, None))

    def randomize_block_order(self, *, seed: int | None = None) -> Dataset:
        """Like `random_shuffle`, but moves only whole blocks."""
        return self._after(partial(_sources.in_random_order, seed), is_barrier=False)

    def sort(
        self, key: str | Sequence[str], descending: bool | Sequence[bool] = False, **others: Any
    ) -> Dataset:
        """Sorts by one or more columns. Nulls come last, and rows with equal keys keep their order."""
        refuse("sort", others)
        keys = listed(key)
        flags = [descending] * len(keys) if isinstance(descending, bool) else list(descending)
        if not keys or len(flags) != len(keys):
            raise ValueError("`sort` needs at least one key, and a value of `descending` for each")
        return self._after(partial(_exchanges.sorted_by, keys, flags))

    def union(self, *other: Dataset) -> Dataset:
        """Appends the rows of other datasets."""
        plans = tuple(it._plan for it in (self, *other))
        is_repeatable = all(it.is_repeatable and not it.steps for it in plans)
        return self._with(Plan(_sources.united, plans, is_repeatable=is_repeatable))

    def zip(self, *other: Dataset) -> Dataset:
        """Adds the columns of datasets with equally many rows. A name that is taken gets `_1`, and so on."""
        return self._with(Plan(_exchanges.zipped, tuple(it._plan for it in (self, *other)), is_barrier=True))

    def join(
        self,
        ds: Dataset,
        join_type: str,
        num_partitions: int | None = None,
        on: Sequence[str] = ("id",),
        right_on: Sequence[str] | None = None,
        left_suffix: str | None = None,
        right_suffix: str | None = None,
        **others: Any,
    ) -> Dataset:
        """Combines the rows whose keys are equal, and not null. `num_partitions` has no effect.

        `join_type` is "inner", "full_outer", or "left_" or "right_" with "outer", "semi" or "anti". Other
        columns that both sides have need at least one of the suffixes.
        """
        refuse("join", others, ["aggregator_ray_remote_args", "partition_size_hint"])
        join = Join(join_type, listed(on), listed(right_on or on), left_suffix, right_suffix)
        return self._with(join.plan(self._plan, ds._plan))

    def groupby(self, key: str | Sequence[str] | None, num_partitions: int | None = None) -> GroupedData:
        """Groups the rows by one or more columns. With None, all are one. `num_partitions` has no effect."""
        if num_partitions is not None and num_partitions < 1:
            raise ValueError("`num_partitions` must be a positive integer")
        return GroupedData(self, listed(key))

    def unique(self, column: str, ignore_nulls: bool = False) -> list[Any]:
        """Returns the different values of a column."""
        return list(self._each(column, partial(Unique, ignore_nulls=ignore_nulls)) or ())

    def aggregate(self, *aggs: Any) -> dict[str, Any] | None:
        """Returns the results of these aggregations by their names, or None if there are no rows."""
        blocks = list(self._executed(aggregated(self._plan, [], aggs)))
        return next((row for block in blocks for row in _formats.rows_of(block.table())), None)

    def materialize(self) -> Dataset:
        """Computes the rows now, and keeps them in the object store for as long as a dataset needs them."""
        return self._of(self._lasting_blocks())

    def split(self, n: int, *, equal: bool = False, locality_hints: Any = None) -> list[Dataset]:
        """Returns `n` parts with equally many blocks, or with `equal` as many rows without the last rows."""
        if n < 1 or (locality_hints and len(locality_hints) != n):
            raise ValueError("`n` must be at least 1, and the length of `locality_hints`")
        blocks = self._lasting_blocks()
        if equal:
            return [self._of(it) for it in cut(blocks, [sum(block.rows for block in blocks) // n] * n)]
        starts = list(accumulate(even_lengths(len(blocks), n), initial=0))
        return [self._of(blocks[starts[index] : starts[index + 1]]) for index in range(n)]

    def streaming_split(self, n: int, *, equal: bool = False, **options: Any) -> list[DataIterator]:
        """Returns `n` iterators.

        Their first loops share one execution, their second loops the next execution.

        With `equal`, the last rows are left out to make their lengths equal. `locality_hints` has no effect.
        """
        refuse("streaming_split", options, ["locality_hints"])
        if n < 1:
            raise ValueError("`n` must be at least 1")
        shards = self._shards(equal)
        return [shards.shard(index, n) for index in range(n)]

    def split_at_indices(self, indices: Sequence[int]) -> list[Dataset]:
        """Returns the parts between these ascending positions."""
        if not indices or list(indices) != sorted(indices) or indices[0] < 0:
            raise ValueError("`indices` must be ascending, and not negative")
        blocks = self._lasting_blocks()
        ends = [0, *indices, max(sum(block.rows for block in blocks), indices[-1])]
        return [self._of(it) for it in cut(blocks, numpy.diff(ends).tolist())]

    def split_proportionately(self, proportions: Sequence[float]) -> list[Dataset]:
        """Returns parts with these shares of the rows, and a part with the rest. None of them is empty."""
        if not proportions or sum(proportions) >= 1 or min(proportions) <= 0:
            raise ValueError("`proportions` must be positive, and add up to less than 1")
        rows = self.materialize()
        ends = [int(rows.count() * share) for share in accumulate(proportions)]
        for index in reversed(range(len(ends) - 1)):
            ends[index] = min(ends[index], ends[index + 1] - 1)
        if ends[0] < 1:
            raise ValueError("the dataset has too few rows for parts with these `proportions`")
        return rows.split_at_indices(ends)

    def train_test_split(
        self, test_size: float, *, shuffle: bool = False, seed: int | None = None
    ) -> tuple[Dataset, Dataset]:
        """Returns the first rows and the last `test_size`, which is a number or a share."""
        if not isinstance(test_size, (int, float)):
            raise TypeError(f"`test_size` is a number of rows or a share, not {test_size!r}")
        rows = (self.random_shuffle(seed=seed) if shuffle else self).materialize()
        count = rows.count()
        if not 0 < test_size < (1 if isinstance(test_size, float) else count):
            raise ValueError("`test_size` must be a share between 0 and 1, or less than the number of rows")
        first = int(count * (1 - test_size)) if isinstance(test_size, float) else count - test_size
        train, test = rows.split_at_indices([first])
        return train, test

    def num_blocks(self) -> int:
        """Returns the number of blocks that exist, or else the number that the program has chosen, or 1."""
        is_given = isinstance(source := self._plan.source, Given)
        return len(getattr(source, "blocks", ())) if is_given else self._blocks or 1

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(lacks(f"Dataset.{name}"))

    def __iter__(self) -> Iterator[Any]:
        raise TypeError("a dataset is not iterable: use `iter_rows` or `iter_batches`")

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(self.columns(fetch_if_missing=False) or ())})"

    def _portable(self) -> Dataset:
        with self._run() as run:
            return self._with(_sources.portable(self._plan, run))

    def _shards(self, is_equal: bool) -> Shards:
        return Shards(self._portable()._plan, self.context, is_equal)

    def _each(self, on: Any, aggregation: Any) -> Any:
        results = self.aggregate(*map(aggregation, listed(on) or self.columns() or ()))
        return next(iter(results.values())) if results and len(results) == 1 else results

    def _with(self, plan: Plan, kind: type[Dataset] | None = None) -> Dataset:
        dataset = copy.copy(self)
        dataset.__class__, dataset._plan, dataset._figures = kind or Dataset, plan, []
        return dataset

    def _then(self, step: Step) -> Dataset:
        return self._with(self._plan.then(step))

    def _after(self, source: Callable[..., Any], is_barrier: bool = True) -> Dataset:
        return self._with(Plan(source, (self._plan,), is_barrier=is_barrier))

    def _of(self, blocks: Sequence[Block]) -> Dataset:
        dataset = self._with(Plan.of(blocks), MaterializedDataset)
        dataset._figures = list(self._figures)
        return dataset


class MaterializedDataset(Dataset):
    """Rows that are computed already. A copy for a task has references to them, and a pickle the rows."""


def of_table(table: pa.Table, blocks: int | None = None) -> Dataset:
    return Dataset(Plan.of([Block.of(table)]), blocks)


def _distinct(names: str | Sequence[str]) -> list[str]:
    if not isinstance(names, (str, list, tuple)):
        raise TypeError(f"expected the name of a column, or a list of names, not {names!r}")
    if len(set(columns := listed(names))) < len(columns):
        raise ValueError(f"expected unique column names, not {columns}")
    return columns


def _without(names: list[str], table: pa.Table) -> pa.Table:
    table = table.drop_columns(names)
    return table if table.num_columns else pa.table({})


def _renamed(names: Sequence[str] | Mapping[str, str], table: pa.Table) -> pa.Table:
    if isinstance(names, Mapping):
        table.select(list(names))
        names = [names.get(name, name) for name in table.column_names]
    if len(_distinct(names)) != table.num_columns:
        raise ValueError(f"the columns {table.column_names} need as many new names, not {names}")
    return table.rename_columns(names)


def _sampled(fraction: float, seed: int | None, tables: Iterator[pa.Table], index: int) -> Iterator[pa.Table]:
    random = numpy.random.default_rng(None if seed is None else (index, seed))
    return (table.filter(random.random(len(table)) < fraction) for table in tables)


__getattr__ = getattr_of(__name__)
