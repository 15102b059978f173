"""A cluster of Kafka, and its whole records. `features/streams/src/python/kafka.rs` is the other side."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from msgspec import Struct

from .actors import check_function
from .cursor import Cursor
from .errors import explained
from .events import decode, encode_event
from .parts import Part, failure
from .sinks import Sink
from .sources import Place, Source


class KafkaRecord(Struct, frozen=True):
    """A record of Kafka with all its parts."""

    #: Its key, if it has one.
    key: bytes | None
    #: Its value, or `None` for a tombstone.
    value: bytes | None
    #: The names and the values of its headers in their order. A name may occur more than once.
    headers: list[tuple[str, bytes | None]]
    #: The broker's timestamp in milliseconds since 1970, if it has one.
    time: int | None
    #: The number of its partition.
    partition: int
    #: Its offset in that partition.
    offset: int

    @classmethod
    def parse(cls, stored: bytes) -> KafkaRecord:
        """Reads a record as an archive or a dead letter has it. Raises `ValueError` for any other bytes."""
        try:
            parts = decode(stored)
            headers = [(name, _bytes(value)) for name, value in parts["headers"]]
            key, value = _bytes(parts["key"]), _bytes(parts["value"])
            return cls(key, value, headers, parts["time"], parts["partition"], parts["offset"])
        except (KeyError, TypeError, ValueError):
            raise ValueError("it was not stored as a whole record of Kafka") from None

    def header(self, name: str) -> bytes | None:
        """Returns the value of the last header with this name."""
        return dict(self.headers).get(name)


class Kafka:
    """A cluster of Kafka, whose topics share its options and tokens.

    `servers` has the form `host:port,host:port`, and `options` are such as `security.protocol`. With
    `tokens`, it authenticates with OAUTHBEARER. That function returns a token and its expiry in milliseconds
    since 1970. It runs in a process of its own, and the stream waits while it raises.
    """

    def __init__(
        self,
        servers: str,
        options: Mapping[str, str | float] | None = None,
        *,
        tokens: Callable[[], tuple[str, float]] | None = None,
    ) -> None:
        if tokens is not None:
            check_function(tokens, "`tokens`")
        self._servers, self._options = checked_text("servers", servers), dict(options or {})
        self._tokens = None if tokens is None else Part(Tokens, tokens)

    def topic(self, topic: str) -> Place:
        """Reads the values of a topic, or writes each result to it once, like `kafka`."""
        return self._place(topic, "values")

    def records(self, topic: str, decode: Callable[[KafkaRecord], Any]) -> Source:
        """Reads the whole records of a topic, including tombstones, and makes events of them with `decode`.

        An exception sets the record aside.
        """
        return self._place(topic, "records").decode(_of_records(decode))

    def table(self, topic: str, decode: Callable[[KafkaRecord], Any]) -> Source:
        """Reads a compacted topic like `records`, to be merged with the events that are looked up in it.

        The records that the topic has when the stream begins get the time 0, so that they are handled before
        any event. Later records have the broker's timestamp.
        """
        return self._place(topic, "table").decode(_of_records(decode))

    def _place(self, topic: str, content: str) -> Place:
        address = {"servers": self._servers, "topic": checked_text("topic", topic)}
        connector = {"kafka": {**address, "content": content, "tokens": self._tokens}}
        place = Place({"input": connector, "calls": ()}, Sink(connector))
        for name, value in self._options.items():
            place = place.option(name, value)
        return place


class Tokens:
    def __init__(self, function: Callable[[], tuple[str, float]], _: Cursor) -> None:
        self.function = function

    def token(self, _: object) -> list[str]:
        try:
            result: Any = self.function()
        except Exception as error:
            return [failure(explained(error))]
        is_pair = isinstance(result, (tuple, list)) and len(result) == 2
        if not (is_pair and isinstance(result[0], str) and isinstance(result[1], (int, float))):
            # The result may be a secret, so the reason does not show it.
            return [failure("it must return the token as a string, and its expiry as a number")]
        return [encode_event([result[0], int(min(2**62, result[1]))])]


def _of_records(function: Callable[[KafkaRecord], Any]) -> Callable[[bytes], Any]:
    check_function(function, "`decode`", "record")
    return partial(_decode_record, function)


def _decode_record(function: Callable[[KafkaRecord], Any], stored: bytes) -> Any:
    return function(KafkaRecord.parse(stored))


def _bytes(part: str | dict[str, str] | None) -> bytes | None:
    if isinstance(part, str):
        return part.encode()
    return None if part is None else b64decode(part["base64"])


def checked_text(name: str, value: str) -> str:
    if not isinstance(value, str):
        raise TypeError(f"`{name}` must be a string, not a {type(value).__name__}")
    return value
