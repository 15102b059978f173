"""The stored form of the state of a key."""

import json
import unittest
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from math import inf, nan
from typing import Any, NamedTuple, Optional, Union

import numpy
from mobula import streams
from mobula._durable.readers import Mismatch
from mobula._streams.events import encode_plain
from mobula._streams.states import codec_of


class Color(Enum):
    RED = "red"


class Point(NamedTuple):
    x: int


@dataclass
class Tree:
    children: "list[Tree]" = field(default_factory=list)


# Journals have these texts, so they must stay readable.
FORMS = [
    (list[float], [1, inf, nan], "[1,Infinity,NaN]"),
    (set[tuple[int, str]], {(1, "é")}, '[[1,"é"]]'),
    (dict[int, tuple[int, ...]], {1: (2, 3)}, "[[1,[2,3]]]"),
    (dict, {"1": [None]}, '{"1":[null]}'),
    (Counter[int], Counter([5, 5]), "[[5,2]]"),
    (defaultdict[str, list[int]], defaultdict(list, a=[1]), '{"a":[1]}'),
    (deque[int], deque([1], 3), '{"items":[1],"maxlen":3}'),
    (Optional[Tree], Tree([Tree()]), '{"children":[{"children":[]}]}'),
    (
        tuple[Color, Point, Decimal, bytes],
        (Color.RED, Point(1), Decimal("0.10"), b"a"),
        '["red",[1],"0.10",[97]]',
    ),
    (Union[datetime, int], datetime(2025, 1, 2), '"2025-01-02T00:00:00"'),
    (list[streams.Sliding], [streams.Sliding(seconds=1)], '[{"Sliding":[1000,""]}]'),
]


class States(unittest.TestCase):
    def test_values_come_back_with_their_declared_types(self):
        for kind, value, text in FORMS:
            self.assertEqual(encode_plain(codec_of(kind).dump(value)), text)
            self.assertEqual(repr(codec_of(kind).load(json.loads(text))), repr(value))

    def test_numbers_of_numpy_become_plain_ones(self):
        self.assertEqual(repr(codec_of(list[float]).dump([numpy.int64(1), numpy.float32(0.5)])), "[1, 0.5]")

    def test_what_would_come_back_changed_is_refused(self):
        undeclared = Tree()
        undeclared.height = 1
        cases = [(list, [(1,)]), (Any, {1: 2}), (dict, defaultdict(int)), (int, 0.5), (Tree, undeclared)]
        cases += [(defaultdict[str, int], defaultdict(lambda: 1)), (Union[str, datetime], datetime.min)]
        for kind, value in cases:
            self.assertRaises(Mismatch, codec_of(kind).dump, value)
        self.assertRaisesRegex(TypeError, "cannot be stored", codec_of, numpy.ndarray)

    def test_a_window_follows_the_length_of_its_field_unless_it_has_its_own(self):
        old, new = (
            make_dataclass("Card", [("spent", streams.Sliding, streams.sliding(hours=n))]) for n in (1, 2)
        )
        self.assertEqual(codec_of(new).load(codec_of(old).dump(old())), new())
        own = streams.Sliding(days=1)
        self.assertEqual(codec_of(new).load(codec_of(old).dump(old(own))), new(own))
