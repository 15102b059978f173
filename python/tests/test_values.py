"""What Python's values are in messages. One row stands for a kind of them."""

import importlib.util
import socket
import unittest
from array import array
from math import isnan

from fake import FakeNode, reply, stream
from mobula._process.node import Node
from mobula._process.pack import Extension, reader
from mobula._process.rights import Reply
from mobula._process.values import Unsendable
from mobula._process.wire import HEADER, LOG, REPLY, SAVE

# What the values below are written with. Those of a library that is not there are left out.
PROGRAM = """
import array, collections, dataclasses, datetime, decimal, enum, http, mmap, os, pathlib, types, typing, uuid
from mobula import Err, Ok

Color = enum.Enum("Color", {"RED": "red"})
Level = enum.IntEnum("Level", {"HIGH": 3})
Word = enum.Enum("Word", {"YES": "yes"}, type=str)
Point = typing.NamedTuple("Point", [("x", int), ("y", int)])
utc, day = datetime.timezone.utc, datetime.datetime(2026, 1, 2, 3, 4, 5)
itself = []
itself.append(itself)

@dataclasses.dataclass
class Row:
    count: typing.ClassVar[int] = 0
    at: datetime.date
    tags: set

class Text(str):
    pass
"""
LIBRARIES = {"np": "numpy", "pd": "pandas", "torch": "torch"}


def numbers(dtype, *values, shape=None, **more):
    """An array as the node receives it."""
    code = {"<f4": "f", "<f8": "d", "<i4": "i", "<i8": "q", "<M8[ns]": "q", "|u1": "B"}
    data = array(code[dtype], values).tobytes()
    return {"dtype": dtype, "shape": shape or [len(values)], "data": data, **more}


