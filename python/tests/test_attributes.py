"""What the constructor derives follows the fields, and any other attribute is kept."""

import asyncio
import dataclasses
import datetime as dt
import random
import re
import unittest
from collections import OrderedDict
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Union
from unittest import mock
from uuid import uuid4

import mobula
import pydantic
from mobula._durable import entities, origins, transactions, values
from mobula._streams.states import codec_of

SETTINGS = {"tax": 7, "is_expired": False}


class Shopping:
    """Derives `_total` and `_index`, and has the state `_seen` and `_id`."""

    def derive(self):
        self._total, self._index = sum(self.prices), set(self.prices)

    def start(self):
        self._seen, self._id = [], uuid4().hex
        self.derive()

    def shown(self):
        return [self.prices, self._total, sorted(self._index), self._seen]


@dataclass
class Cart(Shopping):
    prices: list[int] = field(default_factory=list)

    def __post_init__(self):
        self.start()


class CartModel(Shopping, pydantic.BaseModel):
    prices: list[int] = []
    _total: int = 0
    _index: set[int] = set()
    _seen: list[int] = []
    _id: str = ""

    def model_post_init(self, _):
        self.start()


@mobula.entity("attributes.customer")
class Customer:
    carts: list[Union[Cart, CartModel]] = field(default_factory=lambda: [Cart(), CartModel(), Cart([3])])

    def change(self, index: int, actions: list[str], number: int) -> None:
        cart = self.carts[index]
        for action in actions:
            if action == "add":
                cart.prices.append(number)
            elif action == "clear":
                cart.prices = []
            elif action == "see":
                cart._seen.append(number)
            elif action == "forget":
                cart._seen = []
            elif action == "reverse":
                self.carts.reverse()

    def set_total(self, total: int) -> None:
        self.carts[0]._total = total

    def shown(self) -> list:
        return [it.shown() for it in self.carts]

    def ids(self) -> list[str]:
        return sorted(it._id for it in self.carts)


class Desk(pydantic.BaseModel):
    """The constructor gives `_next` its first value, which often equals what the methods make of it."""

    tickets: list[int] = []
    _next: int = 1

    def model_post_init(self, _):
        self._next = max(self.tickets, default=0) + 1

    def open(self) -> int:
        self.tickets.append(self._next)
        self._next += 1
        return self.tickets[-1]

    def close(self) -> list[int]:
        self.tickets = self.tickets[:-1]
        return self.tickets

    def peek(self) -> int:
        return self._next


DESK = mobula.entity("attributes.desk")(Desk)


class Stored:
    """Runs the methods of an entity on its stored state, as a worker does."""

    def __init__(self, entity, state=None):
        self.entity, self.state = entity, state

    def call(self, method, *args):
        function = self.entity.methods[method]
        arguments = entities.invocation(function, method, args, {})["arguments"]
        done = asyncio.run(transactions.handle(self.entity.kind, "key", self.state, method, arguments))[
            "Done"
        ]
        self.state = done["state"] or self.state
        return values.unpacked(done["answer"])


class Quote(pydantic.BaseModel):
    prices: list[int]
    _total: int = 0

    @pydantic.model_validator(mode="after")
    def complete(self):
        if SETTINGS["is_expired"]:
            raise ValueError("has expired")
        self._total = sum(self.prices) + SETTINGS["tax"]
        return self


class Login(pydantic.BaseModel):
    name: str
    currency: str = "EUR"
    _password: str = ""


def declaring(kind, **lists):
    """The same class after a deploy that adds declarations."""
    return type(kind.__name__, (kind,), {f"__{name}_attributes__": it for name, it in lists.items()})


def login(kind=Login, password="secret", **fields):
    made = kind(name="anna", **fields)
    made._password = password
    return made


class Case(unittest.TestCase):
    @contextmanager
    def reports(self, *problems, besides=None):
        for cache in (origins.report, values._reported, values._log_once):
            cache.cache_clear()
        with mock.patch("logging.Logger.warning") as warning:
            yield
        lines = [it.args[0] % it.args[1:] for it in warning.call_args_list]
        lines = [it for it in lines if besides is None or not re.search(besides, it)]
        self.assertEqual(len(lines), len(problems), lines)
        for line, problem in zip(lines, problems):
            self.assertRegex(line, problem)


