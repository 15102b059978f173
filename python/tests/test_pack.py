"""MessagePack as others write it, and whatever else may come."""

import random
import unittest
from time import monotonic

from mobula._process.pack import MALFORMED, Extension, reader, writer

FUZZ_S = 0.5

read = reader(lambda type, data: (type, data), lambda value: ("array", value))
write = writer(str)


def written(value):
    out = bytearray()
    write(value, out)
    return bytes(out)


class Pack(unittest.TestCase):
    def test_values_are_read_as_the_specification_says(self):
        for bytes_, value in (
            ("7f", 127),
            ("e0", -32),
            ("c0", None),
            ("c2", False),
            ("c3", True),
            ("cc80", 128),
            ("cd0100", 256),
            ("ce00010000", 65_536),
            ("cf8000000000000000", 1 << 63),
            ("d080", -128),
            ("d18000", -32_768),
            ("d280000000", -(1 << 31)),
            ("d3" + "80" + 7 * "00", -(1 << 63)),
            ("ca3fc00000", 1.5),
            ("cb3ff8000000000000", 1.5),
            ("a26162", "ab"),
            ("d9026162", "ab"),
            ("da00026162", "ab"),
            ("db000000026162", "ab"),
            ("c4026162", b"ab"),
            ("c500026162", b"ab"),
            ("c6000000026162", b"ab"),
            ("92c0c3", [None, True]),
            ("dc0002c0c3", [None, True]),
            ("dd00000002c0c3", [None, True]),
            ("81a16101", {"a": 1}),
            ("de0001a16101", {"a": 1}),
            ("df00000001a16101", {"a": 1}),
            ("d4057f", (5, b"\x7f")),
            ("d5056162", (5, b"ab")),
            ("d60561626364", (5, b"abcd")),
            ("d705" + 8 * "61", (5, 8 * b"a")),
            ("d805" + 16 * "61", (5, 16 * b"a")),
            ("c703056162" + "63", (5, b"abc")),
            ("c80002056162", (5, b"ab")),
            ("c900000002056162", (5, b"ab")),
            ("81a5647479706501", ("array", {"dtype": 1})),
        ):
            with self.subTest(bytes_):
                data = bytes.fromhex(bytes_)
                self.assertEqual(read(data, 0), (value, len(data)))

    def test_what_is_written_is_read_again(self):
        sizes = (0, 1, 15, 16, 31, 32, 255, 256, 65_535, 65_536)
        numbers = [sign * ((1 << bits) + more) for bits in range(63) for more in (-1, 0) for sign in (1, -1)]
        for value in (
            *numbers,
            (1 << 64) - 1,
            -(1 << 63),
            0.1,
            float("inf"),
            None,
            True,
            False,
            *("ä" * size for size in sizes),
            *(b"b" * size for size in sizes),
            *([0] * size for size in sizes),
            *({str(i): i for i in range(size)} for size in sizes),
        ):
            data = written(value)
            self.assertEqual(read(data, 0), (value, len(data)))
        self.assertEqual(read(written((1, 2)), 0)[0], [1, 2])
        self.assertEqual(read(written(Extension(3, b"abc")), 0)[0], (3, b"abc"))
        self.assertEqual(read(written(1 << 64), 0)[0], (1 << 64).to_bytes(16, "big"))

    def test_a_value_that_is_cut_short_does_not_pass(self):
        data = written({"a": ["text", b"bytes", 1.5, 1 << 40, Extension(1, bytes(8)), {"b": None}]})
        for size in range(len(data)):
            with self.subTest(size):
                self.assertFalse(is_whole(data[:size]))
        self.assertTrue(is_whole(data))

    def test_whatever_comes_is_a_value_or_malformed(self):
        chance = random.Random(6)
        value = written({"a": [1, "text", b"bytes", Extension(1, bytes(8))], "b": {"c": [1.5, None]}})
        until = monotonic() + FUZZ_S
        while monotonic() < until:
            is_whole(chance.randbytes(chance.randrange(40)))
            bent = bytearray(value)
            for _ in range(chance.randrange(1, 4)):
                bent[chance.randrange(len(bent))] = chance.randrange(256)
            is_whole(bytes(bent))
        self.assertFalse(is_whole(b"\x91" * 100_000), "nested without end")


def is_whole(data):
    try:
        return read(data, 0)[1] == len(data)
    except MALFORMED:
        return False


if __name__ == "__main__":
    unittest.main()
