"""Topics and presence from Python."""

import asyncio
import os
import threading
from signal import SIGKILL, SIGTERM

import mobula
from nodes import Nodes

from support import PATIENCE_S, WithNode, eventually, get


def reader_class():
    """Returns a class that is pickled by value, because the nodes cannot import this module."""

    @mobula.actor(restarts=10)
    class Reader:
        def __init__(self, topic):
            self.lines, self.missed = [], []
            self.seat = topic.presence().join("reader")
            topic.subscribe(self.hear, on_missed=self.miss)

        @mobula.stored
        def hear(self, line):
            if line == "crash":
                os._exit(1)
            self.lines.append(line)

        def miss(self, missed):
            self.missed.append(missed.messages)

        @mobula.stored
        def follow(self, topic):
            self.other = topic.subscribe(self.hear)

        def unfollow(self):
            self.other.cancel()

        def read(self):
            return self.lines, self.missed

        def node(self):
            return os.getppid()

    return Reader


def read_until(reader, last):
    eventually(lambda: get(reader.read.options(retries=9).remote())[0][-1:] == [last])
    return get(reader.read.remote())


class OneNode(WithNode):
    def test_a_stream_gets_plain_data_of_a_task_in_order(self):
        @mobula.task
        def write(topic):
            for number in range(1500):
                topic.publish({"number": number, "raw": b"\0"})

        topic = mobula.topic("plain")
        with topic.stream() as lines:
            written = write.remote(topic)
            got = [lines.get(PATIENCE_S) for _ in range(1500)]
            self.assertEqual(got, [{"number": number, "raw": b"\0"} for number in range(1500)])
            get(written)
            with self.assertRaises(mobula.GetTimeoutError):
                lines.get(0.01)
            topic.publish(None)
            self.assertIsNone(lines.get(PATIENCE_S))
        self.assertEqual(list(lines), [])

    def test_a_stream_works_with_asyncio_and_is_closed_from_another_thread(self):
        async def echo(topic, lines):
            await topic.publish_async("x" * 100_000)
            async for line in lines:
                threading.Thread(target=lines.close).start()
                self.assertEqual(line, "x" * 100_000)
            return "ended"

        topic = mobula.topic("async")
        self.assertEqual(asyncio.run(asyncio.wait_for(echo(topic, topic.stream()), PATIENCE_S)), "ended")

    def test_a_slow_stream_makes_publishers_wait_or_is_told_what_it_has_skipped(self):
        topic, missed, large = mobula.topic("slow"), [], bytes(400_000)
        with topic.stream(), self.assertRaisesRegex(mobula.TopicError, "too slow"):
            for _ in range(100):
                topic.publish(large, timeout=0.2)
        with topic.stream(slow="skip", on_missed=missed.append) as lines:
            for message in [*[large] * 25, "last"]:
                topic.publish(message, timeout=PATIENCE_S)
            got = len(list(iter(lambda: lines.get(PATIENCE_S), "last")))
        self.assertEqual((got + sum(it.messages for it in missed), len(missed)), (25, 1))

    def test_a_known_gap_raises_an_error_after_which_the_reader_goes_on(self):
        topic = mobula.topic("gap")
        with topic.stream(slow="skip") as lines:
            for message in [*[bytes(400_000)] * 25, "last"]:
                topic.publish(message, timeout=PATIENCE_S)
            rest = iter(lambda: lines.get(PATIENCE_S), "last")
            self.assertRaisesRegex(mobula.TopicError, "messages were skipped", list, rest)
            self.assertEqual(set(rest) - {bytes(400_000)}, set())

    def test_mistakes_are_explained(self):
        topic = mobula.topic("mistakes")
        for error, text, act in [
            (ValueError, "1 to 240 bytes", lambda: mobula.topic("")),
            (mobula.SerializationError, "plain data", lambda: topic.publish(threading.Lock())),
            (mobula.TopicError, "limit is 524288", lambda: topic.publish(bytes(1 << 20))),
            (ValueError, '"wait" or "skip"', lambda: topic.stream(slow="drop")),
            (RuntimeError, "only inside an actor", lambda: topic.subscribe(print)),
        ]:
            with self.assertRaisesRegex(error, text):
                act()

    def test_subscriptions_survive_the_process_of_their_actor(self):
        topic, other = mobula.topic("first"), mobula.topic("second")
        reader = reader_class().remote(topic)
        get(reader.follow.remote(other))
        for line in [1, "crash", 2, 3]:
            topic.publish(line)
        self.assertEqual(read_until(reader, 3), ([1, 2, 3], [None]))
        other.publish(4)
        read_until(reader, 4)
        get(reader.unfollow.remote())
        other.publish(5)
        topic.publish(6)
        self.assertEqual(read_until(reader, 6), ([1, 2, 3, 4, 6], [None]))

    def test_presence_reports_joins_values_and_leaves(self):
        presence = mobula.topic("lobby").presence()
        with presence.changes() as changes:

            def change():
                kind, who = changes.get(PATIENCE_S)
                return kind, who.key, who.value

            with presence.join("anna", {"typing": False}) as anna:
                self.assertEqual(change(), ("joined", "anna", {"typing": False}))
                anna.set({"typing": True})
                self.assertEqual(change(), ("updated", "anna", {"typing": True}))
                self.assertEqual([who.key for who in presence.list()], ["anna"])
            self.assertEqual(change(), ("left", "anna", {"typing": True}))


class Cluster(Nodes):
    def test_the_death_of_a_former_publisher_is_a_warning_unless_the_reader_asks_to_be_told(self):
        @mobula.task
        def announce(topic):
            topic.publish("first")
            topic.flush()

        for name in "ab":
            self.start(name)
        self.join()
        topic, missed = mobula.topic("alerts"), []
        with topic.stream() as lines, topic.stream(on_missed=missed.append) as told:
            get(announce.options(labels="b").remote(topic))
            self.assertEqual([lines.get(PATIENCE_S), told.get(PATIENCE_S)], ["first"] * 2)
            self.end(list(self.nodes)[1], SIGKILL)

            def is_told():
                self.assertRaises(mobula.GetTimeoutError, told.get, 0)
                return missed

            eventually(is_told)
            topic.publish("second")
            with self.assertLogs("mobula.actors", "WARNING") as logged:
                self.assertEqual([lines.get(PATIENCE_S), told.get(PATIENCE_S)], ["second"] * 2)
        self.assertEqual(([it.messages for it in missed], len(logged.output)), ([None], 1))
        self.assertIn("may have been lost", logged.output[0])

    def test_an_actor_misses_nothing_in_a_drain_and_is_told_after_the_death_of_its_node(self):
        for name in "abc":
            self.start(name)
        self.join()
        topic = mobula.topic("news")
        reader, presence = reader_class().remote(topic), topic.presence()
        node, count = get(reader.node.remote()), 0
        self.nodes[node].send_signal(SIGTERM)
        while self.nodes[node].poll() is None or count < 50:
            topic.publish(count, timeout=PATIENCE_S)
            count += 1
            if count % 25 == 0:
                read_until(reader, count - 1)
        self.assertEqual(read_until(reader, count - 1), (list(range(count)), []))

        self.end(get(reader.node.remote()), SIGKILL)
        eventually(lambda: get(reader.read.options(retries=9).remote())[1] == [None])
        topic.publish("again")
        read_until(reader, "again")
        eventually(lambda: [who.key for who in presence.list()] == ["reader"])