class Rule(Case):
    def test_an_entity_behaves_like_an_object_that_is_never_stored_and_derives_after_each_call(self):
        for seed in range(20):
            draw, stored, plain = random.Random(seed), Stored(Customer), Customer.cls()
            with self.subTest(seed=seed), self.reports(besides=r"\._(total|index)` is no field, and gets"):
                ids = stored.call("ids")
                for _ in range(12):
                    actions = draw.choices(
                        ["add", "add", "clear", "see", "forget", "reverse"], k=draw.randrange(4)
                    )
                    arguments = draw.randrange(3), actions, draw.randrange(4)
                    stored.call("change", *arguments)
                    plain.change(*arguments)
                    for cart in plain.carts:
                        cart.derive()
                    self.assertEqual(stored.call("shown"), plain.shown())
                self.assertEqual(stored.call("ids"), ids)

    def test_a_changed_attribute_is_kept_even_if_it_has_equalled_what_the_constructor_gives(self):
        for seed in range(20):
            stored, plain, passed = Stored(DESK), Desk(), values.encode(Desk(), Desk, "it")
            with self.subTest(seed=seed), self.reports(besides="`Desk._next` is no field, but is stored"):
                for method in random.Random(seed).choices(["open", "close", "peek"], k=12):
                    expected = getattr(plain, method)()
                    self.assertEqual(stored.call(method), expected)
                    # A step of a workflow gets a copy of a value that was read, and returns it.
                    argument = values.copied(values.decode(passed, Desk), {})
                    self.assertEqual(getattr(argument, method)(), expected)
                    passed = values.encode(argument, Desk, "it")

    def test_a_derived_attribute_that_a_method_has_changed_is_kept_and_reported_once_the_fields_change(self):
        stored = Stored(Customer)
        with self.reports():
            stored.call("set_total", -1)
            self.assertEqual(stored.call("shown")[0][1], -1)
        with self.reports("`Cart._total` is no field, but is stored", "`Cart._index` is no field, and gets"):
            stored.call("change", 0, ["add"], 5)
        self.assertEqual(stored.call("shown")[0], [[5], -1, [5], []])

    def test_an_attribute_that_follows_the_fields_in_a_step_is_reported_once_until_its_class_decides(self):
        for lists, totals, problems in [
            ({}, [10, 12], ["`Quote._total`.* gets .*__transient_attributes__.*__stored_attributes__"]),
            ({"stored": ("_total",)}, [8, 8], []),
            ({"transient": ("_total",)}, [10, 12], []),
        ]:
            kind = declaring(Quote, **lists)
            data = values.encode(kind(prices=[1]), kind, "it")
            with self.subTest(lists), self.reports(*problems):
                for total in totals:
                    argument = values.copied(values.decode(data, kind), {})
                    argument.prices.append(2)
                    data = values.encode(argument, kind, "it")
                    self.assertEqual(values.decode(data, kind)._total, total)

    def test_a_change_of_the_fields_that_leaves_a_derived_attribute_as_it_is_is_not_reported(self):
        quote = values.decode(values.encode(Quote(prices=[1]), Quote, "it"), Quote)
        quote.prices.append(0)
        with self.reports():
            self.assertEqual(values.decode(values.encode(quote, Quote, "it"), Quote)._total, 8)

    def test_a_class_of_a_library_can_be_given_a_declaration_from_outside(self):
        kind = declaring(Login)
        kind.__stored_attributes__ = ("_password",)
        with self.reports():
            self.assertEqual(values.decode(values.encode(login(kind), kind, "it"), kind)._password, "secret")

    def test_an_attribute_of_a_new_object_is_kept_and_reported_until_its_class_decides(self):
        for lists, total, problems in [
            (
                {},
                8,
                ["`Quote._total` is no field.*__stored_attributes__.*__transient_attributes__"],
            ),
            ({"stored": ("_total",)}, 8, []),
            ({"transient": ("_total",)}, 10, []),
        ]:
            quote = (kind := declaring(Quote, **lists))(prices=[1])
            quote.prices.append(2)
            with self.subTest(lists), self.reports(*problems):
                self.assertEqual(values.decode(values.encode(quote, kind, "it"), kind)._total, total)
                self.assertEqual(codec_of(kind).load(codec_of(kind).dump(quote))._total, total)

    def test_a_stale_attribute_of_release_0_5_0_is_reported_and_a_declaration_mends_it(self):
        # That release has written a total of 7 for the prices 5 and 7.
        data = (
            b"\x81\xa6prices\x92\x05\x07\x82\xa7classes\x81\xa5Quote\x91\x00\xa7details\x91\x92\x81\xaaattributes"
            b"\x81\xa6_total\xa4B4A=\x91\x00"
        )
        with self.reports("`Quote._total` is no field, but is stored"):
            quote = values.decode_state(data, Quote)[0]
            self.assertEqual(quote._total, 7)
            values.encode(quote, Quote, "it", use=values.Use.STATE)
        with self.reports():
            self.assertEqual(values.decode(data, declaring(Quote, transient=("_total",)))._total, 19)

    def test_a_secret_is_reported_unless_it_is_transient_and_stays_out(self):
        hidden = declaring(declaring(Login, transient=("_password",)), transient=("_other",))
        for encode in (
            lambda it: values.encode(it, type(it), "it"),
            lambda it: values.encode_argument(it, type(it), "it"),
            lambda it: values.encode_signal("it", [it]),
            lambda it: values.encode_on_trial(it, type(it), 1_000),
        ):
            with self.reports("`Login._password` is no field, but is stored"):
                self.assertIn(b"_password", encode(login()))
            with self.reports():
                self.assertNotIn(b"_password", encode(login(hidden)))

    def test_what_the_constructor_derives_otherwise_later_is_reported_unless_its_class_decides(self):
        kept = declaring(Quote, stored=("_total",))
        for change, total in [({"tax": 19}, 20), ({"is_expired": True}, 0)]:
            for kind, expected, problems in [
                (Quote, total, ["`Quote._total`, which the constructor"]),
                (kept, 8, []),
            ]:
                for data in (
                    values.encode([kind(prices=[1])], list[kind], "it"),
                    values.encode_signal("it", [kind(prices=[1])]),
                ):
                    with self.subTest(change), mock.patch.dict(SETTINGS, change), self.reports(*problems):
                        self.assertEqual(values.decode(data, list[kind])[0]._total, expected)

    def test_a_failed_check_is_reported_for_a_value_without_checksums(self):
        data = values.encode_argument(Quote(prices=[1]), Quote, "it")
        with (
            mock.patch.dict(SETTINGS, is_expired=True),
            self.reports("`Quote._total`, which the constructor"),
        ):
            values.decode_argument(data, Quote)

    def test_checksums_give_way_to_a_value_at_its_limit(self):
        value = [login(), Quote(prices=[1])]
        with self.reports("_password"):
            limit = len(values.encode(value, list[Union[Login, Quote]], "it")) - 1
            data = values.encode(value, list[Union[Login, Quote]], "it", limit)
        self.assertEqual(values.decode(data, list[Union[Login, Quote]]), value)

    def test_the_dataclass_of_an_entity_or_a_stream_may_have_a_transient_attribute(self):
        @dataclass
        class Sum:
            __transient_attributes__ = ("total",)
            prices: list[int] = field(default_factory=list)

            def __post_init__(self):
                self.total = sum(self.prices)

            def add(self, price: int) -> int:
                self.prices.append(price)
                return self.total

        stored = Stored(mobula.entity("attributes.sum")(Sum))
        self.assertEqual([stored.call("add", price) for price in (5, 7, 0)], [0, 5, 12])
        self.assertEqual(codec_of(Sum).load(codec_of(Sum).dump(Sum([5, 7]))).total, 12)

    def test_a_declaration_that_could_not_act_is_refused(self):
        for lists, problem in [
            ({"transient": ("name",)}, "`name` is a field of Login"),
            ({"transient": "_password"}, "must be a tuple of names"),
            ({"transient": ("_password",), "stored": ("_password",)}, "in both"),
        ]:
            kind = declaring(Login, **lists)
            self.assertRaisesRegex(mobula.SerializationError, problem, values.encode, login(kind), kind, "it")


