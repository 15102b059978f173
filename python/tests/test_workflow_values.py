"""How the values of workflows are stored."""

import dataclasses
import datetime as dt
import enum
import importlib.util
import unittest
from collections import Counter, deque
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, NewType, Optional, TypedDict, Union
from uuid import UUID, uuid4

import mobula
from mobula._durable import values
from mobula._durable.readers import Mismatch, reader_of


class Colour(enum.Enum):
    RED = "red"
    MIXED = (1, 2)


class Point(NamedTuple):
    x: int
    at: dt.date


class Row(TypedDict):
    at: dt.date


@dataclasses.dataclass
class Cat:
    name: str


@dataclasses.dataclass
class Kitten(Cat):
    weeks: int = 0


@dataclasses.dataclass
class Tree:
    label: Decimal
    children: "list[Tree]"


DAY = dt.date(2026, 1, 2)
EXAMPLES = [
    (None, None),
    ("007 ✓", str),
    (b"\0\xff", bytes),
    (2**64 - 1, int),
    (float("inf"), float),
    ({"a": [1, None, 2.5], 3: True}, Any),
    (dt.datetime(2026, 1, 2, 3, 4, 5, 6, dt.timezone.utc), dt.datetime),
    (dt.timedelta(days=1, microseconds=1), dt.timedelta),
    (dt.time(1, 2), dt.time),
    (Decimal("1.10"), Decimal),
    (UUID(int=7), UUID),
    (Path("a/b"), Path),
    (Colour.MIXED, Colour),
    (Colour.RED, Literal[Colour.RED, "blue"]),
    (7, NewType("Cents", int)),
    ((1, DAY), tuple[int, dt.date]),
    ((DAY, DAY), tuple[dt.date, ...]),
    ({(1, 2)}, set),
    (deque([DAY]), deque[dt.date]),
    (Counter("aab"), Counter),
    ({DAY: Cat("Tom"), dt.date.max: Cat("")}, dict[dt.date, Cat]),
    ({(1, 2): 3}, dict[tuple[int, int], int]),
    (Point(1, DAY), Point),
    ({"at": DAY}, Row),
    (Kitten("Tom", 3), Union[Cat, Kitten]),
    (1, Union[float, int]),
    (None, Optional[Cat]),
    (Tree(Decimal(1), [Tree(Decimal(2), [])]), Tree),
]


def stored(value, kind):
    return values.decode(values.encode(value, kind, "the value"), kind)


class Values(unittest.TestCase):
    def assert_refused(self, value, kind, *words):
        with self.assertRaises(mobula.SerializationError) as caught:
            values.encode(value, kind, "the value")
        for word in words:
            self.assertIn(word, str(caught.exception))

    def test_values_come_back_as_their_annotations_say(self):
        for value, kind in EXAMPLES:
            with self.subTest(kind):
                self.assertEqual(repr(stored(value, kind)), repr(value))

    def test_a_plain_value_becomes_what_its_annotation_asks_for(self):
        self.assertEqual(stored({"name": "Tom"}, Cat), Cat("Tom"))
        self.assertEqual(repr(stored(1, float)), "1.0")
        self.assertEqual(stored((1, 2), Any), [1, 2])

    def test_a_default_that_a_dict_lacks_is_drawn_once(self):
        Order = dataclasses.make_dataclass("Order", [("id", UUID, dataclasses.field(default_factory=uuid4))])
        data = values.encode({}, Order, "")
        self.assertEqual(values.decode(data, Order), values.decode(data, Order))

    def test_a_field_without_a_stored_form_is_refused_before_any_value(self):
        Wave = dataclasses.make_dataclass("Wave", [("phase", complex)])
        self.assertRaisesRegex(TypeError, "a complex cannot be stored", reader_of, list[Wave])

    def test_a_value_that_would_come_back_as_another_is_named(self):
        self.assert_refused({"rows": [DAY]}, dict, "['rows'][0] is of type date", "annotation")
        self.assert_refused(Cat("Tom"), Any, "type Cat", "as dict")
        self.assert_refused(Point(1, DAY), Any, "type Point")
        self.assert_refused(Kitten("Tom", 3), Cat, "type Kitten", "as Cat")
        self.assert_refused([Cat(7)], list[Cat], "[0].name is of type int instead of str")
        self.assert_refused(True, int, "type bool")
        self.assert_refused(2**64, Any, "type int")
        self.assert_refused(None, Cat, "None instead of Cat")
        self.assert_refused([print], Any, "no stored form")
        self.assert_refused("\udc80", str, "cannot be stored")
        self.assert_refused(bytes(600_000), bytes, "the limit is 524288")
        self.assertRaisesRegex(TypeError, "a complex cannot be stored", reader_of, list[complex])

    def test_a_class_can_gain_a_field_with_a_default_and_lose_one(self):
        self.assertEqual(values.decode(values.encode(Cat("Tom"), Cat, ""), Kitten), Kitten("Tom", 0))
        self.assertEqual(values.decode(values.encode(Kitten("Tom"), Kitten, ""), Cat), Cat("Tom"))
        self.assertRaisesRegex(Mismatch, "label", values.decode, values.encode(Cat(""), Cat, ""), Tree)

    def test_a_copy_shares_only_what_is_no_data(self):
        client, cycle = object(), []
        cycle.append(cycle)
        original = ([Kitten("Tom")], {"client": client}, cycle)
        kittens, named, copied_cycle = values.copied(original, {})
        kittens[0].weeks = 9
        self.assertEqual(original[0], [Kitten("Tom")])
        self.assertIs(named["client"], client)
        counts, point = Counter("aab"), Point([], DAY)
        self.assertEqual(values.copied((counts, point), {}), (counts, point))
        self.assertIsNot(values.copied(counts, {}), counts)
        self.assertIsNot(values.copied(point, {}).x, point.x)
        self.assertIs(copied_cycle[0], copied_cycle)

    @unittest.skipUnless(importlib.util.find_spec("pydantic"), "needs pydantic (pip install pydantic)")
    def test_models_are_checked_and_lose_nothing_silently(self):
        import pydantic

        class Claim(pydantic.BaseModel, strict=True):
            cents: int = pydantic.Field(alias="amount", gt=0)
            at: dt.date
            cats: dict[int, Cat] = {}

        class Login(pydantic.BaseModel):
            password: pydantic.SecretStr

        claim = Claim(amount=5, at=DAY, cats={2: Cat("Tom"), 1: Cat("Ada")})
        self.assertEqual(stored([claim], list[Claim]), [claim])
        self.assert_refused({"amount": 0, "at": "2026-01-02"}, Claim, "amount is refused by Claim")
        self.assert_refused(Login(password="secret"), Login, "password would come back with another value")
