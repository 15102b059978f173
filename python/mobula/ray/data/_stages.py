"""Turns the functions and classes of a program into stages of a pipeline."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Callable

from ..._data.calls import Caller
from ..._data.tables import pa
from ...data import Pipeline
from .._missing import refuse
from . import _formats, _rows

# The most rows of one call, unless a program states them. Classes and GPUs stand for models, which are slow.
FUNCTION_BATCH_ROWS, MODEL_BATCH_ROWS = 16_384, 1_024
# Functions of a row are often slow, and every process should get some rows.
ROWS_AT_A_TIME = 64


class ActorPoolStrategy:
    """The number of processes of a stage: `size`, or from `min_size` to `max_size`."""

    def __init__(
        self,
        *,
        size: int | None = None,
        min_size: int | None = None,
        max_size: int | None = None,
        **others: Any,
    ) -> None:
        refuse(type(self).__name__, others, ["size", "min_size", "max_size"])
        if size is not None and (min_size is not None or max_size is not None):
            raise ValueError("state either `size`, or `min_size` and `max_size`")
        self.min_size, self.max_size = (
            (1 if min_size is None else min_size, max_size) if size is None else (size, size)
        )
        if self.min_size < 1 or (self.max_size is not None and self.max_size < self.min_size):
            raise ValueError("a pool has at least one process, and `max_size` is at least `min_size`")


class TaskPoolStrategy(ActorPoolStrategy):
    """Lets a function run in up to `size` processes."""

    def __init__(self, size: int | None = None) -> None:
        super().__init__(max_size=size)


@dataclass
class UserFunction:
    """A function or a class of the program, with the options that Ray's transformations share."""

    #: The name of the transformation.
    kind: str
    fn: Callable[..., Any]
    fn_args: Sequence[Any] | None = None
    fn_kwargs: Mapping[str, Any] | None = None
    fn_constructor_args: Sequence[Any] | None = None
    fn_constructor_kwargs: Mapping[str, Any] | None = None
    compute: ActorPoolStrategy | None = None
    concurrency: int | tuple[int, int] | None = None
    num_cpus: float | None = None
    num_gpus: float | None = None
    scheduling_strategy: Any = None
    batch_size: int | None = None
    batch_format: str | None = "default"
    zero_copy_batch: bool = True
    #: The least and the most processes.
    replicas: Any = field(init=False)

    @classmethod
    def of(cls, kind: str, fn: Callable[..., Any], options: Mapping[str, Any]) -> UserFunction:
        known = [name for name in cls.__dataclass_fields__ if name not in ("kind", "fn", "replicas")]
        known = [name for name in known if "batch" not in name or kind in ("map_batches", "map_groups")]
        refuse(kind, options, known)
        return cls(kind, fn, **{name: options[name] for name in known if name in options})

    def __post_init__(self) -> None:
        is_class = isinstance(self.fn, type)
        if not callable(self.fn):
            raise TypeError(f"`{self.kind}` takes a function or a class, not {self.fn!r}")
        if not is_class and (self.fn_constructor_args or self.fn_constructor_kwargs):
            raise ValueError("only a class can have `fn_constructor_args` or `fn_constructor_kwargs`")
        if (self.num_cpus or 0) > 1:
            refuse(self.kind, {"num_cpus": self.num_cpus})
        if self.scheduling_strategy not in ("DEFAULT", "SPREAD"):
            refuse(self.kind, {"scheduling_strategy": self.scheduling_strategy})
        if self.batch_size is not None and not (isinstance(self.batch_size, int) and self.batch_size > 0):
            raise ValueError(f"`batch_size` must be a positive number or None, not {self.batch_size!r}")
        _formats.check_format(self.batch_format)
        pool = self.compute or _pool_of(self.concurrency, is_class)
        if not isinstance(pool, ActorPoolStrategy):
            raise ValueError(
                f"`compute` must be an `ActorPoolStrategy` or a `TaskPoolStrategy`, not {pool!r}"
            )
        self.replicas = pool.min_size, pool.max_size

    def after(self, rows: Pipeline) -> Pipeline:
        """Adds a stage that calls it."""
        is_model = self.num_gpus or isinstance(self.fn, type)
        default = MODEL_BATCH_ROWS if is_model else FUNCTION_BATCH_ROWS
        size = (self.batch_size or default) if self.kind == "map_batches" else ROWS_AT_A_TIME
        return self._stage(rows, _ForRows, size)

    def on_blocks(self, rows: Pipeline, lengths: Iterable[int]) -> Pipeline:
        """Returns a pipeline that calls it once for each run of rows with one of these lengths."""
        return self._stage(_rows.as_blocks(rows, lengths), _ForBlocks, 1)

    def _stage(self, rows: Pipeline, caller: type[_ForRows], size: int) -> Pipeline:
        options: dict[str, Any] = {"rows": size, "name": getattr(self.fn, "__name__", self.kind)}
        if self.replicas == (1, None) and not self.num_gpus and not isinstance(self.fn, type):
            return rows.map(caller(self), **options)
        return rows.ask(caller, args=[self], replicas=self.replicas, gpus=self.num_gpus or 0, **options)


class _ForRows:
    """Calls the function of the program with the rows of a table, in the form that it expects."""

    def __init__(self, stated: UserFunction) -> None:
        self.stated, self.function, self.caller = stated, stated.fn, Caller()
        if isinstance(stated.fn, type):
            self.function = stated.fn(*stated.fn_constructor_args or (), **stated.fn_constructor_kwargs or {})

    def __call__(self, table: pa.Table) -> pa.Table:
        kind = self.stated.kind
        if not table.num_rows:
            return table
        if kind == "map_batches":
            # The stage may be shared with an earlier function that adds rows.
            size = self.stated.batch_size or table.num_rows
            return self._batches(table.slice(start, size) for start in range(0, table.num_rows, size))
        if kind == "filter":
            return table.filter(pa.array([bool(self._call(row)) for row in _formats.rows_of(table)]))
        return _formats.mapped_rows(
            table, self._call if kind == "flat_map" else lambda row: [self._call(row)]
        )

    def _batches(self, tables: Iterable[pa.Table]) -> pa.Table:
        results = []
        for table in tables:
            batch = _formats.batch_of(table, self.stated.batch_format)
            if isinstance(batch, dict) and not self.stated.zero_copy_batch:
                batch = {name: column.copy() for name, column in batch.items()}
            result = self._call(batch)
            for part in result if isinstance(result, Iterator) else [result]:
                results.append(_formats.table_of_batch(part, table))
        return _formats.joined(results)

    def _call(self, argument: Any) -> Any:
        args, kwargs = self.stated.fn_args or (), self.stated.fn_kwargs or {}
        result = self.caller.call(lambda it: self.function(it, *args, **kwargs), argument)
        return self._items(result) if inspect.isasyncgen(result) else result

    def _items(self, items: AsyncIterator[Any]) -> Iterator[Any]:
        while True:
            try:
                yield self.caller.loop.run_until_complete(items.__anext__())
            except StopAsyncIteration:
                return


class _ForBlocks(_ForRows):
    def __call__(self, table: pa.Table) -> pa.Table:
        return self._batches(pa.ipc.open_stream(block.as_buffer()).read_all() for block in table["block"])


def _pool_of(concurrency: int | tuple[int, int] | None, is_class: bool) -> ActorPoolStrategy:
    if isinstance(concurrency, tuple):
        least, most = concurrency
        return ActorPoolStrategy(min_size=least, max_size=most)
    return ActorPoolStrategy(size=concurrency) if is_class else TaskPoolStrategy(concurrency)
