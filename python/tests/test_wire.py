"""Every row of the page about the wire, seen from the node's end."""

import random
import socket
import subprocess
import sys
import unittest
from time import monotonic

from fake import FOLDER, PATIENCE_S, FakeNode, reply
from mobula._process.node import Node
from mobula._process.wire import (
    BODY_BYTES_MAX,
    DOWN,
    ENDED,
    FAILED,
    FORGET,
    FREE,
    HEADER,
    HELLO,
    KEPT,
    LOG,
    MESSAGE,
    PING,
    PONG,
    REPLY,
    SAVE,
    SEGMENT,
    START,
    STATE,
    STOP,
    Violation,
)

FUZZ_S = 0.5


class Start(unittest.TestCase):
    def test_the_example_of_the_page(self):
        with FakeNode() as node:
            node.send_hello()
            state = {"state": None, "actor": "a", "epoch": 1, "silence_ms": 10_000}
            node.send(START, 0, {"kind": "Counter", "protocol": "shop.counter/1", "args": 5, **state})
            wire = node.wire.socket
            self.assertEqual(wire.recv(13), bytes.fromhex("00000000 03 0000000000000000"))
            wire.sendall(bytes.fromhex("06000000 04 0000000000000000 81a341646402"))
            self.assertEqual(wire.recv(13), bytes.fromhex("00000000 08 0100000000000000"))
            wire.sendall(bytes.fromhex("0f000000 04 0000000088130000 81a3476574d7010700000000000000"))
            self.assertEqual(wire.recv(14), bytes.fromhex("01000000 05 0700000000000000 07"))
            self.assertEqual(wire.recv(13), bytes.fromhex("00000000 08 0100000000000000"))
            stop = bytes.fromhex("09000000 12 0000000000000000 a853687574646f776e")
            wire.sendall(stop)
            self.assertEqual(wire.recv(99), stop.replace(b"\x12", b"\x13", 1))
            self.assertEqual(node.process.wait(PATIENCE_S), 0)

    def test_hello_says_what_is_spoken_and_how_much_is_taken(self):
        with FakeNode(AT_ONCE="3") as node:
            self.assertEqual(node.send_hello(), {"first": 1, "last": 1, "features": 1, "credit": 3})

    def test_without_a_common_version_both_end(self):
        with FakeNode() as node:
            node.send_hello(first=2, last=3)
            self.assertIn("versions 2 to 3", node.next(ENDED)[2]["Failed"])
            self.assertEqual(node.process.wait(PATIENCE_S), 1)

    def test_a_start_that_fails_says_why(self):
        for start, why in (
            ({"kind": "Nobody"}, "this program has no actor 'Nobody', only Counter"),
            ({"kind": "Counter", "args": 1, "state": b"x"}, "invalid literal"),
        ):
            with self.subTest(start), FakeNode() as node:
                node.send_hello()
                node.send(START, 0, {"args": 0, "state": None, **start})
                self.assertIn(why, node.next(ENDED)[2]["Failed"])

    def test_a_program_that_does_not_get_as_far_as_serving_says_why(self):
        with FakeNode("broken.py") as node:
            node.send_hello()
            self.assertIn("No module named 'not_there'", node.next(ENDED)[2]["Failed"])

    def test_a_program_that_was_started_by_hand_says_so(self):
        command = [sys.executable, FOLDER / "workers.py"]
        environment = {"PYTHONPATH": str(FOLDER.parent)}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn("nodes of Mobula start it", done.stderr)

    def test_it_ends_with_its_node(self):
        with FakeNode() as node:
            node.begin("Busy")
            node.wire.socket.close()
            node.process.wait(PATIENCE_S)


