"""Streams with whole records, tables, tokens and a Schema Registry, against the test broker."""

import json
import os
import threading
import time
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from uuid import uuid4

import skips
from mobula import streams
from streams_app import append, written

from support import PATIENCE_S, WithNode, eventually

PAYMENT = {"type": "record", "name": "Payment", "fields": [{"name": "cents", "type": "long"}]}


@dataclass
class User:
    tier: str = "none"

    def handle(self, event, ctx):
        if "tier" in event:
            self.tier = event["tier"] or "none"
        else:
            ctx.emit([ctx.key, self.tier])


class Registry(HTTPServer):
    """Answers the two requests that serializers and deserializers need. Until `listen`, it refuses them."""

    def __init__(self, add_cleanup):
        super().__init__(("127.0.0.1", 0), Answer, bind_and_activate=False)
        self.server_bind()
        self.url, self.status, self.add_cleanup = f"http://127.0.0.1:{self.server_port}", 503, add_cleanup
        add_cleanup(self.server_close)

    def listen(self):
        self.server_activate()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        self.add_cleanup(self.shutdown)


class Answer(BaseHTTPRequestHandler):
    def do_GET(self):
        status = 404 if "/ids/99" in self.path else self.server.status
        self.reply(status, {"schema": json.dumps(PAYMENT)})

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.reply(self.server.status, {"id": 7, "schema": json.dumps(PAYMENT)})

    def reply(self, status, answer):
        if "/associations" in self.path:
            status = 404
        self.send_response(status)
        self.end_headers()
        error = {"error_code": status, "message": "the registry says no"}
        self.wfile.write(json.dumps(answer if status == 200 else error).encode())

    def log_message(self, *_):
        pass


class KafkaCase(WithNode):
    def setUp(self):
        super().setUp()
        if not (broker := os.environ.get("MOBULA_TEST_BROKER")):
            self.skipTest(skips.BROKER)
        skips.require("confluent_kafka")
        self.broker, self.config = broker, {"bootstrap.servers": broker, "enable.metrics.push": False}

    def topic(self, *records):
        """Creates a topic with records, each of which is given by the arguments of `produce`."""
        from confluent_kafka.admin import AdminClient, NewTopic

        admin, name = AdminClient(self.config), uuid4().hex
        admin.create_topics([NewTopic(name, 1)])[name].result(PATIENCE_S)
        self.send(name, *records)
        return name

    def send(self, topic, *records):
        from confluent_kafka import Producer

        producer = Producer(self.config)
        for record in records:
            producer.produce(topic, partition=0, **record)
        self.assertEqual(producer.flush(PATIENCE_S), 0)

    def start(self, stream):
        stream = stream.workers(1).checkpoint_interval(0.05).write(streams.json_lines(self.folder / "out"))
        return stream.bad_rows_max(1).start("test", journal=self.folder / "journal.db")

    def results(self, count):
        eventually(lambda: len(written(self.folder / "out")) >= count)
        return written(self.folder / "out")


class Records(KafkaCase):
    def test_code_gets_keys_headers_times_and_tombstones(self):
        now = int(time.time() * 1000)
        headers = [("h", b"1"), ("none", None), ("h", b"\xff")]
        first = {"key": b"\x00\xfe", "value": "é", "headers": headers, "timestamp": now}
        topic = self.topic(first, {"key": "gone", "timestamp": now + 1})
        with self.start(streams.Kafka(self.broker).records(topic, lambda it: repr((it, it.header("h"))))):
            results = self.results(2)
        record = streams.KafkaRecord(b"\x00\xfe", "é".encode(), headers, now, 0, 0)
        tombstone = streams.KafkaRecord(b"gone", None, [], now + 1, 0, 1)
        self.assertEqual(results, [repr((record, b"\xff")), repr((tombstone, None))])
        self.assertRaisesRegex(ValueError, "whole record", streams.KafkaRecord.parse, b'{"key": "a"}')

    def test_a_table_has_its_rows_before_older_events_and_a_tombstone_deletes_one(self):
        def row(record):
            return {"user": record.key.decode(), "tier": record.value and record.value.decode()}

        kafka, payment = streams.Kafka(self.broker), {"value": '{"user": "ann"}'}
        payments = self.topic({**payment, "timestamp": int(time.time() - 5) * 1000})
        users = self.topic({"key": "ann", "value": "gold"})
        stream = kafka.topic(payments).merge(kafka.table(users, row)).by("user", User)
        with self.start(stream):
            self.assertEqual(self.results(1), [["ann", "gold"]])
        self.send(users, {"key": "ann"})
        self.send(payments, payment)
        with self.start(stream):
            self.assertEqual(self.results(2)[1:], [["ann", "none"]])

    def test_a_stream_that_has_begun_at_the_end_continues_where_it_was(self):
        topic = self.topic({"value": "1"})
        source = streams.kafka(self.broker, topic).option("start", "end")
        with self.start(source) as stream:
            eventually(lambda: stream.status().state == "running")
        self.send(topic, {"value": "2"})
        with self.start(source):
            self.assertEqual(self.results(1), [2])


