"""Ray's `Dataset`: a recipe for a pipeline."""

from __future__ import annotations

import math
import secrets
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Callable

from ..._data.tables import pa
from ...data import Pipeline
from .._missing import getattr_of, lacks, refuse
from .._objects import put
from . import _formats, _rows, _writers
from ._joins import Join, renamed
from ._stages import UserFunction
from .aggregate import Count, Shortcuts, aggregated, listed
from .grouped_data import GroupedData
from .iterator import DataIterator


class Schema:
    """The names of the columns, and their types in Arrow."""

    def __init__(self, base_schema: pa.Schema) -> None:
        self.base_schema, self.names, self.types = base_schema, base_schema.names, base_schema.types

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Schema) and (self.names, self.types) == (other.names, other.types)

    def __repr__(self) -> str:
        lines = [("Column", "Type"), ("------", "----"), *zip(self.names, map(str, self.types))]
        width = max(len(name) for name, _ in lines)
        return "\n".join(f"{name:{width}}  {kind}" for name, kind in lines)


class Dataset(DataIterator, Shortcuts):
    """Rows that are computed each time they are used, unless they come from `materialize`.

    The functions of `ray.data` create one. An option that is missing raises `NotImplementedError`, and a
    function of the program that fails causes a `mobula.data.PipelineError` with its traceback.
    """

    def __init__(
        self, plan: Callable[[], Pipeline], blocks: int | None = None, is_shardable: bool = False
    ) -> None:
        self._plan = plan
        #: The number of batches that `map_batches` gets without a `batch_size`, if the program has chosen it.
        self._blocks = blocks
        #: Whether it only maps the rows of the program's files or tables one to one. Any host can shard it.
        self._is_shardable = is_shardable
        super().__init__(lambda: _rows.tables_of(plan()))

    def map(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Replaces each row by what a function, or an instance of a class, returns for it.

        The options are `fn_args`, `fn_kwargs`, `fn_constructor_args`, `fn_constructor_kwargs`, `compute`,
        `concurrency`, `num_gpus`, and `num_cpus` of at most 1.
        """
        return self._then(UserFunction.of("map", fn, options).after, keeps_rows=True)

    def flat_map(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Like `map`, but the function returns or yields any number of rows."""
        return self._then(UserFunction.of("flat_map", fn, options).after)

    def filter(self, fn: Any = None, **options: Any) -> Dataset:
        """Keeps the rows for which a function is true. It has the options of `map`."""
        refuse("filter", {"expr": options.pop("expr", None)})
        return self._then(UserFunction.of("filter", fn, options).after)

    def map_batches(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Like `map`, for batches. It also has `batch_size`, `batch_format` and `zero_copy_batch`."""
        is_automatic = options.get("batch_size") in ("auto", "default")
        function = UserFunction.of(
            "map_batches", fn, options | ({"batch_size": None} if is_automatic else {})
        )
        if function.batch_size or is_automatic or self._blocks is None:
            return self._then(function.after)
        blocks = self._blocks

        def plan() -> Pipeline:
            rows = _rows.stored(self._plan())
            return function.on_blocks(rows, _rows.even_lengths(rows.count(), blocks))

        return Dataset(plan, blocks)

    def add_column(
        self, col: str, fn: Callable[[Any], Any], *, batch_format: str = "pandas", **options: Any
    ) -> Dataset:
        """Adds or replaces a column, whose values a function returns for each batch."""

        def add(batch: Any) -> Any:
            if isinstance(batch, pa.Table):
                return pa.table({**dict(zip(batch.column_names, batch.columns)), col: fn(batch)})
            batch[col] = fn(batch)
            return batch

        return self.map_batches(add, batch_format=batch_format, **options)

    def select_columns(self, cols: str | Sequence[str]) -> Dataset:
        """Keeps these columns, in this order."""
        return self._with_columns(lambda table: table.select(listed(cols)))

    def drop_columns(self, cols: str | Sequence[str]) -> Dataset:
        """Leaves out these columns."""
        return self._with_columns(lambda table: table.drop_columns(listed(cols)))

    def rename_columns(self, names: Sequence[str] | Mapping[str, str]) -> Dataset:
        """Takes the new names of all columns, or a dictionary from some old names to new ones."""
        if isinstance(names, Mapping):
            return self._with_columns(partial(renamed, names=names))
        return self._with_columns(lambda table: table.rename_columns(names))

    def repartition(self, num_blocks: int, *, shuffle: bool = False, **others: Any) -> Dataset:
        """Sets the number of batches that `map_batches` gets without a `batch_size`."""
        refuse("repartition", others)
        if num_blocks < 1:
            raise ValueError("`num_blocks` must be at least 1")
        rows = self.random_shuffle() if shuffle else self
        return Dataset(rows._plan, num_blocks, rows._is_shardable)

    def limit(self, limit: int) -> Dataset:
        """Keeps the first rows."""

        def plan() -> Pipeline:
            rows = self._limited(limit)
            # Nothing can follow a limit on the output of stages.
            is_cut = _rows.has_stages(rows) and not self._is_shardable
            return _rows.from_table(rows.to_arrow()) if is_cut else rows

        return Dataset(plan, self._blocks, self._is_shardable)

    def random_shuffle(self, *, seed: int | None = None, **others: Any) -> Dataset:
        """Puts the rows into a random order, as `Pipeline.shuffle` does."""
        refuse("random_shuffle", others)

        def shuffle(rows: Pipeline) -> Pipeline:
            # A pipeline shuffles its input, after which the rows that came from one would stay together.
            rows = rows.materialize() if _rows.has_stages(rows) and not self._is_shardable else rows
            return rows.shuffle(secrets.randbits(64) if seed is None else seed)

        return self._then(shuffle)

    def sort(
        self, key: str | Sequence[str], descending: bool | Sequence[bool] = False, **others: Any
    ) -> Dataset:
        """Sorts by one or more columns. Nulls come last."""
        refuse("sort", others)
        keys = listed(key)
        if not keys or not (isinstance(descending, bool) or len(descending) == len(keys)):
            raise ValueError("`sort` needs at least one key, and a value of `descending` for each")
        return self._then(lambda rows: _rows.having(rows, keys).sort(keys, descending))

    def union(self, *other: Dataset) -> Dataset:
        """Appends the rows of other datasets."""
        return Dataset(lambda: _rows.united([it._plan() for it in (self, *other)]))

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
        refuse("join", others)
        join = Join(join_type, listed(on), listed(right_on or on), left_suffix, right_suffix)
        return Dataset(lambda: join.of(self._plan(), ds._plan()))

    def groupby(self, key: str | Sequence[str] | None, num_partitions: int | None = None) -> GroupedData:
        """Groups the rows by one or more columns. With None, all are one. `num_partitions` has no effect."""
        return GroupedData(self, listed(key))

    def materialize(self) -> Dataset:
        """Computes the rows now, and keeps them in `TMPDIR` for as long as a dataset needs them."""
        return MaterializedDataset(_rows.stored(self._plan()), self._blocks)

    def split(self, n: int, *, equal: bool = False, locality_hints: Any = None) -> list[Dataset]:
        """Returns `n` consecutive parts. With `equal`, the last rows are left out to make them equal."""
        if n < 1:
            raise ValueError("`n` must be at least 1")
        rows = _rows.stored(self._plan())
        return [MaterializedDataset(rows.shard(index, n, equal=equal)) for index in range(n)]

    def streaming_split(self, n: int, **options: Any) -> list[DataIterator]:
        """Returns an iterator for each part of `split`, so the rows are computed only once."""
        return [part.iterator() for part in self.split(n, **options)]

    def split_at_indices(self, indices: Sequence[int]) -> list[Dataset]:
        """Returns the parts between these ascending positions."""
        if not indices or list(indices) != sorted(indices) or indices[0] < 0:
            raise ValueError("`indices` must be ascending, and not negative")
        return _split_at(_rows.stored(self._plan()), indices)

    def train_test_split(
        self, test_size: float, *, shuffle: bool = False, seed: int | None = None
    ) -> tuple[Dataset, Dataset]:
        """Returns the first rows and the last `test_size`, which is a number or a share."""
        rows = _rows.stored((self.random_shuffle(seed=seed) if shuffle else self)._plan())
        count = rows.count()
        if not 0 < test_size < (1 if isinstance(test_size, float) else count):
            raise ValueError("`test_size` must be a share between 0 and 1, or less than the number of rows")
        first = math.floor(count * (1 - test_size)) if isinstance(test_size, float) else count - test_size
        train, test = _split_at(rows, [first])
        return train, test

    def count(self) -> int:
        """Returns the number of rows."""
        return _rows.counted(self._plan())

    def schema(self, fetch_if_missing: bool = True) -> Schema:
        """Returns the columns, for which the functions are tried on the first rows."""
        return Schema(self._plan().schema())

    def columns(self, fetch_if_missing: bool = True) -> list[str]:
        """Returns the names of the columns."""
        return list(self.schema().names)

    def take(self, limit: int = 20) -> list[dict[str, Any]]:
        """Returns the first rows."""
        return _formats.rows_of(self._limited(limit).to_arrow())

    def take_all(self, limit: int | None = None) -> list[dict[str, Any]]:
        """Returns all rows. Raises `ValueError` if they are more than `limit`."""
        return _formats.rows_of(self._at_most(limit))

    def take_batch(self, batch_size: int = 20, *, batch_format: str | None = "default") -> Any:
        """Returns the first rows as one batch. Raises `ValueError` if there are none."""
        _formats.check_format(batch_format)
        if not len(table := self._limited(batch_size).to_arrow()):
            raise ValueError("the dataset is empty")
        return _formats.batch_of(table, batch_format)

    def show(self, limit: int = 20) -> None:
        """Prints the first rows."""
        for row in self.take(limit):
            print(row)

    def to_pandas(self, limit: int | None = None) -> Any:
        """Returns all rows as a data frame. Raises `ValueError` if they are more than `limit`."""
        return _formats.batch_of(self._at_most(limit), "pandas")

    def to_arrow_refs(self) -> list[Any]:
        """Returns references to `num_blocks()` tables."""
        return [put(it._plan().to_arrow()) for it in self.split(self.num_blocks())]

    def to_pandas_refs(self) -> list[Any]:
        """Returns references to `num_blocks()` data frames."""
        return [put(it.to_pandas()) for it in self.split(self.num_blocks())]

    def num_blocks(self) -> int:
        """Returns the number that the program has chosen, or 1."""
        return self._blocks or 1

    def unique(self, column: str, ignore_nulls: bool = False) -> list[Any]:
        """Returns the different values of a column."""
        rows = _rows.having(self.select_columns(column)._plan(), [column])
        values = rows.unique().to_arrow()[column].to_pylist()
        return [value for value in values if value is not None or not ignore_nulls]

    def aggregate(self, *aggs: Any) -> dict[str, Any] | None:
        """Returns the results of these aggregations by their names, or None if there are no rows."""
        (results,) = aggregated(self._plan(), [], [*aggs, Count(alias_name="(rows)")]).to_arrow().to_pylist()
        return results if results.pop("(rows)") else None

    def iterator(self) -> DataIterator:
        """Returns only its methods for iterating."""
        return DataIterator(self._tables)

    def write_parquet(
        self, path: Any, *, partition_cols: Sequence[str] | None = None, mode: Any = "append", **others: Any
    ) -> None:
        """Adds Parquet files to a folder. `mode` can also be "overwrite", "error" or "ignore"."""
        _writers.check_options("write_parquet", others)
        job = partial(self._plan().write_parquet, partition_by=partition_cols or ())
        _writers.write(job, path, mode, ".parquet")

    def write_csv(self, path: Any, *, mode: Any = "append", **others: Any) -> None:
        """Like `write_parquet`, with CSV files."""
        _writers.check_options("write_csv", others)
        _writers.write(partial(self._plan().write_csv, keep_formulas=True), path, mode, ".csv")

    def write_json(self, path: Any, *, mode: Any = "append", **others: Any) -> None:
        """Like `write_parquet`, with files of JSON lines."""
        _writers.check_options("write_json", others)
        _writers.write(self._plan().write_json_lines, path, mode, ".json")

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(lacks(f"Dataset.{name}"))

    def __repr__(self) -> str:
        return "Dataset()"

    def _shardable(self, folder: str) -> Dataset:
        """Returns a dataset of which all hosts that see the folder can take equal shards."""
        if self._is_shardable:
            return self
        rows = self._plan().materialize(folder, overwrite=True)
        return Dataset(lambda: rows, is_shardable=True)

    def _shard(self, index: int, count: int) -> DataIterator:
        return DataIterator(lambda: _rows.tables_of(self._plan().shard(index, count, equal=True)))

    def _each(self, on: Any, aggregation: Any) -> Any:
        results = self.aggregate(*map(aggregation, listed(on) or self.columns()))
        is_one = results and len(results) == 1 and not isinstance(on, list)
        return next(iter(results.values())) if results and is_one else results

    def _then(self, add: Callable[[Pipeline], Pipeline], keeps_rows: bool = False) -> Dataset:
        return Dataset(lambda: add(self._plan()), self._blocks, self._is_shardable and keeps_rows)

    def _with_columns(self, change: Callable[[pa.Table], pa.Table]) -> Dataset:
        def change_columns(table: pa.Table) -> pa.Table:
            # The columns of no rows are not known.
            return change(table) if len(table) else table

        return self._then(lambda rows: _rows.changed(rows, change_columns), keeps_rows=True)

    def _limited(self, count: int) -> Pipeline:
        return _rows.limit_input(self._plan(), count) if self._is_shardable else self._plan().limit(count)

    def _at_most(self, limit: int | None) -> pa.Table:
        table = (self._plan() if limit is None else self._limited(limit + 1)).to_arrow()
        if limit is not None and len(table) > limit:
            raise ValueError(
                f"the dataset has more than {limit} rows: raise `limit`, or use `.limit({limit})`"
            )
        return table


class MaterializedDataset(Dataset):
    """Rows that are computed already. A copy for another process contains them."""

    def __init__(self, rows: Pipeline, blocks: int | None = None) -> None:
        super().__init__(_rows.Stored(rows), blocks)


def of_table(table: pa.Table, blocks: int | None = None) -> Dataset:
    return Dataset(partial(_rows.from_table, table), blocks, is_shardable=True)


def _split_at(rows: Pipeline, indices: Sequence[int]) -> list[Dataset]:
    parts = [rows.limit(end).skip(start) for start, end in zip([0, *indices], indices)]
    return [MaterializedDataset(it) for it in (*parts, rows.skip(indices[-1]))]


__getattr__ = getattr_of(__name__)
