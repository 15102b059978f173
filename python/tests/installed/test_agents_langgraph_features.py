"""Each feature of LangGraph gives the same results and effects alone, in a workflow, and through crashes."""

import asyncio
import os
import re
import sqlite3
import subprocess
import tempfile
import unittest
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import mobula
from graph_support import load
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, REPOSITORY, TestCase

REFERENCE = REPOSITORY / "docs/reference/agents.md"
# A crash at every point of every program takes minutes. `MOBULA_TEST_FEATURES=all` runs that.
CRASHED = {
    "changes of the state in place",
    "subgraphs with `checkpointer=True`",
    "`ToolNode`",
}


def setUpModule():
    global app
    app = load("graph_comparison", "langgraph.graph", "langchain.agents")


def taken_effects():
    effects = Counter(app.effects)
    app.effects.clear()
    return effects


class Enough(Exception):
    """Ends a crash test after its execution without a crash."""


class Features(unittest.TestCase):
    def test_each_feature_equals_langgraph_alone_or_is_refused_by_name(self):
        for name, program in app.PROGRAMS.items():
            with self.subTest(name):
                app.effects.clear()
                if program.refusal:
                    test = mobula.CrashTest(app.in_workflow, name)
                    with self.assertRaisesRegex((AssertionError, mobula.WorkflowFailed), program.refusal):
                        test.run(lambda run: run.result)
                else:
                    self.compare(name, name in CRASHED or os.environ.get("MOBULA_TEST_FEATURES") == "all")

    def compare(self, name, crashes):
        outputs, effects = asyncio.run(app.plainly(name)), taken_effects()

        def check(run):
            found = taken_effects()
            self.assertEqual(run.result, outputs)
            if run.crash is None:
                self.assertEqual(found, effects)
            self.assertEqual((set(found), found[app.PAYMENT]), (set(effects), effects[app.PAYMENT]))
            if not crashes:
                raise Enough

        with suppress(Enough):
            mobula.CrashTest(app.in_workflow, name).run(check)

    def test_the_reference_lists_the_features(self):
        section = REFERENCE.read_text().partition("### Features of LangGraph")[2].partition("\n#")[0]
        rows = re.findall(r"^\| [^|]+ \| ([^|]+) \| (equal|refused) \|$", section, re.MULTILINE)
        listed = {name: outcome for names, outcome in rows for name in names.split("; ")}
        self.assertEqual(
            listed, {name: "refused" if it.refusal else "equal" for name, it in app.PROGRAMS.items()}
        )

    def test_a_crash_test_reports_a_call_that_an_operator_would_have_to_settle(self):
        test = mobula.CrashTest(app.paying_unsteadily)
        self.assertRaisesRegex(AssertionError, r"at point \d+: .* in doubt: .* other arguments", test.run, id)


class OnANode(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name, "graphs.db")
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def test_a_change_in_place_beside_another_node_is_kept_with_a_warning(self):
        run = app.changing_in_parallel.start("parallel")
        self.assertEqual(run.result(PATIENCE_S), ["discount", "beside", 20])
        self.assertRegex("".join(run.info().warnings), "changed the channel 'prices' of its graph in place")

    def test_a_change_in_place_is_not_stored_again_in_each_checkpoint(self):
        self.assertEqual(app.changing_once.start("large", 100_000).result(PATIENCE_S), 21)
        with closing(sqlite3.connect(self.journal)) as journal:
            [(stored,)] = journal.execute("SELECT sum(length(body)) FROM mobula_record")
        self.assertLess(stored, 10 * 100_000)

    def test_what_a_checkpoint_cannot_share_causes_a_warning(self):
        shared, apart = (app.sharing.start(f"sharing {it}", it) for it in (True, False))
        shared.result(PATIENCE_S), apart.result(PATIENCE_S)
        self.assertRegex("".join(shared.info().warnings), "'log' does not follow.*several tasks .* at 'call'")
        self.assertEqual(list(apart.info().warnings), [])

    def test_a_retry_continues_a_graph_after_an_outage_and_repeats_no_effect(self):
        for thread in None, "retried":
            run = self.failed(f"outage in {thread}", thread)
            self.retry(run)
            self.assertEqual(run.result(PATIENCE_S), ["ordered", "shipped"])
            self.assertEqual((self.folder / "effects").read_text().split(), ["ordered", "paid", "shipped"])
            (self.folder / "effects").unlink()

    def test_a_retry_does_not_continue_a_thread_that_another_run_has_used_since(self):
        run = self.failed("overtaken", "shared")
        app.through_outage.start("next", (str(self.folder), "shared")).result(PATIENCE_S)
        self.retry(run)
        self.assertRaisesRegex(mobula.WorkflowFailed, "belongs to another run", run.result, PATIENCE_S)

    def failed(self, id, thread):
        (self.folder / "outage").touch()
        run = app.through_outage.start(id, (str(self.folder), thread))
        self.assertRaisesRegex(mobula.WorkflowFailed, "the carrier is down", run.result, PATIENCE_S)
        (self.folder / "outage").unlink()
        return run

    def retry(self, run):
        subprocess.check_output([find_binary(), "flows", f"--journal={self.journal}", "retry", run.id])
