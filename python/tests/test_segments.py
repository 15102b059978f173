"""Payloads in shared memory, with numpy and without."""

import importlib.util
import mmap
import os
import unittest
from struct import pack, unpack

from fake import FakeNode, reply
from mobula._process.pack import Extension
from mobula._process.segments import INLINE_BYTES_MAX, SEGMENT_BYTES_MIN, memory
from mobula._process.wire import FREE, REPLY, SEGMENT

HAS_NUMPY = importlib.util.find_spec("numpy") is not None
LARGE = INLINE_BYTES_MAX + 1


class Payloads(unittest.TestCase):
    def setUp(self):
        self.node = FakeNode()
        self.addCleanup(self.node.__exit__)
        self.node.begin("Bytes")

    def lend(self, number, payload):
        """Puts a payload into a new segment of the node, and says where it is."""
        descriptor = memory()
        os.write(descriptor, payload)
        self.node.wire.send_descriptor(self.node.wire.frame(SEGMENT, number, len(payload)), descriptor)
        os.close(descriptor)
        return Extension(4, pack("<QQ", number, len(payload)))

    def answer(self):
        """The answer that comes in a segment of the process, new or known: its number, its bytes."""
        kind, number, size = self.node.next(SEGMENT, REPLY)
        if kind == SEGMENT:
            descriptor = self.node.wire.descriptors.popleft()
            self.segment = mmap.mmap(descriptor, size, access=mmap.ACCESS_READ)
            _, _, size = self.node.next(REPLY)
        number, size = unpack("<QQ", size.data)
        return number, self.segment[:size]

    def test_small_payloads_stay_in_their_messages(self):
        self.assertEqual(self.node.call("Echo", b"abc"), b"abc")
        self.assertEqual(self.node.call("Make", INLINE_BYTES_MAX), b"\7" * INLINE_BYTES_MAX)

    def test_a_payload_of_the_node_is_read_where_it_lies_and_given_back(self):
        payload = self.lend(5, b"x" * LARGE)
        self.node.cast({"Size": [payload, reply(7)]})
        frames = {self.node.next(REPLY, FREE) for _ in range(2)}
        self.assertEqual(frames, {(REPLY, 7, LARGE), (FREE, 5, None)})

    def test_a_payload_that_is_kept_is_not_given_back(self):
        self.node.cast({"Keep": self.lend(5, b"x" * LARGE)})
        # It would come before the answer.
        self.assertEqual(self.node.call("Size", b"abc"), 3)
        self.node.cast("Drop")
        self.assertEqual(self.node.next(FREE), (FREE, 5, None))

    def test_a_segment_is_used_again_when_it_came_back(self):
        for size in (LARGE, SEGMENT_BYTES_MIN, LARGE + 5):
            self.node.cast({"Make": [size, reply(7)]})
            self.assertEqual(self.answer(), (0, b"\7" * size))
            self.node.send(FREE, 0)
        self.node.cast({"Make": [SEGMENT_BYTES_MIN + 1, reply(7)]})
        self.assertEqual(self.answer()[0], 1)

    def test_without_the_feature_payloads_stay_in_their_messages(self):
        with FakeNode() as self.node:
            start = {"kind": "Bytes", "args": None, "state": None}
            self.node.send_hello(features=0)
            self.node.send(2, 0, start)
            self.node.next(3)
            self.assertEqual(len(self.node.call("Make", LARGE)), LARGE)
            self.assertIn("Undecodable", self.node.call("Make", 17 << 20)["Unknown"])

    def test_a_payload_that_is_not_there_ends_the_run(self):
        self.node.cast({"Size": Extension(4, pack("<QQ", 5, LARGE))})
        self.assertIn("cannot be read", self.node.next(19)[2]["Failed"])

    @unittest.skipUnless(HAS_NUMPY, "needs numpy (pip install numpy)")
    def test_arrays_go_both_ways(self):
        import numpy

        shapes = {"<f4": (300, 100), "|u1": (3,), "<i8": (0, 4), "|b1": (1, 1), ">c16": (2, 2, 2)}
        for dtype, shape in shapes.items():
            array = numpy.arange(numpy.prod(shape, dtype=int)).reshape(shape).astype(dtype)
            data = array.tobytes()
            place = self.lend(array.size, data) if len(data) > INLINE_BYTES_MAX else data
            with self.subTest(dtype):
                self.node.cast({"Echo": [{"dtype": dtype, "shape": shape, "data": place}, reply(7)]})
                kind, _, value = self.node.next(SEGMENT, REPLY)
                if len(data) > INLINE_BYTES_MAX:
                    self.assertEqual(kind, SEGMENT)
                    memory = mmap.mmap(self.node.wire.descriptors.popleft(), value)
                    _, _, value = self.node.next(REPLY)
                    value["data"] = memory[: len(data)]
                    self.node.next(FREE)
                self.assertEqual(value, {"dtype": dtype, "shape": list(shape), "data": data})


if __name__ == "__main__":
    unittest.main()
