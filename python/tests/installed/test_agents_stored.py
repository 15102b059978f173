"""Agents and graphs that release 0.4.0 has begun go on from what it has stored."""

import os
import shutil
from pathlib import Path
from unittest.mock import patch

import mobula
from agents_model import Model
from graph_support import load

from support import PATIENCE_S, TestCase

FIXTURE = Path(__file__).parents[1] / "fixtures/release-0.4.0/agents.sqlite"
CART = "Cart(items=['tea of 0.4.0'], total=Decimal('1.50'))"


class Stored(TestCase):
    def test_agents_and_graphs_continue_without_repeating_a_call(self):
        app = load("stored_agents_app", "pydantic_ai", "agents", "langgraph.graph")
        model = Model(None, self.addCleanup)
        with patch.dict(os.environ, OPENAI_BASE_URL=model.url):
            mobula.init(journal=shutil.copy(FIXTURE, self.folder), cpus=1)
        self.addCleanup(mobula.shutdown)

        for workflow, result in (
            (app.with_pydantic_ai, ['{"put":"put by 0.4.0"}', CART]),
            (app.with_openai, ["put by 0.4.0", CART]),
            (app.with_rare_results, ["put by 0.4.0", CART, "paid by 0.4.0"]),
        ):
            with self.subTest(workflow):
                (run := workflow.at("waiting")).signal("go", None)
                self.assertEqual((run.result(PATIENCE_S), run.info().warnings), (result, []))
        self.assertEqual(model.requests, [])

        # The second run is behind the first in the line of their thread, although it gets its answer earlier.
        first, second = app.with_graph.at("first"), app.with_graph.at("second")
        second.signal("resume", "no")
        first.signal("resume", "yes")
        log = ["first paid by 0.4.0", "yes"]
        self.assertEqual(first.result(PATIENCE_S), log)
        self.assertEqual(second.result(PATIENCE_S), [*log, f"second paid by {mobula.__version__}", "no"])
