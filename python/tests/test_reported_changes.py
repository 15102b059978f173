"""A value is read as it was written, or by a declared change, or the difference is reported (PV-4)."""

import dataclasses
import datetime as dt
import json
import sys
import unittest
from collections import OrderedDict, UserDict
from decimal import Decimal
from itertools import product
from typing import Annotated, Any, Generic, Optional, TypeVar, Union
from unittest import mock

import mobula
import pydantic
from mobula._durable import values
from mobula._durable.reading import Mismatch
from mobula._streams.states import codec_of
from mobula.agents import _values as forms
from test_changed_classes import DEFINITIONS, define

T = TypeVar("T")
TODAY = [0]


@dataclasses.dataclass
class Decision:
    by: str


class Rejected(Decision):
    pass


@dataclasses.dataclass
class Postponed(Decision):
    days: int = 1


@dataclasses.dataclass
class Case:
    decision: Decision


@dataclasses.dataclass
class Page(Generic[T]):
    items: list[T]
    first: Optional[T] = None


@dataclasses.dataclass
class Card:
    cents: int
    uses: int = 0

    def __post_init__(self):
        if self.cents < 0:
            raise ValueError("it is overdrawn")
        if TODAY[0]:
            raise ValueError(f"it has expired with {self.cents} cents")
        if self.uses > 3:
            raise ValueError("it is used up")


class Wallet(pydantic.BaseModel):
    card: Card


def written(value, kind=None):
    return values.encode(value, kind or type(value), "it")


def in_module(cls):
    return mock.patch.object(sys.modules[__name__], cls.__name__, cls, create=True)


class Reports(unittest.TestCase):
    def logs(self):
        for cache in values._reported, values._log_once:
            cache.cache_clear()
        return self.assertLogs("mobula.workflows")

    def assert_warns(self, words, decode, *arguments, **options):
        warnings = []
        value = decode(*arguments, warn=warnings.append, **options)
        self.assertRegex(*warnings, words)
        return value


class Fields(Reports):
    def test_the_warning_about_a_state_lasts_until_the_change_is_declared(self):
        for flavour in DEFINITIONS:
            data = written(define(flavour, "Wallet", balance=Decimal(250))())
            wallet = define(flavour, "Wallet", cents=0)
            for _ in range(3):
                state, kept = self.assert_warns(
                    "`balance`.* lacks `cents`", values.decode_state, data, wallet
                )
                state.cents += 1
                data = values.encode(state, wallet, "it", kept=kept)
            self.assertEqual(values.unpacked(data), {"cents": 3, "balance": "250"})
            declared = define(flavour, "Wallet", {"__retired_fields__": ("balance",)}, cents=0)
            self.assertEqual(values.decode(data, declared, self.fail).cents, 3)

    def test_adding_a_field_or_removing_one_needs_no_declaration(self):
        for flavour in DEFINITIONS:
            data = written(define(flavour, "Wallet", cents=5, fax="")())
            for fields in {"cents": 0}, {"cents": 0, "fax": "", "is_open": True}:
                self.assertEqual(values.decode(data, define(flavour, "Wallet", **fields), self.fail).cents, 5)

    def test_the_state_of_a_stream_gets_the_same_warning(self):
        older, newer = define("dataclass", "Sum", total="2.5"), define("dataclass", "Sum", cents=0)
        with self.logs() as logs:
            codec_of(newer).load(json.loads(json.dumps(codec_of(older).dump(older()))))
        self.assertRegex(*logs.output, "`total`.* lacks `cents`")

    def test_a_validator_that_converts_one_field_hides_no_other(self):
        def convert(cls, data):
            return {**data, "paid": data["cents"]} if "cents" in data else data

        validator = {"convert": pydantic.model_validator(mode="before")(classmethod(convert))}
        data = written(define("model", "Order", cents=5, tip=1)())
        order = define("model", "Order", validator, paid=0, extra=0)
        self.assertEqual(self.assert_warns("`tip`.* lacks `extra`", values.decode, data, order).paid, 5)

    def test_a_key_that_a_dict_loses_is_reported(self):
        for flavour, given in product(DEFINITIONS, ({}, {"is_test": False})):
            refund = define(flavour, "Refund", is_test=False)
            with self.logs() as logs:
                written([{"isTest": True, **given}], list[Union[refund, int]])
            self.assertRegex(*logs.output, "has `isTest`, which Refund does not know")

    def test_a_signal_of_plain_json_may_have_further_keys(self):
        hook, data = define("dataclass", "Hook", id="", tries=0), values.packed({"id": "1", "type": "paid"})
        self.assertEqual(values.decode_sent(data, hook, is_new=True, warn=self.fail), hook("1", 0))

    def test_an_adapter_reports_a_renamed_field_in_each_form(self):
        for note in "text", dt.date(2026, 1, 2):
            older = define("model", "Claim", {"__module__": __name__}, amount=500, note=(Any, note))
            with in_module(older):
                stored = forms.with_whole({}, older(amount=500), None, None)

            def read(stored, attributes):
                flow = mock.Mock()
                claim = define(
                    "model", "Claim", {"__module__": __name__, **attributes}, cents="", note=(Any, 0)
                )
                with in_module(claim):
                    forms.whole_of(flow, "judge", stored, None, None)
                return [it.args[0] for it in flow._warn.call_args_list]

            self.assertRegex(*read(stored, {}), "^the result of 'judge' has `amount`.* lacks `cents`")
            self.assertEqual(read(stored, {"__retired_fields__": ("amount",)}), [])


