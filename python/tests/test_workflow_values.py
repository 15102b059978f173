"""How the values of workflows are stored."""

import dataclasses
import datetime as dt
import enum
import importlib.util
import json
import threading
import unittest
from collections import Counter, defaultdict, deque
from contextlib import contextmanager
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, Optional, TypedDict, Union
from unittest import mock
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import mobula
import pydantic
from mobula._durable import values
from mobula._durable.readers import Mismatch, reader_of
from mobula._streams.states import codec_of, without_names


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

    def test_models_are_checked_and_lose_nothing_silently(self):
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


BERLIN = ZoneInfo("Europe/Berlin")
SECOND_TIME = dt.datetime(2027, 10, 31, 2, 30, tzinfo=BERLIN, fold=1)
#: The checks below refuse what is in here.
EXPIRED = []


class Change(pydantic.BaseModel):
    email: Optional[str] = None
    iban: Optional[str] = pydantic.Field(None, alias="IBAN")
    _seen: Optional[dt.datetime] = None


@dataclasses.dataclass
class Item:
    name: str


@dataclasses.dataclass
class Gift(Item):
    pass


@dataclasses.dataclass
class Basket:
    items: list[Item]

    def __post_init__(self):
        self.by_name = {it.name: it for it in self.items}

    @cached_property
    def count(self):
        return len(self.items)


def valid(code):
    if code in EXPIRED:
        raise ValueError("has expired")
    return code


@dataclasses.dataclass
class Ticket:
    code: str

    def __post_init__(self):
        valid(self.code)


@pydantic.dataclasses.dataclass
class Voucher:
    code: Annotated[str, pydantic.AfterValidator(valid)]


class Card(pydantic.BaseModel, strict=True, frozen=True):
    code: str
    since: dt.date = dt.date(2026, 1, 2)
    _uses: int = 0

    @pydantic.model_validator(mode="after")
    def check(self):
        valid(self.code)
        return self


class Code(pydantic.RootModel[Annotated[str, pydantic.BeforeValidator(valid)]]):
    pass


class Pass(pydantic.BaseModel):
    code: str

    def model_post_init(self, _):
        valid(self.code)


class Wallet(pydantic.BaseModel):
    things: list[Union[Card, Ticket, Voucher, Pass, Code, "Wallet"]]
    cents: int = pydantic.Field(0, ge=0)


def things():
    inner = [Card(code="a"), Ticket("a"), Voucher("a"), Pass(code="a"), Code("a")]
    return [*inner, Wallet(things=[*inner, Wallet(things=inner)])]


class Case(unittest.TestCase):
    @contextmanager
    def reports(self, *problems):
        values._reported.cache_clear()
        with mock.patch("logging.Logger.warning") as warning:
            yield
        lines = [it.args[0] % it.args[1:] for it in warning.call_args_list]
        self.assertEqual(len(lines), len(problems), lines)
        for line, problem in zip(lines, problems):
            self.assertRegex(line, problem)


