"""Agents and graphs go on from what earlier code has stored."""

import json
import os
import shutil
import subprocess
from base64 import b64decode
from functools import cache
from pathlib import Path
from unittest.mock import Mock, patch

import mobula
import skips
from agents_model import Model
from graph_support import load
from mobula._durable.values import unpacked
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase, eventually

FIXTURES = Path(__file__).parents[1] / "fixtures"
VALUES = FIXTURES / "agent-values-1.json"


@cache
def load_app():
    return load("stored_agents_app", "pydantic_ai", "agents", "langgraph.graph")


class Stored(TestCase):
    RELEASE = "0.4.0"

    def test_agents_and_graphs_continue_without_repeating_a_call(self):
        app = load_app()
        fixture = FIXTURES / f"release-{self.RELEASE}/agents.sqlite"
        model = Model(None, self.addCleanup)
        with patch.dict(os.environ, OPENAI_BASE_URL=model.url):
            mobula.init(journal=shutil.copy(fixture, self.folder), cpus=1)
        self.addCleanup(mobula.shutdown)

        put, cart = f"put by {self.RELEASE}", f"Cart(items=['tea of {self.RELEASE}'], total=Decimal('1.50'))"
        for workflow, result in (
            (app.with_pydantic_ai, [f'{{"put":"{put}"}}', cart]),
            (app.with_openai, [put, cart]),
            (app.with_rare_results, [put, cart, f"paid by {self.RELEASE}"]),
        ):
            with self.subTest(workflow):
                (run := workflow.at("waiting")).signal("go", None)
                self.assertEqual((run.result(PATIENCE_S), run.info().warnings), (result, []))
        self.assertEqual(model.requests, [])

        # The second run is behind the first in the line of their thread, although it gets its answer earlier.
        first, second = app.with_graph.at("first"), app.with_graph.at("second")
        second.signal("resume", "no")
        first.signal("resume", "yes")
        log = [f"first paid by {self.RELEASE}", "yes"]
        self.assertEqual(first.result(PATIENCE_S), log)
        self.assertEqual(second.result(PATIENCE_S), [*log, f"second paid by {mobula.__version__}", "no"])


class StoredByTheFifthRelease(Stored):
    RELEASE = "0.5.0"


class StoredByTheSixthRelease(Stored):
    RELEASE = "0.6.0"

    def test_a_failed_graph_is_retried_with_what_a_node_has_changed_in_place(self):
        run = load_app().with_change_in_place.at("failed")
        journal = shutil.copy(FIXTURES / "release-0.6.0/agents.sqlite", self.folder)
        with patch.dict(os.environ, OPENAI_BASE_URL=Model(None, self.addCleanup).url):
            mobula.init(journal=journal, cpus=1)
        self.addCleanup(mobula.shutdown)
        retry = [find_binary(), "flows", f"--journal={journal}", "retry", run.id]
        subprocess.check_output(retry, timeout=PATIENCE_S)
        eventually(lambda: run.status().status == "completed")
        reduced = "reduced by 0.6.0"
        self.assertEqual(run.result(PATIENCE_S), {"prices": {"tea": reduced}, "label": reduced})
        self.assertEqual(run.info().warnings, [])


class Values(TestCase):
    def setUp(self):
        skips.require("langgraph.graph")
        from agents_values import Customer

        def look_up() -> Customer: ...

        self.function, self.stored = look_up, json.loads(VALUES.read_text())
        self.flow = Mock(**{"_get_stuck.side_effect": mobula.WorkflowStuck})

    def result_of(self, stored):
        from mobula.agents._values import whole_of

        return whole_of(self.flow, "look_up", stored, stored["output"], self.function)

    def codec(self, **options):
        from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
        from mobula.agents._graph_values import GraphValues

        return GraphValues(JsonPlusSerializer(**options))

    def test_the_first_version_of_forms_is_read(self):
        from mobula.agents._graph_records import Record

        for it in self.stored["results"]:
            self.assertEqual(repr(self.result_of(it["stored"])), it["repr"])
        for it in self.stored["states"]:
            self.assertEqual(repr(self.codec().decode((it["type"], b64decode(it["data"])))), it["repr"])
        record = Record(*unpacked(b64decode(self.stored["record"])))
        self.assertEqual((record.sent_key, self.codec().decode(record.outcome).artifact.limit), ("run-2", 5))
        self.flow._warn.assert_not_called()

    def test_a_result_whose_class_is_gone_stops_the_run_unless_its_module_is_not_imported(self):
        (stored,) = [it["stored"] for it in self.stored["results"] if it["repr"].startswith("Envelope")]
        with patch("agents_values.Envelope", None):
            self.assertRaises(mobula.WorkflowStuck, self.result_of, stored)
        with patch("mobula.agents._values.sys", Mock(modules={})):
            self.assertEqual(self.result_of(stored), stored["output"])
        self.assertIn("agents_values of its class is not imported", self.flow._warn.call_args.args[0])

    def test_a_record_that_is_stored_by_its_fields_loses_no_attribute_silently(self):
        from agents_values import Envelope

        (value := Envelope((1, 2))).note = "paid"
        self.assertRaisesRegex(mobula.SerializationError, "Envelope", self.codec().form_of, value)

    def test_a_strict_serializer_gets_no_class_that_it_does_not_allow(self):
        (it,) = [it for it in self.stored["states"] if it["repr"].startswith("Customer")]
        typed = it["type"], b64decode(it["data"])
        strict = self.codec(allowed_msgpack_modules=None)
        self.assertRaisesRegex(mobula.SerializationError, "does not allow", strict.decode, typed)
        allowing = self.codec(allowed_msgpack_modules=[("agents_values", "Customer")])
        self.assertEqual(repr(allowing.decode(typed)), it["repr"])
