"""Records the definition of a stream. `features/streams/src/python/definition.rs` is the other side."""

from __future__ import annotations

import inspect
import operator
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, cast

from .._durable.steps import Duration, milliseconds
from .._runtime.env import Path
from .._runtime.options import parse_bytes
from .._serving.replica import public_methods
from . import running
from .actors import check_class, declared_fields, keep_of, kind_of
from .declared import Grouped, default_kind, field_names, matching
from .handles import StreamHandle, StreamStatus
from .parts import Function, Getter, Part, function_part, getter_part
from .sinks import Sink, sink_spec
from .stage import Stage

if TYPE_CHECKING:
    from .sources import Place, Source


class Stream:
    """The definition of a stream. Each method returns a new definition, and nothing is read before it is run.

    Its functions run again after a crash and for a retraction, so they must depend only on their event. An
    exception sets that event aside as bad.
    """

    def __init__(self, source: dict[str, Any], calls: tuple[dict[str, Any], ...] = ()) -> None:
        self._source, self._calls = source, calls

    def group_by(self, *fields: str, kind: str | None = None) -> Grouped:
        """Gives each event the key that is in these fields, for windows or a top list.

        Each is text or a whole number, and without any, all events are one group. The state is stored and
        read under `kind`, which by default is made of the fields, as in `by-category-item` or `top-category`.

            sales.group_by("shop").tumbling(timedelta(minutes=5)).aggregate(revenue=sum_of("amount"))
        """
        return Grouped(self, field_names("group_by", fields), kind)

    def join(
        self,
        other: Stream,
        *,
        on: str | tuple[str, ...],
        within: Duration,
        kind: str | None = None,
        prefix: str | None = None,
    ) -> Stream:
        """Pairs each event with each of another stream that has the same key and is at most `within` away.

        A pair has the fields of both and the later of their times. `prefix` goes before the name of each
        field of the other stream but the key. Without it, only a field that both have is renamed, and gets
        the ending `_right`. An event without a partner has no result. The other stream may have `map`,
        `filter` and the like, but no stage, sink or setting.

            impressions.join(clicks, on="impression_id", within=timedelta(minutes=10), prefix="click_")
        """
        if not isinstance(other, Stream):
            raise TypeError(f"`join` takes a source or a stream, not a {type(other).__name__}")
        join = {"other": other, **matching(on, prefix), "within": milliseconds(within, "within")}
        return self._add(declared={"join": {"kind": kind or default_kind(self, "join", join["on"]), **join}})

    def lookup(self, table: Source | Sink, *, on: str | tuple[str, ...], prefix: str | None = None) -> Stream:
        """Adds the columns of the row of a table that has the same key, or `None` in each if there is none.

        The table is a file or `postgres(url, table)`. Each node holds it in memory, and reloads it when it
        changes. An event gets the row that is current when it is handled, whatever its own time is.
        A warning counts the events that find no row. `prefix` names the columns as it does for `join`.

            clicks.lookup(streams.csv("items.csv"), on="item", prefix="item_")
        """
        source = table._as_source() if isinstance(table, Sink) else table
        if not isinstance(source, Stream) or source._calls:
            raise TypeError("the table of `lookup` is a source without steps, such as `csv(path)`")
        return self._add(declared={"lookup": {"table": source, **matching(on, prefix)}})

    def changes(self) -> Stream:
        """Makes ordinary events of the results of declared stages and of their retractions.

        Each gets the field `retracted`. Any sink or actor can take such events, so the stages before this
        revise their results for late events.
        """
        return self._add(declared={"changes": None})

    def by(self, key: Getter | tuple[str, ...], cls: type) -> Stream:
        """Passes each event to the actor of its key, and continues with what the actors emit.

        A key is text or a whole number, or a tuple of those, whose parts are joined with `/`. `key` is a
        function, a field such as `"card"` or `"card.number"`, or a tuple of fields.

        `cls` is a dataclass with defaults and `handle(event, ctx)`.
        It may have `wake(ctx)`, `view(now)`, and the attributes `kind` and `keep`.
        """
        check_class(cls)
        stage = {"class": Part(Stage, cls), "kind": kind_of(cls), "keep": keep_of(cls)}
        is_fields = isinstance(key, tuple) and key and all(isinstance(it, str) for it in key)
        getter = key if is_fields else getter_part(cast(Getter, key), "by")
        return self._add(by={"key": getter, "fields": declared_fields(cls, key), **stage})

    def map(self, function: Callable[[Any], Any]) -> Stream:
        """Replaces each event, and keeps its time."""
        return self._add(map=function_part(function, "map"))

    def flat_map(self, function: Callable[[Any], Iterable[Any]]) -> Stream:
        """Replaces each event by the events that the function returns or yields, which have its time."""
        is_generator = inspect.isgeneratorfunction(function)
        part = Part(Function, function, "flat_map") if is_generator else function_part(function, "flat_map")
        return self._add(flat_map=part)

    def branch(self, build: Callable[[Stream], Stream]) -> Stream:
        """Takes copies of the events through further steps and sinks, and continues with them as they are.

        A keyed stage in a branch is a mistake.

            payments.branch(lambda it: it.filter(is_large).write(alerts)).write(everything)
        """
        begun = self._add(begin_branch=None)
        built = build(begun)
        if not isinstance(built, Stream) or built._calls[: len(begun._calls)] != begun._calls:
            raise TypeError("the function of `branch` must return the stream that it gets, with its steps")
        return built._add(end_branch=None)

    def filter(self, function: Callable[[Any], object]) -> Stream:
        """Drops the events for which the function returns something false."""
        return self._add(filter=function_part(function, "filter"))

    def ask(self, service: type | str, method: str | None = None, **options: Any) -> Stream:
        """Replaces the events by the answers of a method, which gets a list of up to 256 and returns as many.

        `service` is the name of a served class, or a class that is served with `options` of `serving.start`
        for as long as the stream runs. The default method is the only one of such a class, or else
        `__call__`. The stream waits while the service is missing or failing, and may ask more than once.
        """
        if not isinstance(service, str):
            return self._add(ask={"method": _method_of(service, method), "model": (service, options)})
        if options:
            raise TypeError(f"`{min(options)}` is for a class: the service {service} has its own settings")
        return self._add(ask={"method": method or "__call__", "service": service})

    def write(self, sink: Sink | Place) -> Stream:
        """Writes the events to a sink in the order of their time, and passes them on."""
        return self._add(write=sink_spec(sink))

    def bad(self, sink: Sink | Place) -> Stream:
        """Writes the bad records of the whole stream, with `source`, `position`, `reason` and `record`."""
        return self._divert("bad", sink)

    def late(self, sink: Sink | Place) -> Stream:
        """Diverts late events, in the same form. By default, handlers get them, and may revise windows."""
        return self._divert("late", sink)

    def lateness(self, lateness: Duration) -> Stream:
        """Sets for how long after its end a late event revises a window.

        Later events are left out and counted.

        By default that is an hour, but only for the latest 60 windows of a field of a key. Unless this is
        stated, a sink that only appends gets revisions only if the handler that closes the window looks at
        `ctx.revision`. For declared windows it is an hour, and they are revised only if their results can be
        retracted.
        """
        return self._add(lateness=milliseconds(lateness, "lateness"))

    def deadline(self, deadline: Duration) -> Stream:
        """Sets how long a handler or a function may take for one event before the stream is stuck.

        By default there is no limit: after 10 s, the status names the event, and the stream goes on waiting.
        """
        return self._add(deadline=milliseconds(deadline, "deadline"))

    def bad_rows_max(self, share: float) -> Stream:
        """Sets the share of the last 10,000 records that may be bad before it is stuck (default 0.01)."""
        if not 0 <= share <= 1:
            raise ValueError(f"`bad_rows_max` is a share from 0 to 1, not {share}")
        return self._add(bad_rows_max=float(share))

    def memory(self, size: int | str) -> Stream:
        """Sets the size of the encoded state on one node above which it is stuck (default "2GiB")."""
        return self._add(memory=parse_bytes(size))

    def workers(self, count: int) -> Stream:
        """Sets the number of workers on each node, from 1 to 64. The default is one for each core."""
        return self._add(workers=max(operator.index(count), 0))

    def checkpoint_interval(self, interval: Duration) -> Stream:
        """Sets the least time between checkpoints: by default 1 s, or 10 s for a stream that writes files."""
        return self._add(checkpoint_interval=milliseconds(interval, "checkpoint_interval"))

    def run(self, name: str | None = None, *, journal: Path | None = None, **options: Any) -> StreamStatus:
        """Runs the stream on this machine until its input ends, and returns its final status.

        Without arguments, each run begins afresh. With the arguments of `start`, it continues where the last
        run ended. Raises `StreamError` for a mistake in the definition, and `StreamStuck` if it cannot
        continue.
        """
        if name is None and journal is None and not options:
            return running.run_once(self._source, self._calls)
        if name is None or journal is None:
            raise TypeError('pass a name and a journal, as in `run("fraud", journal="fraud.db")`, or nothing')
        with self.start(name, journal=journal, **options) as stream:
            return stream.finished()

    def start(
        self, name: str, *, journal: Path, journal_key: Path | None = None, **http: Any
    ) -> StreamHandle:
        """Runs the stream in the background, until it is stopped or this program ends.

        `journal` is an SQLite file or a PostgreSQL URL, which has its progress and state under `name`.
        `journal_key` is the file with the key that encrypts it. With `listen`, and optionally `tokens`,
        `tls_cert` and `tls_key`, it answers `GET /NAME/KIND/KEY`. Raises `StreamError` if it cannot start.
        """
        return running.start(name, self._source, self._calls, journal, journal_key, http)

    def declare(self, name: str, **http: Any) -> StreamHandle:
        """Makes the nodes that import this file run the stream, as with `mobula node --app FILE`.

        Call it at the top level of the file. `http` is as for `start`, and applies to each node.
        """
        running.declare(name, self._source, self._calls, http)
        return StreamHandle(name)

    def _add(self, **call: Any) -> Stream:
        return Stream(self._source, (*self._calls, call))

    def _divert(self, what: str, sink: Sink | Place) -> Stream:
        if any(what in call for call in self._calls):
            raise ValueError(f"a stream has only one sink for {what} records")
        return self._add(**{what: sink_spec(sink)})


def _method_of(cls: type, method: str | None) -> str:
    if not isinstance(cls, type):
        raise TypeError(f"`ask` takes a class or the name of a service, not {cls!r}")
    methods = list(public_methods(cls))
    method = method or (methods[0] if len(methods) == 1 else "__call__")
    if method not in methods:
        raise TypeError(f"pass `ask` one of the methods of {cls.__name__}: {', '.join(methods)}")
    if hasattr(getattr(cls, method), "batch_max"):
        raise TypeError(f"`ask` passes lists to `{cls.__name__}.{method}` anyway: leave out `@batched`")
    return method