class Life(unittest.TestCase):
    def test_a_state_goes_over_to_the_next_run(self):
        with FakeNode() as node:
            node.begin("Counter", 5, state=b"8")
            node.cast({"Add": 1})
            node.send(SAVE)
            self.assertEqual(node.next(STATE)[1:], (1, b"9"))
            node.send(KEPT, 1)
            self.assertEqual(node.call("Get"), 9)

    def test_a_ping_is_answered_at_once(self):
        with FakeNode() as node:
            node.begin("Counter", 5)
            node.send(PING, 77)
            self.assertEqual(node.wire.socket.recv(99), HEADER.pack(0, PONG, 77))

    def test_a_busy_process_says_that_it_lives(self):
        with FakeNode() as node:
            node.begin("Forms")
            node.cast({"Sleep": PATIENCE_S})
            kind, number, busy_ms = node.next(PONG)
            self.assertEqual((kind, number), (PONG, 0))
            self.assertGreater(busy_ms, 0)

    def test_an_answer_waits_for_no_message_that_takes_long(self):
        """PY-2."""
        with FakeNode() as node:
            node.begin("Forms")
            messages = ({"Add": [1, reply(1)]}, {"Sleep": 2 * PATIENCE_S})
            node.wire.socket.sendall(b"".join(node.wire.frame(MESSAGE, 0, message) for message in messages))
            self.assertEqual(node.answers(1), [(REPLY, 1, 1)])

    def test_a_stop_ends_in_order(self):
        with FakeNode() as node:
            node.begin("Forms")
            node.cast({"Hold": [0.1, reply(1)]})
            node.next(LOG)
            node.cast({"Add": [1, reply(2)]})
            node.send(STOP, 0, {"ShutdownWith": "x"})
            self.assertEqual(node.answers(2), [(REPLY, 1, None), (FAILED, 2, {"Rejected": "Stopped"})])
            self.assertEqual(node.next(ENDED), (ENDED, 0, {"ShutdownWith": "x"}))
            self.assertEqual(node.process.wait(PATIENCE_S), 0)

    def test_an_actor_can_end_itself(self):
        with FakeNode() as node:
            node.begin("Forms")
            node.cast("Finish")
            self.assertEqual(node.next(STOP), (STOP, 0, "Normal"))

    def test_an_exception_ends_the_run_with_its_traceback(self):
        """PY-3."""
        for actor in ("Forms", "Busy"):
            with self.subTest(actor), FakeNode() as node:
                node.begin(actor)
                node.cast("Fail")
                _, _, exit = node.next(ENDED)
                self.assertTrue(exit["Failed"].startswith("Traceback (most recent call last):\n  File "))
                self.assertIn("workers.py", exit["Failed"].splitlines()[1])
                self.assertEqual(node.process.wait(PATIENCE_S), 1)

    def test_logs_go_to_the_node(self):
        with FakeNode() as node:
            node.begin("Forms")
            node.cast({"Shout": "hello"})
            self.assertEqual(node.next(LOG), (LOG, 2, {"target": "forms", "message": "hello"}))


class Garbage(unittest.TestCase):
    def test_what_is_not_as_said_is_a_violation(self):
        for frame, why in (
            (b"\xff" * 13, "more than allowed"),
            (HEADER.pack(BODY_BYTES_MAX + 1, MESSAGE, 0), "more than allowed"),
            (HEADER.pack(0, 99, 0), "a frame of kind 99, which has no place here"),
            (HEADER.pack(1, MESSAGE, 0) + b"\xc1", "a frame of kind 4 that cannot be read"),
            (HEADER.pack(1, MESSAGE, 0) + b"\x07", "a frame of kind 4 that cannot be read"),
            (HEADER.pack(3, MESSAGE, 0) + b"\xa1aa", "a value of another length"),
            (HEADER.pack(1, MESSAGE, 0) + b"\xa1a", "a value of another length"),
            (HEADER.pack(0, HELLO, 0), "a frame of kind 1 that cannot be read"),
            (HEADER.pack(1, SEGMENT, 0) + b"\x07", "a segment without its descriptor"),
            (HEADER.pack(0, FREE, 5), "a segment that was never made"),
        ):
            with self.subTest(why):
                near, far = socket.socketpair()
                node = Node(far.detach())
                near.sendall(frame)
                self.assertRaisesRegex(Violation, why, node.listen)
                near.close()
                node.wire.socket.close()

    def test_a_violation_ends_the_run_with_its_text(self):
        with FakeNode() as node:
            node.begin("Forms")
            node.send(99)
            self.assertIn("Violation: a frame of kind 99", node.next(ENDED)[2]["Failed"])

    def test_whatever_comes_is_heard_or_a_violation(self):
        near, far = socket.socketpair()
        self.addCleanup(near.close)
        node = Node(far.detach())
        self.addCleanup(node.wire.socket.close)
        chance = random.Random(6)
        hello = {"first": 1, "last": 1, "features": 1, "credit": 2}
        values = [None, 7, "Reset", {"Add": [2, reply(7)]}, hello]
        until, accepted = monotonic() + FUZZ_S, 0
        while monotonic() < until:
            value = chance.choice(values)
            frame = bytearray(node.wire.frame(chance.randrange(20), chance.choice((0, 7)), value))
            for _ in range(chance.randrange(4)):
                frame[chance.randrange(len(frame))] = chance.randrange(256)
            try:
                accepted += node.wire.split(bytes(frame), node.handle) > 0
            except Violation:
                pass
            node.wire.unsent.clear()
            node.inbox.clear()
        self.assertGreater(accepted, 0)

    def test_what_may_be_unknown_is_passed_over(self):
        with FakeNode() as node:
            node.begin("Forms")
            node.send(200, 5, {"new": 1})
            node.wire.socket.sendall(HEADER.pack(1, 128, 0) + b"\xc1")
            node.send(REPLY, 12345, "nobody asked")
            node.send(FAILED, 12345, {"Rejected": "Full"})
            node.send(FORGET, 12345)
            node.send(DOWN, 12345, {"exit": "Normal", "restarting": False})
            self.assertEqual(node.call("Add", 1), 1)

    def test_frames_may_come_in_any_pieces(self):
        with FakeNode() as node:
            node.begin("Forms")
            frames = [node.wire.frame(MESSAGE, 0, {"Add": [text, reply(7)]}) for text in ("a", "b" * 500)]
            for i in range(0, len(data := b"".join(frames)), 7):
                node.wire.socket.sendall(data[i : i + 7])
            self.assertEqual([answer[2] for answer in node.answers(2)], ["a", "b" * 500])


if __name__ == "__main__":
    unittest.main()
