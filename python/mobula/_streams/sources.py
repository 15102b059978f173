"""Records the definition of a source. `features/streams/src/python/sources.rs` is the other side."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any, Literal

from .._durable.steps import Duration, milliseconds
from .._runtime.env import Path
from . import running
from .define import Stream
from .events import encode_event
from .parts import Getter, function_part, getter_part
from .sinks import Sink, option_pair
from .typed import declaration

UNITS_NS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}


class Source(Stream):
    """The beginning of a stream. After `merge` or `then`, a setting goes to each source that lacks it."""

    def decode(self, function: Callable[[bytes], Any]) -> Source:
        """Decodes records in place of JSON, for example as Avro. An exception sets the record aside."""
        return self._set(decode=function_part(function, "decode"))

    def typed(self, cls: type) -> Source:
        """Declares the class of the events, which then have the same values from every kind of source.

        `cls` is a dataclass, a `TypedDict` or a model of pydantic. Functions and handlers get instances of
        it, up to the first step that replaces the events. A record that does not fit is set aside. Raises
        `TypeError` for a field whose type not every source can hold.
        """
        return self._set(typed=declaration(cls))

    def time(self, time: Getter, unit: Literal["s", "ms", "us", "ns"] = "ms") -> Source:
        """Takes the time of each event from it: a number of `unit` since 1970, a `datetime`, or ISO 8601.

        A time without a zone is in UTC. The default is the broker's timestamp, or the moment of reading.
        """
        if unit not in UNITS_NS:
            raise ValueError(f"`unit` is one of {', '.join(UNITS_NS)}, not {unit!r}")
        return self._set(time=(getter_part(time, "time"), UNITS_NS[unit]))

    def disorder(self, disorder: Duration) -> Source:
        """Makes events wait this long for earlier events (default 0.1 s)."""
        return self._set(disorder=milliseconds(disorder, "disorder"))

    def idle_after(self, wait: Duration) -> Source:
        """Lets event time advance without a partition that has been empty for this long.

        By default, that happens at once if the newest event is less than a minute old, and otherwise after
        10 s. With `math.inf`, only events move the time.
        """
        return self._set(idle_after=milliseconds(wait, "idle_after"))

    def option(self, name: str, value: str | float) -> Source:
        """Sets an option of the connector, such as `security.protocol` for Kafka."""
        return self._set(option=option_pair(name, value))

    def follow(self) -> Source:
        """Waits for further lines and files instead of ending."""
        return self._set(option=("follow", "true"))

    def sorted(self) -> Source:
        """Sorts JSON lines by their `time` first, so that none is late. The source must end."""
        return self._set(sorted=None)

    def merge(self, other: Source) -> Source:
        """Adds the events of another source. To pair them up instead, use `join`."""
        return self._set(merge=_source(other))

    def then(self, time: float | str | datetime, live: Source) -> Source:
        """Builds the state from the events of this source before `time`, without output, and continues with
        the events of `live` from then on. A number is in milliseconds since 1970. This source must end.
        """
        return self._set(then=(encode_event(time), _source(live)))

    def archive(self, folder: Path) -> Source:
        """Copies the records to a folder, with the order and the times in which they are handled."""
        return self._set(archive=running.Location(folder))

    def _set(self, **call: Any) -> Source:
        return Source({**self._source, "calls": (*self._source["calls"], call)})


class Place(Source):
    """Files or a topic, which can be the source or a sink of a stream."""

    def __init__(self, source: dict[str, Any], sink: Sink) -> None:
        super().__init__(source)
        self._sink = sink

    def option(self, name: str, value: str | float) -> Place:
        """Sets an option of the connector, such as `security.protocol` for Kafka."""
        return Place(super().option(name, value)._source, self._sink.option(name, value))

    def encode(self, function: Callable[[Any], bytes | str]) -> Sink:
        """See `Sink.encode`."""
        return self._sink.encode(function)

    def key(self, key: Getter) -> Sink:
        """See `Sink.key`."""
        return self._sink.key(key)


def _source(source: Source) -> dict[str, Any]:
    if not isinstance(source, Source):
        raise TypeError("only sources can be joined: do so before `by`, `map` and the other steps")
    return source._source
