"""Generated values of generated types come back whole, or are refused or reported when they are written.

`MOBULA_TEST_EXAMPLES=10000` runs more of them, and prints how many were refused.
"""

import dataclasses
import json
import logging
import os
import tempfile
import unittest
from collections import Counter
from functools import partial
from typing import TypedDict, Union
from unittest import mock

import mobula
import pydantic
from generated_types import CLOCK, KEYS, MOMENT, NOTES, Release, record, shapes, shown
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.configuration import set_hypothesis_home_dir
from mobula._durable import values
from mobula._durable.classes import is_record
from mobula._durable.reading import Mismatch
from mobula._streams.events import encode_plain
from mobula._streams.states import codec_of
from mobula.agents._values import Forms

# Hypothesis would keep its caches in the repository.
CACHES = tempfile.TemporaryDirectory()
set_hypothesis_home_dir(CACHES.name)

EXAMPLES = int(os.environ.get("MOBULA_TEST_EXAMPLES", 100))
seeded = settings(
    max_examples=EXAMPLES,
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)


def as_result(value, writes, reads):
    return values.decode(values.encode(value, writes, "it"), reads)


def as_argument(value, writes, reads):
    return values.decode(values.encode_argument(value, writes, "it"), reads)


def as_signal(value, _, reads):
    return values.decode_sent(values.encode_signal("it", value), reads, is_new=True)


def in_stream(value, writes, reads):
    return codec_of(reads).load(json.loads(encode_plain(codec_of(writes).dump(value))))


def rolled_back_entity(state, older, change):
    read, kept = values.decode_state(values.encode(state, type(state), "it"), older)
    change(read)
    return values.decode(values.encode(read, older, "it", kept=kept), type(state))


def rolled_back_stream(state, older, change):
    newer, codec = codec_of(type(state)), codec_of(older)
    read, kept = codec.load_state(json.loads(encode_plain(newer.dump(state))))
    change(read)
    return newer.load(json.loads(encode_plain(codec.dump(read, kept))))


class FormsByFields(Forms):
    """Stores each record as adapters store one whose annotations do not describe its fields."""

    def _by_codec(self, value):
        return self._by_fields(value) if is_record(type(value)) else super()._by_codec(value)


#: How a value of a type is written, and how that is read by a type.
WAYS = {
    "result": (lambda it, kind: values.encode(it, kind, "it"), values.decode),
    "signal": (lambda it, _: values.encode_signal("it", it), partial(values.decode_sent, is_new=True)),
    "form": (lambda it, _: Forms().form_of(it), lambda form, _, warn: Forms(warn).value_of(form)),
    "fields": (lambda it, _: FormsByFields().form_of(it), lambda form, _, warn: Forms(warn).value_of(form)),
}


def move(state):
    state.done, state.open = state.open[::-1], []