class Details(Case):
    """PV-1."""

    def test_the_third_format_stays_as_it_is(self):
        # Journals have these bytes, so they must stay readable.
        data = (
            b"\x94\x82\xa5email\xa1a\xa4IBAN\xc0\xb92027-10-31T02:30:00+01:00\xae01:00:00+01:00\x81\xa4"
            b"name\xa1b\x82\xa7classes\x85\xa5tuple\x91\x00\xa6Change\x91\x02\xa8datetime\x91\x08\xa4ti"
            b"me\x91\n\xa4Gift\x91\x0c\xa7details\x94\x92\x82\xa5unset\x91\xa4IBAN\xaaattributes\x81"
            b"\xa5_seen\xd98szIwMjYtMDEtMDJUMDA6MDA6MDCBp2NsYXNzZXOBqGRhdGV0aW1lkQA=\x91\x02\x92\x82"
            b"\xa4zone\xadEurope/Berlin\xa4fold\x01\x91\x08\x92\x81\xa9zone_name\xa3CET\x91\n\x92\x81"
            b"\xaais_variant\xc3\x91\x0c"
        )
        change, kind = Change(email="a"), tuple[Change, dt.datetime, dt.time, Item]
        change._seen = dt.datetime(2026, 1, 2)
        value = change, SECOND_TIME, dt.time(1, tzinfo=dt.timezone(dt.timedelta(hours=1), "CET")), Gift("b")
        self.assertEqual(values.encode(value, kind, "it"), data)
        read = values.decode(data, kind)
        self.assertEqual((repr(read), read[0].model_fields_set), (repr(value), {"email"}))
        self.assertEqual(read[0]._seen, change._seen)

    def test_a_reader_that_knows_no_details_gets_all_fields_and_the_same_moment(self):
        value, kind = (Card(code="a"), SECOND_TIME), tuple[Card, dt.datetime]
        plain = [{"code": "a", "since": "2026-01-02"}, "2027-10-31T02:30:00+01:00"]
        self.assertEqual(values.unpacked(values.encode(value, kind, "it")), plain)
        self.assertEqual(without_names(json.loads(json.dumps(codec_of(kind).dump(value)))), plain)

    def test_a_time_stays_its_moment_if_its_zone_has_changed_or_is_unknown(self):
        data, warnings = values.encode(SECOND_TIME, dt.datetime, "it"), []
        moved = values.decode(data.replace(b"Berlin", b"Moscow"), dt.datetime)
        self.assertEqual((moved.timestamp(), moved.tzinfo.key), (SECOND_TIME.timestamp(), "Europe/Moscow"))
        unknown = values.decode(data.replace(b"Berlin", b"Narnia"), dt.datetime, warnings.append)
        self.assertEqual(unknown.timestamp(), SECOND_TIME.timestamp())
        self.assertRegex(*warnings, "only the offset of Europe/Narnia")

    def test_a_renamed_field_stays_unset(self):
        class Newer(pydantic.BaseModel):
            __renamed_fields__ = {"IBAN": "account"}
            email: Optional[str] = None
            account: Optional[str] = None

        read = values.decode(values.encode(Change(email="a"), Change, "it"), Newer)
        self.assertEqual(read.model_fields_set, {"email"})

    def test_an_argument_keeps_the_bound_of_a_deque_in_a_model(self):
        kind = pydantic.create_model("Recent", items=(deque[int], ...))
        data = values.encode_argument(kind.model_construct(items=deque([1], 3)), kind, "it")
        self.assertEqual(values.decode_argument(data, kind).items.maxlen, 3)

    def test_what_a_class_derives_is_derived_again(self):
        basket = Basket([Item("tea")])
        self.assertEqual(basket.count, 1)
        with self.reports():
            read = stored(basket, Basket)
        self.assertIs(read.by_name["tea"], read.items[0])
        self.assertNotIn("count", vars(read))

    def test_an_object_that_occurs_twice_is_reported_unless_it_cannot_change(self):
        item, frozen = Item("tea"), dataclasses.make_dataclass("Frozen", [("n", int)], frozen=True)
        with self.reports(r"\[1\] is the same object as an earlier part"):
            stored([item, item], list[Item])
        with self.reports():
            stored([frozen(1)] * 2, list[frozen])

    def test_an_attribute_is_not_stored_as_a_copy_of_a_field(self):
        basket = Basket([Item("tea")])
        basket.chosen, basket.items[0].basket = basket.items, basket
        with self.reports("is no field, and would not come back"):
            self.assertFalse(hasattr(stored(basket, Basket), "chosen"))

    def test_a_class_can_keep_an_attribute_out_of_the_journal(self):
        class Login(Item):
            def __getstate__(self):
                return {"name": self.name}

        login = Login("anna")
        login.token = "secret"
        with self.reports():
            self.assertFalse(hasattr(stored(login, Login), "token"))

    def test_an_attribute_that_no_longer_fits_is_left_out_with_a_warning(self):
        change, warnings = Change(), []
        change._seen = SECOND_TIME
        newer = type("Change", (pydantic.BaseModel,), {"__annotations__": {"_seen": int}, "_seen": 0})
        self.assertEqual(values.decode(values.encode(change, Change, "it"), newer, warnings.append)._seen, 0)
        self.assertRegex(*warnings, "`_seen`, which no longer fits Change")

    def test_what_an_equal_value_would_lose_is_reported_once(self):
        item, other = Item("tea"), Item("jam")
        item.lock = other.lock = threading.Lock()
        for value, kind, problem in [
            ([item, other], list[Item], r"^the value is not stored whole: \[0\].lock is no field"),
            ({"a": (1, 2)}, Any, r"\['a'\] is of type tuple, and would come back as list"),
            (defaultdict(list), dict, "type defaultdict"),
        ]:
            with self.reports(problem):
                self.assertEqual(stored(value, kind), stored(value, kind))
        with self.reports("type tuple"):
            self.assertEqual(stored((1, 2), Any), [1, 2])

    def test_a_value_that_fits_its_limit_only_without_details_is_stored_and_reported(self):
        change = Change(email="a" * (values.VALUE_BYTES_MAX - 60))
        for encode in (
            lambda: values.encode([change], list[Change], "it"),
            lambda: values.encode_argument([change], list[Change], "it"),
            lambda: values.encode_untyped([change], "it"),
        ):
            with self.reports("near the limit"):
                self.assertEqual(values.decode(encode(), list[Change])[0].email, change.email)

    def test_a_subclass_with_the_same_fields_stays_itself_unless_it_was_stored_as_another_type(self):
        self.assertEqual(stored([Gift("tea")], list[Union[str, Item]]), [Gift("tea")])
        self.assertEqual(values.decode(values.encode(Gift("tea"), Gift, "it"), Item), Item("tea"))

    @unittest.skipUnless(
        importlib.util.find_spec("pydantic_ai"), "needs pydantic_ai (pip install pydantic-ai-slim)"
    )
    def test_a_conversation_of_pydantic_ai_is_stored_whole(self):
        from pydantic_ai import Agent, BinaryImage, ImageUrl
        from pydantic_ai.messages import ModelMessage

        def look_up(name: str) -> dict:
            return {"name": name, "orders": [1, {"paid": None}]}

        prompt = ["hi", ImageUrl("https://example.com/a.png"), BinaryImage(b"\xff", media_type="image/png")]
        messages = Agent("test", instructions="Help.", tools=[look_up]).run_sync(prompt).all_messages()
        with self.reports():
            self.assertEqual(stored(messages, list[ModelMessage]), messages)


