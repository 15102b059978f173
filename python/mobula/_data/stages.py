"""The methods of a pipeline that add a step to it."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from .._runtime.options import DEMAND, Options, Within
from .._runtime.signatures import Signature
from .calls import is_async
from .described import Function, Stage, Step

if TYPE_CHECKING:
    from ..llm import Model

Self = TypeVar("Self", bound="Steps")
RowFunction = Callable[[dict[str, Any]], Any]

CONCURRENCY_DEFAULT = 16


@dataclass(frozen=True)
class Steps:
    source: dict[str, Any]
    stages: tuple[Step, ...] = ()

    def map(
        self: Self,
        function: Function,
        *,
        rows: int = 16_384,
        name: str | None = None,
        version: str | None = None,
        timeout: float = 600,
        schema: Any = None,
        retries: int = 0,
    ) -> Self:
        """Adds a function from table to table, which runs in up to one process for each core.

        It gets at most `rows` rows at a time, and has `timeout` seconds for them. Consecutive functions
        with the same limits share their processes. `version` replaces the digest of its code and its values,
        by which a folder notices a change. `schema` states the types of some columns of its result, as in
        `{"score": float}`. A row that fails alone is passed up to `retries` more times.
        """
        if isinstance(function, type) or not callable(function):
            raise TypeError("`map` takes a function; use `ask` for a class")
        make, versions = _typed(lambda: function, schema, function if version is None else version)
        new = Stage(
            name or _name_of(function),
            (make,),
            (1, None),
            rows,
            0,
            timeout,
            versions,
            whole(retries, "retries"),
        )
        last = self.stages[-1] if self.stages else None
        if isinstance(last, Stage) and replace(last, name=new.name, makers=new.makers) == new:
            makers, both = last.makers + new.makers, last.versions + versions
            fused = replace(new, name=f"{last.name}, {new.name}", makers=makers, versions=both)
            return replace(self, stages=(*self.stages[:-1], fused))
        return self._then(new)

    def ask(
        self: Self,
        cls: type,
        *,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        replicas: int | tuple[int, int] = 1,
        rows: int = 256,
        gpus: float = 0,
        name: str | None = None,
        version: str | None = None,
        timeout: float = 600,
        schema: Any = None,
        retries: int = 0,
        priority: int = 0,
        within: Within | None = None,
    ) -> Self:
        """Adds a pool of processes, each of which makes `cls(*args, **kwargs)` and calls it with tables.

        `replicas` is a number, or the least and the most. Each has `gpus`, a share of one GPU or a whole
        number, with the `priority` of a task or `within` a reservation. The other options are those of `map`.
        """
        if not isinstance(cls, type) or "__call__" not in dir(cls):
            remedy = "pass its arguments as `args=`, or use `map` for a function"
            raise TypeError(f"`ask` takes a class with `__call__(self, table)`, not an instance; {remedy}")
        Signature.of(cls, cls.__name__).check(args, kwargs or {})
        needs = Options().updated(DEMAND, {"gpus": gpus, "priority": priority, "within": within}).demand()
        bounds = (replicas, replicas) if isinstance(replicas, int) else replicas
        make = partial(cls, *args, **(kwargs or {}))
        typed, versions = _typed(make, schema, make if version is None else version)
        return self._then(
            Stage(
                name or _name_of(cls),
                (typed,),
                bounds,
                rows,
                gpus,
                timeout,
                versions,
                whole(retries, "retries"),
                {option: needs[option] for option in ("priority", "within")},
            )
        )

    def map_rows(self: Self, function: RowFunction, **options: Any) -> Self:
        """Replaces each row by the dictionary that a function returns for it.

        A row is a dictionary, in which pixels, tensors and lists of `float32` are arrays of numpy. The
        function may be `async`; the stage then has one process, with up to `concurrency` calls at a time
        (16). With `concurrency`, a plain function runs in as many threads. The other options are those of
        `map`.

            def measure(row):
                return {**row, "length": len(row["text"])}

            reviews.map_rows(measure, retries=3)
        """
        return self._row_wise("map_rows", function, **options)

    def flat_map(self: Self, function: RowFunction, **options: Any) -> Self:
        """Like `map_rows`, but the function returns or yields any number of rows."""
        return self._row_wise("flat_map", function, **options)

    def filter(self: Self, function: RowFunction, **options: Any) -> Self:
        """Keeps the rows for which a function is true. It has the options of `map_rows`, except `schema`."""
        if "schema" in options:
            raise TypeError("`filter` changes no types, so it takes no `schema`")
        return self._row_wise("filter", function, **options)

    def generate(
        self: Self,
        llm: Model | str,
        prompt: str,
        *,
        into: str = "answer",
        system: str | None = None,
        key: str = "",
        concurrency: int = CONCURRENCY_DEFAULT,
        retries: int = 1,
        name: str = "generate",
        version: str | None = None,
        timeout: float = 600,
        **fields: Any,
    ) -> Self:
        """Asks a language model about each row, and adds its answer as the column `into`.

        `llm` comes from `mobula.llm`, or is the base URL of any server with OpenAI's API and this `key`.
        `prompt` names columns in braces. `fields` go into each request, such as `model`, `max_tokens` or
        `response_format`. Three more columns begin with `into`, and end in `_finish_reason`,
        `_prompt_tokens` and `_completion_tokens`.

        Up to `concurrency` requests are open at a time, each for at most `timeout` seconds. While the model
        has no room, they wait. A row is bad if its request fails `retries` more times.

            reviews.generate(llm, "Summarise: {text}", into="summary", max_tokens=60)
        """
        from .generate import Endpoint, Generate

        if refused := {"messages", "n", "stream"} & fields.keys():
            raise TypeError(f"`generate` sets `{min(refused)}` itself")
        if isinstance(llm, str) and not llm.startswith(("http://", "https://")):
            raise ValueError(
                f"`llm` must be a URL such as http://localhost:8000/v1, or `mobula.llm.find({llm!r})`"
            )
        endpoint = Endpoint(llm, key) if isinstance(llm, str) else llm._endpoint()
        function = Generate(endpoint, prompt, system, into, fields, timeout)
        # A continued job may find the model at another port, with another key.
        asked = json.dumps([endpoint.service, prompt, system, into, fields], sort_keys=True)
        # Each call has a few rounds of requests, and each round may take the whole time.
        rounds = 4
        return self._row_wise(
            "map_rows",
            function,
            concurrency=concurrency,
            retries=retries,
            schema=function.schema(),
            rows=rounds * whole(concurrency, "concurrency"),
            name=name,
            version=version or asked,
            timeout=rounds * (whole(retries, "retries") + 1) * timeout,
        )

    def limit(self: Self, rows: int) -> Self:
        """Takes only the first rows.

        After a stage that can drop or add rows, it counts the output; the pipeline can then be read, but not
        be written or get further stages, unless `materialize` comes first. Otherwise it counts the input.
        """
        return self._then({"Limit": whole(rows, "rows")})

    def skip(self: Self, rows: int) -> Self:
        """Leaves out the first rows, which it counts as `limit` does."""
        return self._then({"Skip": whole(rows, "rows")})

    def shuffle(self: Self, seed: int) -> Self:
        """Reads the input in a random order, which is the same for the same seed and files.

        Whole files, and tables of up to 16 MiB, are shuffled completely. Of a larger table, runs of about
        512 KiB are drawn from everywhere, and their rows are mixed within 16 MiB.
        """
        return self._then({"Shuffle": whole(seed, "seed")})

    def shard(self: Self, index: int, count: int, *, equal: bool = False) -> Self:
        """Takes one of `count` consecutive parts of the input, counted from 0.

        Their lengths differ by at most one row. With `equal` they are the same, as ranks that wait for each
        other in every step need it, and fewer than `count` rows are in no part. After `filter` or
        `flat_map`, equal parts are taken of their output, which each rank computes whole unless it was
        materialized.
        """
        if not whole(index, "index") < whole(count, "count"):
            raise ValueError("the index of a shard must be less than their count")
        return self._then({"Shard": (int(index), int(count), equal)})

    def _then(self: Self, step: Step) -> Self:
        return replace(self, stages=(*self.stages, step))

    def _row_wise(
        self: Self,
        kind: str,
        function: RowFunction,
        *,
        concurrency: int | None = None,
        retries: int = 0,
        schema: Any = None,
        rows: int | None = None,
        name: str | None = None,
        version: str | None = None,
        timeout: float = 600,
    ) -> Self:
        if isinstance(function, type) or not callable(function):
            raise TypeError(f"`{kind}` takes a function of one row; use `ask` for a class")
        if concurrency is None and (is_async(function) or inspect.isasyncgenfunction(function)):
            concurrency = CONCURRENCY_DEFAULT
        if concurrency is not None and whole(concurrency, "concurrency") == 0:
            raise ValueError("`concurrency` must be at least 1")
        schema = _schema_of(schema)
        make = partial(_make_row_wise, kind, function, schema, concurrency or 1, whole(retries, "retries"))
        versions = (kind, function if version is None else version, str(schema))
        # One process keeps the limit for the whole stage, and needs several rows for each call to stay busy.
        replicas, rows_default = ((1, 1), 8 * concurrency) if concurrency else ((1, None), 256)
        stage = Stage(
            name or _name_of(function),
            (make,),
            replicas,
            rows_default if rows is None else rows,
            0,
            timeout,
            versions,
        )
        return self._then(replace(stage, is_row_wise=True, keeps_rows=kind == "map_rows"))


def _make_row_wise(*arguments: Any) -> Function:
    from .rows import RowWise

    return RowWise(*arguments)


def _make_typed(make: Callable[[], Function], schema: Any) -> Function:
    from .rows import Typed

    return Typed(make(), schema)


def _typed(
    make: Callable[[], Function], schema: Any, version: Any
) -> tuple[Callable[[], Function], tuple[Any, ...]]:
    if schema is None:
        return make, (version,)
    schema = _schema_of(schema)
    return partial(_make_typed, make, schema), (version, str(schema))


def _schema_of(types: Any) -> Any:
    if types is None:
        return None
    from .tables import as_schema

    return as_schema(types)


def listed(texts: str | Sequence[str]) -> list[str]:
    return [texts] if isinstance(texts, str) else list(texts)


def whole(value: Any, name: str) -> int:
    if not hasattr(value, "__index__") or not 0 <= value < 1 << 64:
        raise ValueError(f"`{name}` must be a whole number, and not negative")
    return int(value)


def _name_of(function: Any) -> str:
    return str(getattr(function, "__name__", type(function).__name__))