DAY_NS = 1_767_323_045 * 10**9
ROWS = {
    "dtype": "|V12", "shape": [1], "fields": [["id", "<i4"], ["score", "<f8"]],
    "data": array("i", [1]).tobytes() + array("d", [2.5]).tobytes(),
}  # fmt: skip
SENT = {
    # Plain values, and what is derived from them.
    "None": None,
    "True": True,
    "2**63": 2**63,
    "2**64": (2**64).to_bytes(16, "big"),
    "-2**127": (2**127).to_bytes(16, "big"),
    "float('inf')": float("inf"),
    "'naïve'": "naïve",
    "Text('a')": "a",
    "b'a'": b"a",
    "collections.Counter('aab')": {"a": 2, "b": 1},
    "collections.OrderedDict(a=1)": {"a": 1},
    "types.MappingProxyType({'a': 1})": {"a": 1},
    "{(1, 2): 3}": {(1, 2): 3},
    "Ok(1)": {"Ok": 1},
    "Err('no')": {"Err": "no"},
    # Several values.
    "(1, 'a')": [1, "a"],
    "Point(1, 2)": [1, 2],
    "{1}": [1],
    "frozenset({1})": [1],
    "range(3)": [0, 1, 2],
    "collections.deque([1, 2])": [1, 2],
    "{'a': 1}.keys()": ["a"],
    "{'a': 1}.values()": [1],
    "{'a': 1}.items()": [["a", 1]],
    "Row(day.date(), {1})": {"at": "2026-01-02", "tags": [1]},
    # Names.
    "Color.RED": "red",
    "Level.HIGH": 3,
    "Word.YES": "yes",
    "http.HTTPStatus.OK": 200,
    "pathlib.Path('/a') / 'b'": "/a/b",
    "uuid.UUID(int=7)": (7).to_bytes(16, "big"),
    # Times, and numbers as they are written.
    "day": "2026-01-02T03:04:05",
    "day.replace(tzinfo=utc)": "2026-01-02T03:04:05+00:00",
    "day.date()": "2026-01-02",
    "day.time()": "03:04:05",
    "datetime.timedelta(days=1, microseconds=2)": {"secs": 86_400, "nanos": 2_000},
    "decimal.Decimal('1.10')": "1.10",
    # Many bytes.
    "bytearray(b'ab')": b"ab",
    "memoryview(b'abcd')[::2]": b"ac",
    "memoryview(b'')": b"",
    "mmap.mmap(-1, 3)": b"\0\0\0",
    "array.array('d', [1, 2])": numbers("<f8", 1, 2),
    "array.array('B', [1])": numbers("|u1", 1),
    # numpy.
    "np.float32(1.5)": 1.5,
    "np.int64(7)": 7,
    "np.bool_(True)": True,
    "np.str_('a')": "a",
    "np.array(7)": 7,
    "np.datetime64('2026-01-02T03:04:05', 'ns')": "2026-01-02T03:04:05.000000000",
    "np.datetime64('NaT')": None,
    "np.timedelta64(1_500, 'ms')": {"secs": 1, "nanos": 500_000_000},
    "np.arange(6, dtype='f4').reshape(3, 2)": numbers("<f4", 0, 1, 2, 3, 4, 5, shape=[3, 2]),
    "np.arange(6, dtype='f4').reshape(3, 2)[:, 0]": numbers("<f4", 0, 2, 4),
    "np.arange(6, dtype='i8')[::2]": numbers("<i8", 0, 2, 4),
    "np.arange(3, dtype='i4')[::-1]": numbers("<i4", 2, 1, 0),
    "np.arange(4, dtype='i4').reshape(2, 2).T": numbers("<i4", 0, 2, 1, 3, shape=[2, 2]),
    "np.broadcast_to(np.float32(1), (2, 2))": numbers("<f4", 1, 1, 1, 1, shape=[2, 2]),
    "np.zeros((0, 3), 'f4')": numbers("<f4", shape=[0, 3]),
    "np.array([day], 'M8[ns]')": numbers("<M8[ns]", DAY_NS),
    "np.ma.array([1, 2], dtype='i4')": numbers("<i4", 1, 2),
    "np.array([(1, 2.5)], [('id', '<i4'), ('score', '<f8')])": ROWS,
    "np.array([(1, 2.5)], np.dtype([('id', '<i4'), ('score', '<f8')], align=True))": ROWS,
    "np.array([(1, 2.5)], [('id', '<i4'), ('score', '<f8')])[0]": [1, 2.5],
    # pandas and PyTorch.
    "pd.Timestamp(day, tz='UTC')": "2026-01-02T03:04:05+00:00",
    "pd.Timedelta(1_000_000_001, 'ns')": {"secs": 1, "nanos": 1},
    "pd.NaT": None,
    "pd.NA": None,
    "pd.DataFrame({'a': [1, 2]}).to_dict('list')": {"a": [1, 2]},
    "pd.Series([1.5, 2.5]).to_numpy()": numbers("<f8", 1.5, 2.5),
    "torch.tensor([[1.0, 2.0]])": numbers("<f4", 1, 2, shape=[1, 2]),
    "torch.ones(2, requires_grad=True)": numbers("<f4", 1, 1),
    "torch.tensor(2.5)": 2.5,
}
REFUSED = {
    "object()": "object cannot be sent: <object object at",
    "Row": "type cannot be sent: <class",
    "1 + 2j": "complex cannot be sent: (1+2j)",
    "(n for n in 'ab')": "generator cannot be sent",
    "1 << 128": "more than 128 bits cannot be sent: 340282366920938463463374607431768211456",
    "10 ** 5_000": "more than 128 bits cannot be sent",
    "os.fsdecode(b'caf\\xe9')": r"not valid Unicode cannot be sent: 'caf\udce9'",
    "pathlib.Path(os.fsdecode(b'\\xff'))": r"not valid Unicode cannot be sent: '\udcff'",
    "datetime.timedelta(-1)": "datetime.timedelta(days=-1): a duration is not negative",
    "itself": "list cannot be sent: it contains itself",
    "'a' * (17 << 20)": "list cannot be sent: 17,825,798 bytes, and a frame takes 16,842,752 at most",
    "np.longdouble('0.1')": "0.1'): it has more digits",
    "np.complex64(1)": "complex cannot be sent: (1+0j)",
    "np.timedelta64(1, 'Y')": "its unit 'Y' has no fixed number of seconds",
    "np.array(['a', None])": "an array of Python objects cannot leave this process",
    "np.array([('a',)], [('x', object)])": "an array of Python objects cannot leave this process",
    "np.ma.array([1, 2], mask=[0, 1])": "send what is to stand for the masked entries",
    "np.ma.masked": "send what is to stand for the masked entries",
    "pd.Series([1, 2])": "Series cannot be sent: 0 1 1 2 dtype: int64: send its `to_numpy()`",
    "pd.DataFrame({'a': [1]})": 'DataFrame cannot be sent: a 0 1: send its `to_dict("list")`',
    "torch.ones(1, dtype=torch.bfloat16)": "Tensor cannot be sent: tensor([1.], dtype=torch.bfloat16)",
}


