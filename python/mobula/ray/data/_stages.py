"""Turns the functions and classes of a program into steps."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import islice
from typing import Any

import numpy

from ..._data.calls import Caller
from ..._data.tables import pa
from .._missing import refuse
from .._options import OF_CLASSES, OF_FUNCTIONS, checked
from . import _formats
from ._blocks import batches, run_rows
from ._groups import Groups
from ._workers import Pool, Step

# The rows of a class's or a function's batch with `batch_size="auto"`, and the default with GPUs.
AUTOMATIC_ROWS = 1_024
# The options of `ray.remote` that act, and those that cannot change a result.
REMOTE_OPTIONS = """accelerator_type label_selector max_calls max_restarts max_retries max_task_retries memory
    num_cpus num_gpus resources retry_exceptions runtime_env scheduling_strategy""".split()
HINTS = ["enable_task_events", "max_concurrency", "udf_modifying_row_count"]
POOL_OPTIONS = ["compute", "concurrency", "ray_remote_args", *REMOTE_OPTIONS, *HINTS]


class ActorPoolStrategy:
    """The number of actors of a stage: `size`, or from `min_size` to `max_size`.

    It begins with `initial_size`. `max_tasks_in_flight_per_actor` has no effect.
    """

    def __init__(
        self,
        *,
        size: int | None = None,
        min_size: int | None = None,
        max_size: int | None = None,
        initial_size: int | None = None,
        **others: Any,
    ) -> None:
        refuse(type(self).__name__, others, ["max_tasks_in_flight_per_actor"])
        if size is not None and (min_size, max_size, initial_size) != (None, None, None):
            raise ValueError("state either `size`, or `min_size` and `max_size`")
        self.min_size, self.max_size = (
            (1 if min_size is None else min_size, max_size) if size is None else (size, size)
        )
        self.initial_size = self.min_size if initial_size is None else initial_size
        most = self.initial_size if self.max_size is None else self.max_size
        if not 1 <= self.min_size <= self.initial_size <= most:
            raise ValueError("a pool has at least one process, and `max_size` is at least `min_size`")

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and vars(other) == vars(self)


class TaskPoolStrategy(ActorPoolStrategy):
    """Lets a function run in up to `size` tasks at a time."""

    def __init__(self, size: int | None = None) -> None:
        super().__init__(max_size=size)
        self.size = size


def pool_of(
    owner: str, options: Mapping[str, Any], known: Sequence[str] = (), is_class: bool = False
) -> Pool:
    """Takes the options that all steps and readers share, and refuses others unless they are `known`."""
    options = {**options, **(options.get("ray_remote_args") or {})}
    refuse(owner, options, [*known, *POOL_OPTIONS])
    strategy = options.get("compute") or _strategy_of(options.get("concurrency"), is_class)
    if not isinstance(strategy, ActorPoolStrategy):
        raise ValueError(
            f"`compute` must be an `ActorPoolStrategy` or a `TaskPoolStrategy`, not {strategy!r}"
        )
    has_actors = is_class or not isinstance(strategy, TaskPoolStrategy)
    given = {name: options[name] for name in REMOTE_OPTIONS if options.get(name) is not None}
    # Steps share a process only if their options are equal.
    defaults = [("num_cpus", 1), ("num_gpus", 0), ("scheduling_strategy", "SPREAD")]
    given = {name: it for name, it in given.items() if (name, it) not in defaults}
    remote = checked(given, OF_CLASSES if has_actors else OF_FUNCTIONS)
    return Pool(strategy.initial_size if has_actors else 0, strategy.max_size, remote)


def column_step(name: str, change: Callable[[pa.Table], pa.Table], options: Mapping[str, Any]) -> Step:
    """Returns a quick step that changes only the columns."""
    pool = pool_of(name, options)
    return Step(name, partial(_changed, change), pool, unit=1, keeps_rows=True, is_guest=pool == Pool())


@dataclass
class UserFunction:
    """A function or a class of the program, with the options that Ray's transformations share."""

    #: The name of the transformation.
    kind: str
    fn: Callable[..., Any]
    #: With `map_groups`, the columns whose values the rows of a batch share.
    keys: Sequence[str] | None = None
    fn_args: Sequence[Any] | None = None
    fn_kwargs: Mapping[str, Any] | None = None
    fn_constructor_args: Sequence[Any] | None = None
    fn_constructor_kwargs: Mapping[str, Any] | None = None
    batch_size: int | None = None
    batch_format: str | None = "default"
    #: It has no effect, because a function may always change its batch.
    zero_copy_batch: bool = True

    @classmethod
    def step(cls, kind: str, fn: Any, options: Mapping[str, Any], keys: Sequence[str] | None = None) -> Step:
        has_batches = kind in ("map_batches", "map_groups")
        known = [it for it in cls.__dataclass_fields__ if "fn_" in it or ("batch" in it and has_batches)]
        pool = pool_of(kind, options, known, isinstance(fn, type))
        own = cls(kind, fn, keys, **{name: options[name] for name in known if name in options})
        if kind == "map_batches" and not own.batch_size and pool.options.get("num_gpus"):
            own.batch_size = AUTOMATIC_ROWS
        return Step(
            f"{kind.title().replace('_', '')}({getattr(fn, '__name__', type(fn).__name__)})",
            own.apply,
            pool,
            own.prepare,
            rows_min=own.batch_size or 0,
            unit=own.batch_size if has_batches else 1,
            keeps_rows=kind == "map",
            thins=kind in ("filter", "flat_map"),
        )

    def __post_init__(self) -> None:
        if not callable(self.fn):
            raise _formats.WrongResult(f"`{self.kind}` takes a function or a class, not {self.fn!r}")
        if not isinstance(self.fn, type) and (self.fn_constructor_args or self.fn_constructor_kwargs):
            raise ValueError("only a class can have `fn_constructor_args` or `fn_constructor_kwargs`")
        if str(self.batch_size) in ("auto", "default"):
            self.batch_size = AUTOMATIC_ROWS
        if self.batch_size is not None and not (isinstance(self.batch_size, int) and self.batch_size > 0):
            raise ValueError(f"`batch_size` must be a positive number or None, not {self.batch_size!r}")
        _formats.check_format(self.batch_format)

    def prepare(self) -> None:
        if isinstance(self.fn, type):
            self.fn = self.fn(*self.fn_constructor_args or (), **self.fn_constructor_kwargs or {})

    def apply(self, tables: Iterator[pa.Table], index: int) -> Iterator[pa.Table]:
        if self.kind == "filter":
            return (it.filter(pa.array(map(bool, self._results(it)), pa.bool_())) for it in tables)
        tables = (table for table in tables if len(table))
        if self.kind == "map":
            return _tables_of(row for table in tables for row in self._results(table))
        if self.kind == "flat_map":
            return _tables_of(row for table in tables for rows in self._results(table) for row in rows)
        if self.keys is not None:
            tables = (group for table in tables for group in Groups(table, self.keys).each(table))
        return self._batches(batches(tables, self.batch_size) if self.batch_size else tables)

    def _results(self, table: pa.Table) -> Iterator[Any]:
        for run in batches([table], run_rows(table)):
            # `map` would take a `StopIteration` of the function for the end of the rows.
            for row in _formats.rows_of(run):
                yield self._call(row)

    def _batches(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        for table in tables:
            result = self._call(_formats.batch_of(table, self.batch_format))
            for batch in result if isinstance(result, Iterator) else [result]:
                yield _formats.table_of_batch(batch)

    @cached_property
    def _caller(self) -> Caller:
        return Caller()

    def _call(self, argument: Any) -> Any:
        result = self.fn(argument, *self.fn_args or (), **self.fn_kwargs or {})
        if type(result) in (dict, bool):
            return result
        if inspect.isawaitable(result):
            return self._caller.loop.run_until_complete(result)
        return self._items(result) if inspect.isasyncgen(result) else result

    def _items(self, items: AsyncIterator[Any]) -> Iterator[Any]:
        while True:
            try:
                yield self._caller.loop.run_until_complete(items.__anext__())
            except StopAsyncIteration:
                return


def snapshot(value: Any) -> Any:
    """Returns the containers and arrays of a row as they are now, since the program may reuse them."""
    if type(value) is dict:
        return {key: snapshot(it) for key, it in value.items()}
    if type(value) is list:
        is_nested = not {dict, list, numpy.ndarray}.isdisjoint(map(type, value))
        return [snapshot(it) for it in value] if is_nested else list(value)
    return value.copy() if type(value) in (numpy.ndarray, bytearray) else value


def _tables_of(results: Iterable[Any]) -> Iterator[pa.Table]:
    def taken(row: Any) -> Any:
        if not isinstance(row, Mapping):
            raise _formats.WrongResult(f"a row is a dictionary, such as `{{'item': value}}`, not {row!r:.40}")
        return snapshot(dict(row))

    rows, count = map(taken, results), 8
    while run := list(islice(rows, count)):
        yield (table := _formats.table_of_rows(run))
        count = run_rows(table)


def _changed(
    change: Callable[[pa.Table], pa.Table], tables: Iterator[pa.Table], _: int
) -> Iterator[pa.Table]:
    # The columns of no rows may be unknown.
    return (change(table) for table in tables if table.num_columns or len(table))


def _strategy_of(concurrency: Any, is_class: bool) -> ActorPoolStrategy:
    if isinstance(concurrency, tuple) and len(concurrency) in (2, 3):
        return ActorPoolStrategy(**dict(zip(("min_size", "max_size", "initial_size"), concurrency)))
    if concurrency is not None and not isinstance(concurrency, int):
        raise ValueError(f"`concurrency` is a number, or a tuple of the least and the most: {concurrency!r}")
    return ActorPoolStrategy(size=concurrency) if is_class else TaskPoolStrategy(concurrency)
