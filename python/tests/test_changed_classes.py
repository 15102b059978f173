"""Stored values meet unions, and classes that a deploy or a rollback has changed."""

import asyncio
import dataclasses
import datetime as dt
import unittest
from collections import deque
from contextlib import contextmanager
from decimal import Decimal
from itertools import product
from typing import Annotated, Any, Literal, Optional, TypedDict, Union
from unittest import mock

import mobula
import pydantic
from mobula._durable import apps, transactions, values
from mobula._durable.entities import Entity
from mobula._durable.readers import Mismatch, reader_of

DAY = dt.date(2026, 1, 2)
DEFINITIONS = {
    "dataclass": lambda name, namespace: dataclasses.dataclass(type(name, (), namespace)),
    "model": lambda name, namespace: type(name, (pydantic.BaseModel,), namespace),
}


@dataclasses.dataclass
class Approve:
    by: str


@dataclasses.dataclass
class Reject:
    by: str
    reason: str = ""


Decision = Union[Approve, Reject]


class Yes(pydantic.BaseModel, extra="forbid"):
    by: str


class No(pydantic.BaseModel, extra="forbid"):
    by: str


class Vote(pydantic.BaseModel, extra="forbid"):
    answers: list[Union[Yes, No]]


def define(flavour, name, attributes=(), **fields):
    """Each field is a default, or a type and a default."""
    fields = {key: it if type(it) is tuple else (type(it), it) for key, it in fields.items()}
    namespace = {key: default for key, (_, default) in fields.items()}
    namespace["__annotations__"] = {key: kind for key, (kind, _) in fields.items()}
    return DEFINITIONS[flavour](name, {"__module__": __name__, **namespace, **dict(attributes)})


def received(value, kind):
    return values.decode_sent(values.encode_signal("it", value), kind, is_new=True)


def from_json(plain, kind):
    return values.decode_sent(values.packed(plain), kind, is_new=True)


def deployed(value, kind):
    return values.decode(values.encode(value, type(value), "it"), kind)


