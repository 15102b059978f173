"""Streams pass events in the order of their time through an actor for each key, and deliver each result once.

`docs/guides/streams/python.md` of Mobula is the manual.

    @dataclass
    class Card:
        spent: streams.Sliding = streams.sliding(hours=1)

        def handle(self, payment: dict, ctx: streams.Context) -> None:
            self.spent.add(ctx.time, payment["amount"])
            ctx.emit({**payment, "hour": self.spent.at(ctx.time).sum})

    payments = streams.kafka("kafka:9092", "payments").time("time")
    payments.by("card", Card).write(streams.json_lines("features")).run("cards", journal="cards.db")
"""

from ._streams.actors import Context
from ._streams.closing import Session, Tumbling, session, tumbling
from ._streams.connectors import (
    archived,
    call,
    csv,
    dead_letters,
    jetstream,
    json_lines,
    kafka,
    parquet,
    postgres,
)
from ._streams.define import Stream
from ._streams.errors import StreamError, StreamStuck, TryAgain
from ._streams.handles import Reading, StreamHandle, StreamStatus, find
from ._streams.kafka import Kafka, KafkaRecord
from ._streams.parts import Effect
from ._streams.sinks import Sink
from ._streams.sources import Place, Source
from ._streams.windows import Decayed, Sliding, Stats, Window, decayed, sliding

__all__ = [
    "Context",
    "Decayed",
    "Effect",
    "Kafka",
    "KafkaRecord",
    "Place",
    "Reading",
    "Session",
    "Sink",
    "Sliding",
    "Source",
    "Stats",
    "Stream",
    "StreamError",
    "StreamHandle",
    "StreamStatus",
    "StreamStuck",
    "TryAgain",
    "Tumbling",
    "Window",
    "archived",
    "call",
    "csv",
    "dead_letters",
    "decayed",
    "find",
    "jetstream",
    "json_lines",
    "kafka",
    "parquet",
    "postgres",
    "session",
    "sliding",
    "tumbling",
]
