"""Checks transactions and groups of the broker whose address is the first argument."""

from __future__ import annotations

import sys

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

TIMEOUT = 60
COMMON = {"bootstrap.servers": sys.argv[1], "enable.metrics.push": False}
READING = {
    **COMMON,
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
}


def take_over() -> Producer:
    producer = Producer({**COMMON, "transactional.id": "writer"})
    producer.init_transactions(TIMEOUT)
    return producer


def begin(producer: Producer, value: str, offset: int) -> None:
    producer.begin_transaction()
    producer.produce("made", value)
    offsets = [TopicPartition("given", 0, offset)]
    producer.send_offsets_to_transaction(offsets, progress.consumer_group_metadata(), TIMEOUT)
    assert producer.flush(TIMEOUT) == 0


def read(isolation: str) -> list[str]:
    consumer = Consumer({**READING, "group.id": "readers", "isolation.level": isolation})
    consumer.subscribe(["made"])
    values = []
    while not (message := consumer.poll(TIMEOUT)).error():
        values.append(message.value().decode())
    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
    consumer.close()
    return values


admin = AdminClient(COMMON)
admin.create_topics([NewTopic("made", 1)])["made"].result(TIMEOUT)
topics = admin.list_topics(timeout=TIMEOUT).topics
assert {name: len(topic.partitions) for name, topic in topics.items()} == {"given": 3, "made": 1}
[configs] = admin.describe_configs([ConfigResource("topic", "made")]).values()
assert configs.result(TIMEOUT)["retention.ms"].value == "-1"

progress = Consumer({**READING, "group.id": "progress"})
old = take_over()
begin(old, "committed", 1)
old.commit_transaction(TIMEOUT)
begin(old, "aborted", 2)
old.abort_transaction(TIMEOUT)
begin(old, "fenced", 3)
assert read("read_committed") == ["committed"]

new = take_over()
try:
    old.commit_transaction(TIMEOUT)
    sys.exit("the old producer has committed")
except KafkaException as error:
    assert error.args[0].code() == KafkaError._FENCED, error
assert progress.committed([TopicPartition("given", 0)], TIMEOUT)[0].offset == 1

begin(new, "last", 4)
new.commit_transaction(TIMEOUT)
assert read("read_committed") == ["committed", "last"]
assert read("read_uncommitted") == ["committed", "aborted", "fenced", "last"]
progress.close()