class Format4(Case):
    def test_its_checksums_and_changed_attributes_are_read(self):
        quote = (
            b"\x81\xa6prices\x91\x01\x82\xa7classes\x81\xa5Quote\x91\x00\xa7derived\x81\xacQuote._"
            b"total\xcf\x00\x00\x00\x00\x00\x00\x0e\x92"
        )
        with self.reports():
            self.assertEqual(values.decode(quote, Quote)._total, 8)
        with mock.patch.dict(SETTINGS, tax=19), self.reports("`Quote._total`, which the constructor"):
            values.decode(quote, Quote)
        state = (
            b"\x82\xa4name\xa4anna\xa8currency\xa3EUR\x82\xa7classes\x81\xa5Login\x91\x00\xa7de"
            b"tails\x91\x92\x82\xa5unset\x91\xa8currency\xaaattributes\x82\xa9_passwor"
            b"d\xa8o25ld4A=\xab__changed__\xa9_password\x91\x00"
        )
        with self.reports():
            read = values.decode_state(state, Login)[0]
            values.encode(read, Login, "it", use=values.Use.STATE)
        self.assertEqual(read._password, "new")


class Identity(Case):
    def identity(self, value, kind):
        with mock.patch("logging.Logger.warning"):
            return values.encode_identified(value, kind, "it").identity

    def test_equal_fields_are_the_same_call(self):
        for first, second, kind in [
            (login(), login(password="other", currency="EUR"), Login),
            ({"name": "anna"}, Login(name="anna"), Login),
            ({"a": 1, "b": 2}, {"b": 2, "a": 1}, dict[str, int]),
            ({0, 8}, {8, 0}, set[int]),
        ]:
            self.assertEqual(self.identity(first, kind), self.identity(second, kind))

    def test_other_values_or_members_of_a_union_are_other_calls(self):
        yes, no = (dataclasses.make_dataclass(name, [("by", str)]) for name in ("Yes", "No"))
        for first, second, kind in [
            (login(), login(currency="USD"), Login),
            (yes("a"), no("a"), Union[yes, no]),
            ("2026-01-02", dt.date(2026, 1, 2), Union[dt.date, str]),
            ([1, 2], [2, 1], list[int]),
            (OrderedDict(a=1, b=2), OrderedDict(b=2, a=1), OrderedDict[str, int]),
        ]:
            self.assertNotEqual(self.identity(first, kind), self.identity(second, kind))

    def test_an_attribute_that_the_program_has_kept_in_step_changes_no_request(self):
        quote = values.decode(values.encode(Quote(prices=[1]), Quote, "it"), Quote)
        quote.prices.append(2)
        quote._total += 2
        for encode in (
            lambda it: values.encode_argument(it, Quote, "it"),
            lambda it: values.encode_identified(it, Quote, "it"),
            lambda it: values.encode_signal("it", it),
            lambda it: values.encode_signal("it", [it]),
        ):
            self.assertEqual(encode(quote), encode(Quote(prices=[1, 2])))

    def test_the_identity_whose_hash_is_stored_stays_the_same(self):
        stored = (
            b"\x81\xa0\x92\x92\xa1a\x81\xa3set\x92\x00\x08\x92\xa1b\x81\xa5Login\x81\xa0\x92\x92\xa8currency\xa3EUR\x92\xa4na"
            b"me\xa4anna"
        )
        self.assertEqual(
            self.identity({"b": login(), "a": {8, 0}}, dict[str, Union[Login, set[int]]]), stored
        )

    def test_a_call_has_the_bytes_that_earlier_releases_sent(self):
        kind = declaring(Login, transient=("_password",))
        argument = values.encode_identified(login(kind), Union[kind, int], "it")
        self.assertNotIn(b"_password", argument.data)
        plain, members = b"\x82\xa4name\xa4anna\xa8currency\xa3EUR", b"\xa7members\x81\xa5Login\x91\x00"
        details = b"\xa7details\x91\x92\x82\xa5unset\x91\xa8currency"
        details += b"\xaaattributes\x81\xa9_password\xacpnNlY3JldIA=\x91\x00"
        self.assertEqual(argument.plain, plain)
        self.assertEqual(argument.in_release_4, plain + b"\x81" + members)
        self.assertEqual(argument.in_release_5, plain + b"\x82" + members + details)
