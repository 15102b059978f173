"""The stored form of the state of a key."""

import json
import unittest
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from math import inf, nan
from types import SimpleNamespace
from typing import Any, NamedTuple, Optional, Union

import numpy
from mobula import streams
from mobula._durable.readers import Mismatch
from mobula._streams.events import Events, decode, encode_plain
from mobula._streams.stage import Stage
from mobula._streams.states import annotations_in, codec_of


class Color(Enum):
    RED = "red"


class Point(NamedTuple):
    x: int


@dataclass
class Tree:
    children: "list[Tree]" = field(default_factory=list)


@dataclass
class Approve:
    by: str


@dataclass
class Reject:
    by: str


def card(attributes=(), **defaults):
    """Returns the class of a stage whose orders have these fields."""
    fields = [(name, type(default), default) for name, default in defaults.items()]
    order = make_dataclass("Order", fields, namespace=dict(attributes))
    methods = {"handle": lambda self, event, ctx: self.orders.reverse()}
    return make_dataclass("Card", [("orders", list[order], field(default_factory=list))], namespace=methods)


def stage_with(cls, state):
    stage = Stage(cls, SimpleNamespace(numbers=[0], set_key=lambda _: None))
    stage.restore([[["anna", 0, [], json.dumps(state)]]])
    return stage


def after_an_event(stage):
    details = {"watermark": 1, "until": 1, "unusual": [], "skipped_timers": [], "checked_keys": []}
    lateness = {"span": 0, "windows": 0, "results": 0}
    stage.run(Events([b"null"], decode), ["anna"], [1], lateness, False, None, **details)
    return json.loads(stage.save(None)[0])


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
    (Union[Approve, Reject], Reject("anna"), '{"by":"anna","__classes__":{"members":{"Reject":[0]}}}'),
    (
        Union[str, date],
        date(2025, 1, 2),
        '{"__value__":"2025-01-02","__classes__":{"members":{"date":[0]}}}',
    ),
    (list[streams.Sliding], [streams.Sliding(seconds=1)], '[{"Sliding":[1000,""]}]'),
]


class States(unittest.TestCase):
    def test_one_object_in_two_places_is_counted_for_a_warning(self):
        codec, leaf = codec_of(Tree), Tree()
        for children, count in ([leaf, Tree()], 0), ([leaf], 0), ([leaf, leaf], 2):
            codec.dump(Tree(children))
            self.assertEqual(codec.shared_objects, count)

    def test_no_annotation_of_a_window_is_evaluated_since_python_3_9_cannot(self):
        windows = streams.Sliding, streams.Tumbling, streams.Session, streams.Decayed
        shop = make_dataclass("Shop", [(it.__name__, it) for it in windows] + [("tree", Tree)])
        self.assertEqual(set(annotations_in([shop], {})), {shop, Tree})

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
        cases += [(defaultdict[str, int], defaultdict(lambda: 1)), (Union[list, str], [datetime.min])]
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

    def test_fields_that_the_code_does_not_know_are_kept_but_not_shown(self):
        orders = [{"item": "tea", "cents": 500}, {"item": "tea", "cents": 7}]
        stage = stage_with(card(item=""), {"orders": orders, "level": 3})
        self.assertEqual(json.loads(stage.read(None, "anna", 0, True)[0]), {"orders": [{"item": "tea"}] * 2})
        self.assertEqual(stage.save(None), ["[]"])
        self.assertEqual(after_an_event(stage), {"orders": orders[::-1], "level": 3})
        self.assertEqual(after_an_event(stage), {"orders": orders, "level": 3})

    def test_a_renamed_field_makes_the_stream_stuck_unless_it_is_declared(self):
        state = {"orders": [{"cents": 500}]}
        with self.assertRaisesRegex(streams.StreamStuck, r"orders has `cents`.*__renamed_fields__"):
            after_an_event(stage_with(card(paid=0), state))
        renamed = card({"__renamed_fields__": {"cents": "paid"}}, paid=0)
        self.assertEqual(after_an_event(stage_with(renamed, state)), {"orders": [{"paid": 500}]})

    def test_a_member_of_a_union_stays_itself_when_the_members_are_reordered(self):
        level = Enum("Level", {"LOW": 1})
        self.assertIs(
            codec_of(Union[float, level]).load(codec_of(Union[level, float]).dump(level.LOW)), level.LOW
        )

    def test_a_member_of_a_union_is_not_read_as_the_class_that_older_code_declares(self):
        newer, older = codec_of(Union[Approve, Reject]), codec_of(Approve)
        self.assertEqual(older.load(newer.dump(Approve("anna"))), Approve("anna"))
        self.assertRaisesRegex(Mismatch, "is of type Reject", older.load, newer.dump(Reject("anna")))
