"""Sources and sinks. `features/streams/src/python/connectors.rs` is the other side."""

from __future__ import annotations

from collections.abc import Callable, MutableSequence
from typing import Any

from .._runtime.env import Path
from .actors import check_function
from .kafka import Kafka, checked_text
from .parts import Effect, Part, Receiver
from .running import Location
from .sinks import Sink
from .sources import Place, Source


def json_lines(path: Path) -> Place:
    """Reads the lines of a file or a folder, or publishes a file in a folder at each checkpoint."""
    return _place(json_lines=Location(path))


def parquet(path: Path) -> Place:
    """Reads Parquet files sorted by `time`, or publishes one in a folder at each checkpoint."""
    return _place(parquet=Location(path))


def csv(path: Path) -> Source:
    """Reads tables of text sorted by `time`. What no `option` states, such as `names`, is detected."""
    return _source(csv=Location(path))


def archived(folder: Path) -> Source:
    """Reads what `Source.archive` has written, with the archived times."""
    return _source(archived=Location(folder))


def dead_letters(folder: Path) -> Source:
    """Reads the records that `bad` or `late` has written to a folder of JSON lines, to send them again."""
    return _source(dead_letters=Location(folder))


def kafka(servers: str, topic: str) -> Place:
    """Reads the values in all partitions of a topic, or writes each result to it once.

    A new stream begins with the oldest record, unless the option `start` says otherwise.
    """
    return Kafka(servers).topic(topic)


def jetstream(url: str, stream: str) -> Source:
    """Reads a stream of NATS JetStream, from its beginning unless the option `start` says otherwise."""
    return _source(jetstream=_texts(url=url, stream=stream))


def postgres(url: str, table: str, *, upsert: bool = False) -> Sink:
    """Inserts each result into a table once, with a column for each field. It is also a table for `lookup`.

    With `upsert`, a result replaces the row that has its primary key, and a retraction deletes that.
    """
    if not isinstance(upsert, bool):
        raise TypeError(
            '`upsert` is true or false: name other columns than the primary key with `.upsert("id")`'
        )
    sink = Sink({"postgres": _texts(url=url, table=table)})
    return sink.option("primary_key", True) if upsert else sink


def call(function: Callable[[list[Effect]], object]) -> Sink:
    """Passes lists of results to a function at least once and in order, in a process of its own.

    A list is retried until the function returns within 60 s. `mobula.Fatal` makes the stream stuck.
    """
    check_function(function, "the argument of `call`", "effects")
    if isinstance(getattr(function, "__self__", None), MutableSequence):
        raise TypeError("a sink runs in another process, so it would fill a copy of this list: use a file")
    return Sink({"call": Part(Receiver, function)})


def _source(**connector: Any) -> Source:
    return Source({"input": connector, "calls": ()})


def _place(**connector: Any) -> Place:
    return Place({"input": connector, "calls": ()}, Sink(connector))


def _texts(**arguments: str) -> list[str]:
    return [checked_text(name, value) for name, value in arguments.items()]