class Unions(unittest.TestCase):
    """PV-2."""

    def test_a_signal_or_a_result_arrives_as_its_own_class_in_any_container(self):
        for value, kind in [
            (Reject("anna"), Decision),
            (No(by="anna"), Union[Yes, No]),
            (Vote(answers=[No(by="anna"), Yes(by="ben")]), Vote),
            ({"a": [Reject("anna"), None]}, dict[str, list[Optional[Decision]]]),
            ([No(by="anna")], Union[list[Yes], list[No]]),
            ([DAY, "2026-01-02"], list[Union[dt.date, str]]),
            ({"by": "anna"}, Union[Approve, dict]),
            (["2026-01-02"], Union[list[dt.date], list[str]]),
            ([2**53 + 1], Union[list[float], bytes, list[int]]),
        ]:
            with self.subTest(kind):
                self.assertEqual(repr(received(value, kind)), repr(value))
                self.assertEqual(repr(values.decode(values.encode(value, kind, "it"), kind)), repr(value))

    def test_a_receiver_without_classes_sees_no_names(self):
        vote = Vote(answers=[No(by="anna")])
        for kind in Any, dict, dict[str, list[dict]]:
            self.assertEqual(received(vote, kind), {"answers": [{"by": "anna"}]})
        self.assertEqual(from_json({"__class__": "No"}, dict), {"__class__": "No"})

    def test_json_is_refused_if_it_is_ambiguous_and_can_name_its_class(self):
        for plain, kind in ({"by": "anna"}, Decision), ({"answers": [{"by": "anna"}]}, Vote):
            self.assertRaisesRegex(Mismatch, 'could be .* or .*"__class__"', from_json, plain, kind)
        self.assertEqual(from_json({"by": "anna", "reason": "late"}, Decision), Reject("anna", "late"))
        self.assertEqual(from_json({"__class__": "Reject", "by": "anna"}, Decision), Reject("anna"))
        vote = from_json({"answers": [{"__class__": "No", "by": "anna"}]}, Vote)
        self.assertEqual(vote, Vote(answers=[No(by="anna")]))
        self.assertEqual(
            from_json({"__class__": "date", "__value__": "2026-01-02"}, Union[str, dt.date]), DAY
        )
        self.assertRaisesRegex(Mismatch, "type Maybe", from_json, {"__class__": "Maybe", "by": ""}, Decision)

    def test_a_literal_field_tells_classes_apart_in_json(self):
        cat, dog = (define("model", name, says=(Literal[name], name)) for name in ("Cat", "Dog"))
        home = define("model", "Home", pet=(Union[cat, dog], None))
        self.assertEqual(from_json({"pet": {"says": "Dog"}}, home), home(pet=dog()))

    def test_an_ambiguous_value_that_a_run_has_acted_on_replays_as_it_did(self):
        warnings, data = [], values.packed({"by": "anna"})
        self.assertEqual(
            values.decode_sent(data, Union[Yes, No], is_new=False, warn=warnings.append), Yes(by="anna")
        )
        self.assertRegex(*warnings, "could be Yes or No")
        self.assertEqual(values.decode(data, Union[Yes, No]), Yes(by="anna"))

    def test_a_member_is_not_read_as_another_class_unless_that_is_its_new_name(self):
        self.assertRaisesRegex(Mismatch, "type Reject", received, Reject("anna"), Approve)
        data = values.encode(Reject("anna"), Decision, "it")
        for kind in Approve, Union[Approve, dict], Union[Approve, Yes]:
            self.assertRaisesRegex(Mismatch, "type Reject.*__former_names__", values.decode, data, kind)
        refuse = define("dataclass", "Refuse", {"__former_names__": ("Reject",)}, by="")
        self.assertEqual(values.decode(data, Union[Approve, refuse]), refuse("anna"))

    def test_a_signal_that_its_own_class_refuses_does_not_become_another_member(self):
        newer = define("model", "Yes", by="", at=0)
        self.assertRaisesRegex(Mismatch, "at is refused by Yes", received, newer(), Union[Yes, dict])

    def test_a_sender_may_have_a_class_of_its_own_but_that_is_reported(self):
        warnings, data = [], values.encode_signal("it", define("dataclass", "Consent", by="")("anna"))
        self.assertEqual(
            values.decode_sent(data, Approve, is_new=True, warn=warnings.append), Approve("anna")
        )
        self.assertRegex(*warnings, "was sent as Consent, and is read as Approve")

    def test_a_value_keeps_its_class_when_its_type_becomes_a_union(self):
        self.assertEqual(deployed(No(by="anna"), Union[Yes, No]), No(by="anna"))

    def test_a_signal_is_checked_inside_containers(self):
        self.assertRaisesRegex(mobula.SerializationError, "by is of type int", received, [Approve(7)], Any)
        self.assertRaisesRegex(mobula.SerializationError, "bytes", received, {"a": 2**64}, Any)

    def test_the_second_format_stays_as_it_is(self):
        # Journals have these bytes, so they must stay readable.
        data = (
            b"\x92\x81\xa2by\xa1a\x82\xa2by\xa1b\xa6reason\xa0"
            b"\x83\xa7classes\x81\xa5deque\x91\x00\xa6maxlen\x91\x92\x00\x03"
            b"\xa7members\x82\xa7Approve\x91\x02\xa6Reject\x91\x06"
        )
        value = deque([Approve("a"), Reject("b")], 3)
        self.assertEqual(values.encode(value, deque[Decision], "it"), data)
        self.assertEqual(repr(values.decode(data, deque[Decision])), repr(value))

    def test_arguments_keep_the_bytes_that_identify_a_call_of_the_first_format(self):
        for value, kind in (
            (Approve("anna"), Optional[Approve]),
            (DAY, dt.date),
            (["a"], Union[str, list[str]]),
        ):
            self.assertEqual(values.encode_argument(value, kind, "it"), values.packed(value))