class Accepted(Case):
    """PV-5."""

    @contextmanager
    def expired(self):
        EXPIRED.append("a")
        try:
            yield
        finally:
            EXPIRED.clear()

    def test_a_value_that_a_check_now_refuses_is_read_and_can_be_passed_on(self):
        for value in things():
            kind = type(value)
            data, state = values.encode(value, kind, "it"), codec_of(kind).dump(value)
            with self.subTest(kind), self.expired():
                for read in (
                    values.decode(data, kind),
                    values.decode_state(data, kind)[0],
                    values.decode_sent(data, kind, is_new=False),
                    values.decode_sent(data, kind, is_new=True, is_output=True),
                    codec_of(kind).load(state),
                ):
                    self.assertEqual(read, value)
                    again = values.encode(values.copied(read, {}), kind, "it")
                    self.assertEqual(values.decode_sent(again, kind, is_new=True), value)
                    codec_of(kind).dump(read)

    def test_what_is_new_or_comes_from_rust_is_still_checked(self):
        for value in things():
            kind, data = type(value), values.encode_signal("it", value)
            with self.subTest(kind), self.expired():
                self.assertRaises(mobula.SerializationError, values.encode, value, kind, "it")
                self.assertRaises(Mismatch, values.decode_sent, data, kind, is_new=True)
                plain = values.packed(values.unpacked(data))
                self.assertRaises(Mismatch, values.decode, plain, kind, is_output=True)
                self.assertRaises(Mismatch, values.decode_sent, plain, kind, is_new=False, is_output=True)

    def test_a_changed_value_has_to_pass_the_checks_that_it_had_passed(self):
        data = values.encode(Wallet(things=[Card(code="a")]), Wallet, "it")
        with self.expired():
            wallet = values.decode(data, Wallet)
            wallet.cents = 5
            self.assertEqual(stored(wallet, Wallet).cents, 5)
            wallet.cents = -5
            with self.assertRaisesRegex(mobula.SerializationError, ": cents is refused by Wallet: .*greater"):
                values.encode(wallet, Wallet, "it")

    def test_a_deploy_can_tighten_a_constraint_but_not_change_a_type(self):
        def order(kind):
            return pydantic.create_model("Order", at=(kind, ...))

        kind = order(dt.datetime)
        data = values.encode(kind(at=dt.datetime(2020, 1, 2, tzinfo=BERLIN)), kind, "it")
        self.assertEqual(values.decode(data, order(pydantic.FutureDatetime)).at.tzinfo, BERLIN)
        self.assertRaisesRegex(Mismatch, "^at is refused", values.decode, data, order(pydantic.PositiveInt))

    def test_checks_still_choose_the_member_of_a_union_for_json(self):
        with self.expired():
            read = values.decode_sent(values.packed({"code": "a"}), Union[Ticket, dict], is_new=False)
        self.assertEqual(read, {"code": "a"})