class Tokens(KafkaCase):
    def test_a_source_and_a_sink_wait_for_their_tokens(self):
        def token(file):
            return file.read_text(), time.time() * 1000 + 3_600_000

        file = self.folder / "token"
        options = {"security.protocol": "sasl_plaintext"}
        kafka = streams.Kafka(self.broker, options, tokens=partial(token, file))
        with self.start(kafka.topic(self.topic({"value": "1"})).write(kafka.topic(self.topic()))) as stream:
            eventually(lambda: "FileNotFoundError" in (stream.status().reason or ""))
            file.write_text("valid")
            self.assertEqual(self.results(1), [1])


class Schemas(KafkaCase):
    def test_json_after_the_prefix_of_a_registry_is_read_and_avro_names_the_remedy(self):
        topic = self.topic({"value": b"\0\0\0\0\x07\x0a"}, {"value": b'\0\0\0\0\x07{"cents": 5}'})
        with self.start(streams.kafka(self.broker, topic)) as stream:
            self.assertEqual(self.results(1), [{"cents": 5}])
            eventually(lambda: stream.status().latest_bad)
            self.assertIn("`decode`", stream.status().latest_bad[0]["reason"])

    def test_avro_is_written_and_read_through_the_outages_of_its_registry(self):
        skips.require("authlib", "fastavro")
        registry, topic = Registry(self.addCleanup), self.topic({"value": b"\0\0\0\0\x63\x0a"})
        avro = Avro(registry.url, topic)
        payments = streams.json_lines(append(self.folder / "in.jsonl", [{"cents": 5}, {"cents": 6}]))
        writing = payments.write(streams.kafka(self.broker, topic).encode(avro.encode))
        with writing.workers(1).start("writer", journal=self.folder / "writer.db") as stream:
            eventually(lambda: "refused" in (stream.status().reason or ""))
            registry.status = 200
            registry.listen()
            self.assertEqual(stream.finished(PATIENCE_S).bad, 0)

        registry.status = 503
        with self.start(streams.kafka(self.broker, topic).decode(avro.decode)) as stream:
            eventually(lambda: "503" in (stream.status().reason or ""))
            registry.status = 200
            self.assertEqual(self.results(2), [{"cents": 5}, {"cents": 6}])
            # Only the record whose schema does not exist is bad.
            eventually(lambda: stream.status().bad)
            self.assertEqual(stream.status().bad, 1)


@dataclass
class Avro:
    """The functions of the manual, for any registry and topic."""

    url: str
    topic: str

    def decode(self, value):
        from confluent_kafka.schema_registry.avro import AvroDeserializer

        return self.convert(AvroDeserializer(self.client()), value)

    def encode(self, event):
        from confluent_kafka.schema_registry.avro import AvroSerializer

        return self.convert(AvroSerializer(self.client(), json.dumps(PAYMENT)), event)

    def client(self):
        from confluent_kafka.schema_registry import SchemaRegistryClient

        return SchemaRegistryClient({"url": self.url, "max.retries": 0})

    def convert(self, converter, value):
        from confluent_kafka.schema_registry.error import SchemaRegistryError
        from confluent_kafka.serialization import MessageField, SerializationContext

        try:
            return converter(value, SerializationContext(self.topic, MessageField.VALUE))
        except SchemaRegistryError as error:
            if error.http_status_code == 404:
                raise
            raise streams.TryAgain(str(error)) from error