class Renaming(unittest.TestCase):
    """PV-4."""

    def test_a_renamed_field_is_refused_unless_the_class_says_what_became_of_it(self):
        for inner in DEFINITIONS:
            for outer in DEFINITIONS:
                with self.subTest(inner=inner, outer=outer):
                    self.check_renaming(inner, outer)

    def check_renaming(self, inner, outer):
        def read(attributes=(), **fields):
            order = define(inner, "Order", attributes, **fields)
            cart = define(outer, "Cart", orders=(Optional[list[order]], None))
            # The first format has no names.
            second, first = (values.decode(it, cart).orders[0] for it in (data, values.packed(stored)))
            self.assertEqual(first, second)
            return vars(first)

        order = define(inner, "Order", cents=0)
        stored = define(outer, "Cart", orders=(list[order], None))(orders=[order(cents=500)])
        data = values.encode(stored, type(stored), "it")
        self.assertRaisesRegex(Mismatch, r"orders\[0\] has `cents`.* lacks `paid`", read, paid=0)
        self.assertEqual(read({"__renamed_fields__": {"cents": "paid"}}, paid=0), {"paid": 500})
        self.assertEqual(read({"__retired_fields__": ("cents",)}, paid=0), {"paid": 0})
        self.assertEqual((read(), read(cents=0, paid=1)), ({}, {"cents": 500, "paid": 1}))

    def test_a_renamed_field_does_not_make_a_value_another_member_of_its_union(self):
        order, ping = define("dataclass", "Order", id="", paid=0), define("dataclass", "Ping", id="")
        stored = define("dataclass", "Order", id="", cents=0)("a", 500)
        self.assertRaisesRegex(Mismatch, "lacks `paid`", deployed, stored, Union[order, ping])
        warnings = []
        self.assertEqual(
            values.decode(values.packed(stored), Union[order, ping], warnings.append), order("a")
        )
        self.assertRegex(*warnings, "has `cents`.* lacks `paid`")

    def test_the_argument_of_a_waiting_call_is_refused_if_a_field_looks_renamed(self):
        old, new = define("dataclass", "Payment", cents=0), define("dataclass", "Payment", paid=0)
        data = values.encode_argument(old(500), old, "it")
        self.assertEqual(values.decode_argument(data, old), old(500))
        self.assertRaisesRegex(Mismatch, "lacks `paid`", values.decode_argument, data, new)

    def test_a_value_of_the_first_format_is_read_with_a_warning_at_any_depth(self):
        data = values.packed({"orders": [{"cents": 500}, {"cents": 7}]})
        for inner, outer in product(DEFINITIONS, repeat=2):
            order, warnings = define(inner, "Order", paid=0), []
            cart = define(outer, "Cart", {"__retired_fields__": ()}, orders=(list[order], None))
            self.assertEqual(values.decode(data, cart, warnings.append).orders, [order(), order()])
            self.assertRegex(*warnings, "has `cents`.* lacks `paid`.*__renamed_fields__")
            with self.warned("has `cents`"):
                state, kept = values.decode_state(data, cart)
            stored = values.unpacked(values.encode(state, cart, "it", kept=kept))
            self.assertEqual(stored["orders"], [{"paid": 0, "cents": 500}, {"paid": 0, "cents": 7}])

    def test_a_renamed_field_is_refused_if_it_has_the_same_shape_and_is_otherwise_reported(self):
        shapes = [
            [(str, "none")],
            [(bool, True)],
            [(int, 5), (float, 0.5)],
            [(list[int], [1]), (dict[str, int], {"a": 1}), (Approve, Approve("anna"))],
        ]
        fields = [(shape, *field) for shape, alike in enumerate(shapes) for field in alike]
        for flavour, (shape, kind, value), (new_shape, new_kind, _) in product(DEFINITIONS, fields, fields):
            with self.subTest(flavour=flavour, old=kind, new=new_kind):
                stored = define(flavour, "Order", old=(kind, None))(old=value)
                order = define(flavour, "Order", new=(Optional[new_kind], None))
                if shape == new_shape:
                    self.assertRaisesRegex(Mismatch, "has `old`.* lacks `new`", deployed, stored, order)
                else:
                    data, warnings = values.encode(stored, type(stored), "it"), []
                    self.assertEqual(values.decode(data, order, warnings.append), order())
                    self.assertRegex(*warnings, "has `old`.* lacks `new`")

    def test_a_field_whose_stored_shape_is_open_may_have_had_any_name(self):
        as_text = pydantic.PlainSerializer(str)
        stored = define("model", "Order", old="")(old="5")
        for kind in Any, Decimal, Union[int, str], Annotated[int, as_text], pydantic.RootModel[str]:
            order = define("model", "Order", new=(kind, None))
            self.assertRaisesRegex(Mismatch, "has `old`.* lacks `new`", deployed, stored, order)

    def test_the_remedy_names_the_fields_that_fit_each_other(self):
        stored = define("dataclass", "Order", fax="", cents=0)()
        order = define("dataclass", "Order", is_open=False, paid=0)
        self.assertRaisesRegex(
            Mismatch, 'has `cents`, .* lacks `paid`, .*"cents": "paid"', deployed, stored, order
        )

    def test_the_state_of_an_entity_is_refused_if_a_field_looks_renamed_at_any_depth(self):
        for flavour in DEFINITIONS:
            stored = define(flavour, "Account", cents=0)(cents=500)
            data, account = values.encode(stored, type(stored), "it"), define(flavour, "Account", paid=0)
            self.assertRaisesRegex(Mismatch, "has `cents`.* lacks `paid`", values.decode_state, data, account)
            bank = define(flavour, "Bank", accounts=(list[account], None))
            data = values.encode_untyped({"accounts": [stored]}, "it")
            self.assertRaisesRegex(Mismatch, r"accounts\[0\] has `cents`", values.decode_state, data, bank)

    def test_a_late_declaration_loses_neither_value(self):
        for flavour in DEFINITIONS:
            account = define(flavour, "Account", {"__renamed_fields__": {"cents": "paid"}}, paid=0)
            with self.warned("has both `cents` and its new name `paid`"):
                state, kept = values.decode_state(values.packed({"paid": 7, "cents": 500}), account)
            stored = values.unpacked(values.encode(state, account, "it", kept=kept))
            self.assertEqual(stored, {"paid": 7, "cents": 500})

    @contextmanager
    def warned(self, words):
        values._log_once.cache_clear()
        with self.assertLogs("mobula.workflows") as logs:
            yield
        self.assertRegex(*logs.output, words)

    def test_a_model_may_read_the_old_name_by_its_own_means(self):
        def convert(cls, data):
            return {"paid": data["cents"]} if "cents" in data else data

        alias = pydantic.Field(0, validation_alias=pydantic.AliasChoices("paid", "cents"))
        validator = {"convert": pydantic.model_validator(mode="before")(classmethod(convert))}
        for order in define("model", "Order", paid=(int, alias)), define("model", "Order", validator, paid=0):
            read, kept = values.decode_state(values.packed({"cents": 500}), order)
            self.assertEqual((read.paid, kept), (500, None))

    def test_the_extras_of_a_model_are_no_former_fields(self):
        config = {"model_config": {"extra": "allow"}}
        stored = define("model", "Order", config, cents=0)(cents=500, note="tea")
        self.assertEqual(deployed(stored, define("model", "Order", config, cents=0, paid=0)).note, "tea")
        self.assertRaisesRegex(
            Mismatch, "has `cents`,", deployed, stored, define("model", "Order", config, paid=0)
        )

    def test_json_may_have_other_keys_and_leave_out_defaults_but_that_is_reported(self):
        newer = define("dataclass", "Approve", by="", at_most=0)("anna", 5)
        warnings = []
        values.decode_sent(values.encode_signal("it", newer), Approve, is_new=False, warn=warnings.append)
        self.assertRegex(*warnings, "has `at_most`, which Approve does not know")

        warnings, data = [], values.packed({"by": "anna", "why": "late"})
        self.assertEqual(values.decode_sent(data, Reject, is_new=True, warn=warnings.append), Reject("anna"))
        self.assertRegex(*warnings, "has `why`.* lacks `reason`")

    def test_a_declaration_that_could_not_act_is_refused(self):
        for attributes, why in [
            ({"__renamed_fields__": {"cents": "payed"}}, "which is no field"),
            ({"__retired_fields__": ("paid",)}, "still has the field"),
            ({"__retired_fields__": "cents"}, "a tuple of names"),
            ({"__former_names__": "Sale"}, "a tuple of names"),
        ]:
            for flavour in DEFINITIONS:
                self.assertRaisesRegex(
                    TypeError, why, reader_of, define(flavour, "Order", attributes, paid=0)
                )


