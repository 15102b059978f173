"""Records the definition of a sink. `features/streams/src/python/connectors.rs` is the other side."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from .parts import Getter, Part, function_part, getter_part

if TYPE_CHECKING:
    from .sources import Source


@dataclass(frozen=True, repr=False)
class Sink:
    """The destination of events. Each method returns a new sink."""

    _output: dict[str, Any]
    _options: tuple[tuple[str, str], ...] = ()
    _encode: Part | None = None
    _key: Part | str | None = None

    def encode(self, function: Callable[[Any], bytes | str]) -> Sink:
        """Encodes the records for Kafka in place of JSON. An exception sets the event aside."""
        return replace(self, _encode=function_part(function, "encode"))

    def key(self, key: Getter) -> Sink:
        """Gives each record in Kafka a key, which also decides its partition."""
        return replace(self, _key=getter_part(key, "key"))

    def upsert(self, *columns: str) -> Sink:
        """Replaces the row in PostgreSQL that has the same values in these columns."""
        if not all(isinstance(column, str) for column in columns):
            raise TypeError('`upsert` takes the names of columns, as in `upsert("shop", "day")`')
        return self.option("upsert", ",".join(columns))

    def option(self, name: str, value: str | float) -> Sink:
        """Sets an option of the connector, such as `security.protocol` for Kafka."""
        return replace(self, _options=(*self._options, option_pair(name, value)))

    def _as_source(self) -> Source | None:
        """A table in PostgreSQL is also what a lookup can read."""
        from .sources import Source

        calls = tuple({"option": it} for it in self._options)
        return Source({"input": self._output, "calls": calls}) if "postgres" in self._output else None


def option_pair(name: str, value: str | float) -> tuple[str, str]:
    return name, str(value).lower() if isinstance(value, bool) else str(value)


def sink_spec(sink: object) -> dict[str, Any]:
    sink = getattr(sink, "_sink", sink)
    if not isinstance(sink, Sink):
        examples = "`json_lines`, `parquet`, `kafka`, `postgres` or `call`, without the settings of a source"
        raise TypeError(f"a {type(sink).__name__} is no sink: use {examples}")
    return {name[1:]: value for name, value in vars(sink).items()}