class Classes(Reports):
    def test_a_signal_keeps_its_subclass_at_any_depth(self):
        rejected = Rejected("anna")
        for value, kind in (rejected, Decision), ([rejected], list[Decision]), ([Case(rejected)], list[Case]):
            data = values.encode_signal("it", value)
            self.assertEqual(values.decode_sent(data, kind, is_new=True, warn=self.fail), value)

    def test_a_signal_of_the_fifth_release_replays_as_it_did_with_a_warning(self):
        data = b"\x81\xa2by\xa4anna\x81\xa7classes\x81\xa8Rejected\x91\x00"
        read = self.assert_warns("sent as Rejected.* union", values.decode_sent, data, Decision, is_new=False)
        self.assertEqual(read, Decision("anna"))

    def test_any_other_change_of_a_class_is_reported(self):
        data = values.encode_signal("it", Postponed("anna"))
        self.assert_warns(
            "as Postponed, and is read as Decision", values.decode_sent, data, Decision, is_new=True
        )
        for flavour in DEFINITIONS:
            data, order = written(define(flavour, "Sale", cents=5)()), define(flavour, "Order", cents=0)
            self.assertEqual(self.assert_warns("stored as Sale", values.decode, data, order).cents, 5)
            values.decode(data, define(flavour, "Order", {"__former_names__": ("Sale",)}, cents=0), self.fail)

    def test_a_signal_of_an_unknown_class_is_reported_if_a_union_reads_it_as_a_dict(self):
        def received(answer, kind, **options):
            # In a model, pydantic chooses the member.
            data = values.encode_signal("it", {"answer": answer})
            return values.decode_sent(data, kind, is_new=True, **options)

        verdict = dataclasses.make_dataclass("Verdict", ["by"])
        union = Union[dict[str, str], dataclasses.make_dataclass("Cancel", []), Decision]
        for kind in dict[str, union], pydantic.create_model("Reply", answer=(union, ...)):
            read = self.assert_warns("type Verdict, and is read as a dict", received, verdict("anna"), kind)
            self.assertEqual(dict(read), {"answer": {"by": "anna"}})
            for mapping in {"by": "anna"}, OrderedDict(by="anna"), UserDict(to="anna"):
                self.assertEqual(dict(received(mapping, kind, warn=self.fail)), {"answer": mapping})

    def test_a_stored_subclass_meets_a_deploy(self):
        data, here = written(Rejected("anna"), Decision), {"__module__": __name__}
        base = define("dataclass", "Decision", by="")
        self.assert_warns("stored as Rejected", values.decode, data, base)
        with in_module(type("Declined", (base,), here)):
            self.assertRaisesRegex(Mismatch, "type Rejected.*__former_names__", values.decode, data, base)
        declined = type("Declined", (base,), {**here, "__former_names__": ("Rejected",)})
        longer = dataclasses.make_dataclass("Rejected", [("why", str, "")], bases=(base,))
        longer.__module__ = __name__
        for subclass in declined, longer:
            with in_module(subclass):
                self.assertEqual(values.decode(data, base, self.fail), subclass("anna"))

    def test_a_generic_dataclass_is_read_by_its_arguments(self):
        day = dt.date(2026, 1, 2)
        for page, kind in [
            (Page([Decision("anna")], Rejected("ben")), Page[Decision]),
            (Page([Page([day])]), Page[Page[dt.date]]),
            # The fifth release has taken any plain value for a type variable.
            (Page([{"by": "anna"}]), Page[Decision]),
            (Page([1]), Page[complex]),
            (Page([1]), Page[Annotated[int, {}]]),
        ]:
            self.assertEqual(values.decode(written(page, kind), kind, self.fail), page)
            self.assertEqual(values.decode_argument(values.encode_argument(page, kind, "it"), kind), page)

    def test_a_duration_may_be_negative(self):
        for duration in dt.timedelta(microseconds=-1), dt.timedelta(days=-2, seconds=5), dt.timedelta.min:
            self.assertEqual(values.decode(written(duration), dt.timedelta), duration)


class Waivers(Reports):
    def expired(self, value):
        data = written(value)
        TODAY[0] = 1
        self.addCleanup(TODAY.__setitem__, 0, 0)
        return values.decode(data, type(value))

    def test_a_waived_constraint_waives_no_other_of_its_field(self):
        data = written(define("model", "Credit", cents=1_000)())
        credit = values.decode(data, define("model", "Credit", cents=(int, pydantic.Field(0, ge=0, le=500))))
        credit.cents = 900
        with self.logs():
            self.assertEqual(values.decode_sent(written(credit), type(credit), is_new=True).cents, 900)
        credit.cents = -4_000
        self.assertRaisesRegex(mobula.SerializationError, "cents is refused", written, credit)

    def test_a_waived_check_waives_no_earlier_one_in_its_function(self):
        wallet = self.expired(Wallet(card=Card(1_000)))
        for value in wallet, wallet.card:
            wallet.card.cents = 900
            with self.logs():
                written(value)
            wallet.card.cents = -4_000
            self.assertRaisesRegex(mobula.SerializationError, "overdrawn", written, value)

    def test_a_change_that_a_waived_check_may_hide_is_reported(self):
        card = self.expired(Card(1_000))
        card.uses = 4
        with self.logs() as logs:
            written(card)
        self.assertRegex(*logs.output, "of Card is written despite `Card`, which may hide")