class Generated(unittest.TestCase):
    def setUp(self):
        self.outcomes = Counter()

    def check(self, expected, way, *arguments):
        values._reported.cache_clear()
        try:
            with mock.patch.object(logging.getLogger("mobula.workflows"), "warning") as warning:
                found = way(*arguments)
        except (mobula.SerializationError, Mismatch):
            self.outcomes[way.__name__, "refused"] += 1
        else:
            is_reported = any("is not stored whole" in it.args[0] for it in warning.call_args_list)
            # A report of a value that is whole would be a false alarm.
            compare = self.assertNotEqual if is_reported else self.assertEqual
            compare(shown(found), shown(expected), way.__name__)
            self.outcomes[way.__name__, "reported" if is_reported else "equal"] += 1

    def assert_mostly_equal(self):
        """Otherwise a codec that refuses or reports everything would pass."""
        if "MOBULA_TEST_EXAMPLES" in os.environ:
            print(self.id(), sorted(self.outcomes.items()))
        for way, _ in list(self.outcomes):
            others = self.outcomes[way, "refused"] + self.outcomes[way, "reported"]
            self.assertGreater(self.outcomes[way, "equal"], 2 * others, way)

    def test_a_value_comes_back_whole_or_is_refused_or_reported(self):
        # PV-1 and PV-2.
        self.check_round_trips(shapes())

    def test_so_does_a_value_of_local_times_and_private_state(self):
        self.check_round_trips(shapes(leaves=[MOMENT, CLOCK], notes=st.none() | NOTES))

    def check_round_trips(self, shapes):
        @seeded
        @given(shapes, st.data())
        def run(shape, data):
            release = Release(is_newer=False)
            kind, value = shape.kind(release), data.draw(shape.values)(release)
            for way in as_result, as_argument, as_signal, in_stream:
                self.check(value, way, value, kind, kind)

        run()
        self.assert_mostly_equal()

    def test_a_deploy_reads_the_same_value_or_refuses_it(self):
        # PV-2 and PV-4.
        @seeded
        @given(shapes(["added", "none", "declared", "renamed"]), st.data())
        def run(shape, data):
            older, newer, build = Release(is_newer=False), Release(is_newer=True), data.draw(shape.values)
            newer.reads_older = True
            for way in as_result, as_signal, in_stream:
                self.check(build(newer), way, build(older), shape.kind(older), shape.kind(newer))

        run()
        self.assert_mostly_equal()

    def test_a_new_type_a_subclass_or_a_validator_changes_no_value_in_silence(self):
        # PV-4 and PV-5.
        changes = ["retyped", "subclass", "renamed subclass", "declared subclass", "validated", "renamed"]
        outcomes = self.outcomes_of_deploys(shapes(changes, leaves=KEYS[1:]))
        for way in WAYS:
            self.assertGreater(outcomes[way, "equal"], EXAMPLES / 4, way)

    def test_a_field_with_a_new_name_and_a_new_type_is_reported(self):
        # So few of the generated shapes are reported that a run may have none.
        shape = record("model", "Class0", KEYS[1], KEYS[2], "retyped", notes=st.none())
        outcomes = self.outcomes_of_deploys(st.just(shape))
        for way in WAYS:
            self.assertGreater(outcomes[way, "reported"], 0, way)

    def outcomes_of_deploys(self, shapes):
        @seeded
        @given(shapes, st.data())
        def run(shape, data):
            older, newer, build = Release(is_newer=False), Release(is_newer=True), data.draw(shape.values)
            for way in WAYS:
                self.outcomes[way, self.outcome_of_deploy(way, shape, build, older, newer)] += 1

        run()
        return self.outcomes

    def outcome_of_deploy(self, way, shape, build, older, newer):
        (write, read), warnings = WAYS[way], []
        values._reported.cache_clear()
        newer.is_checking = False
        expected, value = build(newer), build(older)
        try:
            older.deploy()
            with mock.patch.object(logging.getLogger("mobula.workflows"), "warning") as logged:
                stored = write(value, shape.kind(older))
            newer.deploy()
            newer.is_checking = way != "signal"
            found = read(stored, shape.kind(newer), warn=warnings.append)
        except (mobula.SerializationError, Mismatch):
            return "refused"
        except (AttributeError, TypeError, ValueError):
            # An adapter stops its run at any error, such as that of a class which is gone.
            self.assertIn(way, ("form", "fields"))
            return "refused"
        if warnings or logged.called:
            return "reported"
        self.assertEqual(shown(found), shown(expected), way)
        return "equal"

    def test_a_rollback_that_moves_values_loses_nothing_or_refuses_them(self):
        # PV-3.
        @seeded
        @given(shapes(["added", "added", "none", "renamed"]), st.data())
        def run(shape, data):
            releases = Release(is_newer=False), Release(is_newer=True)
            older, newer = (
                dataclasses.make_dataclass(
                    "State", [(name, list[shape.kind(it)]) for name in ("open", "done")]
                )
                for it in releases
            )
            items = [
                build(releases[1]) for build in data.draw(st.lists(shape.values, min_size=1, max_size=2))
            ]
            for way in rolled_back_entity, rolled_back_stream:
                self.check(newer([], items[::-1]), way, newer(items, []), older, move)

        run()
        self.assert_mostly_equal()

    def test_a_rollback_keeps_a_dict_apart_from_a_record_with_its_keys(self):
        cash = dataclasses.make_dataclass("Cash", [("cents", int)])
        newer = pydantic.create_model("Order", payment=(Union[cash, dict[str, int], None], None))
        older = pydantic.create_model("Order")
        newer_cart = dataclasses.make_dataclass("Cart", [("order", newer)])
        older_cart = dataclasses.make_dataclass("Cart", [("order", older)])

        def copy_order(cart):
            cart.order = cart.order.model_copy()

        for way in rolled_back_entity, rolled_back_stream:
            for payment in cash(5), {"cents": 5}:
                state = newer_cart(newer(payment=payment))
                self.assertEqual(shown(way(state, older_cart, copy_order)), shown(state), way.__name__)

    def test_a_rollback_gives_no_table_of_classes_to_a_state_of_a_stream_that_had_none(self):
        stored = {"cents": 5, "payment": {"cents": 5}}
        older = codec_of(pydantic.create_model("Order", cents=(int, ...)))
        self.assertEqual(older.dump(*older.load_state(stored)), stored)

    def test_nor_does_it_move_the_table_of_a_union_into_a_field(self):
        def cart(*keys):
            return dataclasses.make_dataclass("Cart", [("item", TypedDict("Item", dict.fromkeys(keys, int)))])

        newer, older, item = cart("cents", "count"), codec_of(cart("cents")), {"cents": 5, "count": 2}
        stored = codec_of(Union[newer, int]).dump(newer(item))
        self.assertEqual(older.dump(*older.load_state(stored)), {"item": item})