class Forms(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.names = {}
        exec(PROGRAM, cls.names)
        for short, name in LIBRARIES.items():
            if importlib.util.find_spec(name):
                cls.names[short] = importlib.import_module(name)
        near, far = socket.socketpair()
        cls.addClassCleanup(near.close)
        cls.node = Node(far.detach())
        cls.addClassCleanup(cls.node.wire.socket.close)

    def made(self, value):
        """The value that a row is about."""
        for short, name in LIBRARIES.items():
            if f"{short}." in value and short not in self.names:
                self.skipTest(f"needs {name} (pip install {name})")
        return eval(value, self.names)

    def written(self, value):
        self.node.push(REPLY, 7, value)
        return self.node.wire.unsent.pop()[HEADER.size :]

    def test_common_values_arrive_and_come_back_as_they_were(self):
        read = reader(Extension, dict)
        for text, expected in SENT.items():
            with self.subTest(text):
                data = self.written(self.made(text))
                received = read(data, 0)[0]
                self.assertEqual((received, type(received)), (expected, type(expected)))
                back, _ = self.node.wire.read_value(data, 0)
                self.assertEqual(self.written(back), data)

    def test_a_number_that_is_none_arrives(self):
        self.assertTrue(isnan(reader(Extension, dict)(self.written(float("nan")), 0)[0]))

    def test_what_has_no_form_is_named(self):
        for text, why in REFUSED.items():
            with self.subTest(text):
                value = self.made(text)
                with self.assertRaises(Unsendable) as caught:
                    self.written([value])
                self.assertIn(why, str(caught.exception))
                self.assertFalse(self.node.wire.unsent)

    def test_what_was_taken_for_a_value_without_a_form_is_given_back(self):
        self.node.segments.is_on = True
        right = Reply(self.node, 5)
        self.assertRaises(Unsendable, self.written, [memoryview(bytes(1 << 20)), right, object()])
        self.assertEqual((self.node.segments.free, self.node.calls), ({0}, {}))
        # It can still be used.
        right.send(1)
        self.assertEqual(self.node.wire.unsent.pop()[HEADER.size :], b"\1")


class Calls(unittest.TestCase):
    """A value without a form ends no actor."""

    def setUp(self):
        self.node = FakeNode()
        self.addCleanup(self.node.__exit__)
        self.node.begin("Slips")

    def test_the_call_fails_and_the_actor_lives(self):
        for variant in ("Plainly", "Later", "Refuses", "Together", "Tells", "TellsLater"):
            with self.subTest(variant):
                why = self.node.call(variant)["Unknown"]["Undecodable"]
                self.assertIn("object cannot be sent: <object object at", why)
        self.assertIn("a generator answers a `StreamSender` only", str(self.node.call("Items")))
        self.assertEqual(self.node.call("Alive"), "yes")

    def test_a_stream_ends_and_the_actor_lives(self):
        for variant, items, why in (
            ("Items", 1, "object cannot be sent: <object"),
            ("Tells", 0, "object cannot be sent: <object"),
            ("Later", 0, "a stream has items, and this is none: <object"),
            ("Alive", 3, None),
        ):
            with self.subTest(variant):
                self.node.cast({variant: stream(1, 2, 3, 4)})
                *_, (_, _, last) = self.node.answers(items + 1)
                self.assertEqual(last, "End") if why is None else self.assertIn(why, last["Failed"])
        self.assertEqual(self.node.call("Alive"), "yes")

    def test_a_message_without_an_answer_leaves_a_line_in_the_log(self):
        for variant in ("Tells", "TellsLater", "Items"):
            with self.subTest(variant):
                self.node.cast(variant)
                self.assertIn("a message failed: ", self.node.next(LOG)[2]["message"])
        self.assertEqual(self.node.call("Alive"), "yes")

    def test_any_reason_can_be_given_for_a_call_that_fails(self):
        self.node.cast({"Explains": {"replies": [reply(call) for call in (1, 2, 3)]}})
        whys = [answer[2]["Rejected"] for answer in self.node.answers(3)]
        self.assertEqual(whys, [{"Incompatible": "no such row"}, {"Incompatible": "7"}, {"Denied": "x"}])

    def test_a_state_that_is_not_bytes_is_not_kept(self):
        self.node.send(SAVE)
        self.assertIn("`checkpoint` returns bytes, and not 'text'", self.node.next(LOG)[2]["message"])
        self.assertEqual(self.node.call("Alive"), "yes")

    @unittest.skipUnless(importlib.util.find_spec("numpy"), "needs numpy (pip install numpy)")
    def test_an_array_that_cannot_be_read_fails_its_call(self):
        for dtype in ("nonsense", "<f8", "O"):
            why = self.node.call("Takes", {"dtype": dtype, "shape": [1], "data": b"abc"})
            self.assertIn(f"an array of '{dtype}' cannot be read", why["Rejected"]["Incompatible"])
        self.assertEqual(self.node.call("Alive"), "yes")


if __name__ == "__main__":
    unittest.main()
