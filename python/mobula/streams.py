"""Streams compute windows, joins and features from events in the order of their time, and deliver each once.

`docs/guides/streams/python.md` of Mobula is the manual.

    payments = streams.kafka("kafka:9092", "payments").time("time")
    hours = payments.group_by("card").tumbling(timedelta(hours=1)).aggregate(spent=streams.sum_of("amount"))
    hours.write(streams.postgres(url, "spending", upsert=True)).run("cards", journal="cards.db")
"""

from ._streams.actors import Context
from ._streams.aggregates import (
    Aggregate,
    count,
    count_distinct,
    first_of,
    last_of,
    list_of,
    max_of,
    mean_of,
    min_of,
    sum_of,
)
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
from ._streams.declared import Grouped, Windowed
from ._streams.define import Stream
from ._streams.errors import StreamError, StreamStuck, TryAgain
from ._streams.handles import Reading, StreamHandle, StreamStatus, find
from ._streams.kafka import Kafka, KafkaRecord
from ._streams.parts import Effect
from ._streams.sinks import Sink
from ._streams.sources import Place, Source
from ._streams.windows import Decayed, Sliding, Stats, Window, decayed, sliding

__all__ = [
    "Aggregate",
    "Context",
    "Decayed",
    "Effect",
    "Grouped",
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
    "Windowed",
    "archived",
    "call",
    "count",
    "count_distinct",
    "csv",
    "dead_letters",
    "decayed",
    "find",
    "first_of",
    "jetstream",
    "json_lines",
    "kafka",
    "last_of",
    "list_of",
    "max_of",
    "mean_of",
    "min_of",
    "parquet",
    "postgres",
    "session",
    "sliding",
    "sum_of",
    "tumbling",
]