class Rollback(unittest.TestCase):
    """PV-3."""

    TEA, CAKE = {"item": "tea", "count": 1, "cents": 500}, {"item": "cake", "count": 1, "cents": 7}

    def call(self, kind, stored, change, flavour="dataclass"):
        """Runs a method of an entity with the field `it`. Returns what it stores there, or why it fails."""
        cls = define(flavour, "Shop", {"run": lambda self: change(self) and None}, it=(kind, None))
        with mock.patch.dict(apps.entities, shop=Entity("shop", cls)):
            state = values.packed({"it": stored})
            handled = asyncio.run(transactions.handle("shop", "a", state, "run", values.packed({})))
        state = handled["Done"]["state"]
        return state and values.unpacked(state)["it"]

    def orders(self):
        for inner in DEFINITIONS:
            for outer in DEFINITIONS:
                yield define(inner, "Order", item="", count=1), outer

    def test_a_read_writes_nothing_whether_the_code_has_fewer_or_more_fields(self):
        for order, outer in self.orders():
            for stored in self.TEA, {"item": "tea"}:
                self.assertIsNone(self.call(list[order], [stored], repr, outer))

    def test_unknown_fields_move_with_their_object_and_go_with_it(self):
        def change(shop):
            tea, _ = shop.it.pop("open")
            shop.it["done"] = [type(tea)(item="cake"), tea]

        for order, outer in self.orders():
            stored = self.call(
                dict[str, list[Union[order, int]]], {"open": [self.TEA, self.CAKE]}, change, outer
            )
            self.assertEqual(stored, {"done": [{"item": "cake", "count": 1}, self.TEA]})

    def test_unknown_fields_pass_to_the_copy_that_replaces_their_object(self):
        def change(shop):
            shop.it = [doubled(it) for it in reversed(shop.it)]

        def doubled(order):
            is_model = isinstance(order, pydantic.BaseModel)
            return order.model_copy(update={"count": 2}) if is_model else dataclasses.replace(order, count=2)

        for order, outer in self.orders():
            for before in (
                [self.TEA, self.CAKE],
                [self.TEA, {**self.TEA, "cents": 1}],
                [{**self.TEA, "item": ""}],
            ):
                after = [{**it, "count": 2} for it in reversed(before)]
                self.assertEqual(self.call(list[order], before, change, outer), after)

    def test_unknown_fields_are_neither_doubled_nor_merged(self):
        order = dataclasses.make_dataclass("Order", [("item", str), ("count", int)], frozen=True)
        orders, kept = values.decode_state(values.packed([self.TEA]), list[order])
        halves = [dataclasses.replace(orders[0], count=it) for it in (2, 3)]
        with self.assertRaisesRegex(mobula.SerializationError, "split.*`cents`"):
            values.encode(halves, list[order], "it", kept=kept)
        twins = values.packed([self.TEA, {**self.TEA, "cents": 1}])
        self.assertRaisesRegex(Mismatch, "equal without.*`cents`", values.decode_state, twins, set[order])

    def test_an_input_keeps_unknown_fields_for_the_next_run_unless_it_was_json(self):
        older, newer = define("model", "Order", count=0), define("model", "Order", count=0, cents=0)
        for data, cents in (values.encode(newer(cents=5), newer, "it"), 5), (values.packed(self.TEA), 0):
            order, kept = values.decode_input(data, older, is_new=False)
            order.count = 2
            data = values.encode(order, older, "it", kept=kept)
            self.assertEqual(values.decode(data, newer), newer(count=2, cents=cents))

    def test_a_retired_field_is_dropped_with_the_next_change(self):
        order = define("dataclass", "Order", {"__retired_fields__": ("cents",)}, item="", count=1)
        stored = self.call(list[order], [self.TEA], lambda shop: setattr(shop.it[0], "count", 2))
        self.assertEqual(stored, [{"item": "tea", "count": 2}])

    def test_an_unknown_key_of_a_typed_dict_keeps_its_class(self):
        older, newer = TypedDict("Row", {"n": int}), TypedDict("Row", {"n": int, "answer": Union[Yes, No]})
        row, kept = values.decode_state(values.encode({"n": 1, "answer": No(by="a")}, newer, "it"), older)
        row["n"] = 2
        data = values.encode(row, older, "it", kept=kept)
        self.assertEqual(values.decode(data, newer), {"n": 2, "answer": No(by="a")})
