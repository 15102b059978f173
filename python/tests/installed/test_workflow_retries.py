"""Runs that an outage has failed or stopped continue after `mobula flows retry`, and repeat no effect.

`MOBULA_SEEDS=0..200` runs more generated shapes, and `MOBULA_SEEDS=7` runs one.
"""

import json
import os
import shutil
import sqlite3
import subprocess
import tempfile
from collections import defaultdict
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path

import graph_support
import mobula
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase, eventually

SEEDS_AT_A_TIME = 25


def setUpModule():
    global app
    app = graph_support.load("outage_app", "agents", "langgraph", "pydantic_ai")


def chosen_seeds():
    first, _, end = os.environ.get("MOBULA_SEEDS", "0..8").partition("..")
    return range(int(first), int(end or int(first) + 1))


class Retries(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name, "outage.db")
        shutil.copy(Path(__file__).parents[1] / "fixtures/retried-1.sqlite", cls.journal)
        cls.flows("retry", "audit")
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def setUp(self):
        super().setUp()
        self.begin_outage()

    def test_generated_shapes_complete_and_have_each_effect_once(self):
        seeds, threads = chosen_seeds(), self.count_threads()
        for first in range(0, len(seeds), SEEDS_AT_A_TIME):
            self.begin_outage()
            shapes = {seed: app.generate(seed) for seed in seeds[first : first + SEEDS_AT_A_TIME]}
            runs = {seed: self.start(app.shaped, f"seed {seed}", it[0]) for seed, it in shapes.items()}
            for seed, run in runs.items():
                with self.subTest(seed=seed, shape=shapes[seed][0]):
                    self.assertRaisesRegex(mobula.WorkflowFailed, "is down", run.result, PATIENCE_S)
            refusals = self.retry_all()
            for seed, (shape, names) in shapes.items():
                threads += str(shape).count("named graph")
                with self.subTest(seed=seed, shape=shape):
                    self.assertIsNone(refusals[runs[seed].id])
                    self.assertEqual(self.result_of(runs[seed]), names)
                    self.assertEqual(runs[seed].info().warnings, [])
                    self.check_effects(shape, self.ledger())
        self.assertEqual(self.count_threads(), threads)

    def test_retries_are_read_from_their_first_format(self):
        runs = [app.basket.at("retried"), app.basket.at("stored"), app.audit.at("audit")]
        eventually(lambda: runs[1].status().status == "waiting")
        for run in runs[:2]:
            run.signal("confirm", None)
        self.assertEqual([self.result_of(run) for run in runs], [9, 8, 0])

    def test_a_span_is_listed_before_anything_is_retried(self):
        run = self.start(app.shaped, "listed", ["step", "listed!"])
        self.assertRaises(mobula.WorkflowFailed, run.result, PATIENCE_S)
        listed = self.flows("retry", "--from", self.begin, "--kind", "outage.shaped")
        self.assertRegex(listed, "listed .* the service is down.*\n1 can continue: add --yes")
        for other in ("--to", self.begin), ("--kind", "outage.order"), ("--reason", "declined"):
            self.assertIn("no run can continue", self.flows("retry", "--yes", "--from", self.begin, *other))
        self.assertEqual(self.count("mobula_message WHERE name = 'listed'"), 0)
        self.assertEqual(run.status().status, "failed")

    def test_a_child_that_has_undone_its_work_is_not_continued(self):
        run = app.compensating.start("compensating", str(self.folder))
        eventually(lambda: "book" in self.ledger())
        run.signal("go")
        self.assertRaises(mobula.WorkflowFailed, run.result, PATIENCE_S)
        self.assertRegex(
            self.retry_all()["compensating"], "its child .* further steps since its cancellation"
        )

    def test_a_child_that_was_cancelled_on_request_is_not_continued(self):
        ways = {"handle": lambda it: it.cancel(), "command": lambda it: self.flows("cancel", it.id)}
        for id, cancel in ways.items():
            run = self.start(app.shipping, id, ["sequence"])
            cancel(self.parcel_of(run))
            self.assertRaises(mobula.WorkflowFailed, run.result, PATIENCE_S)
        refusals = self.retry_all()
        for id in ways:
            self.assertRegex(refusals[id], "its child .* it was cancelled")

    def test_a_child_that_fails_after_a_compensation_is_not_continued(self):
        runs = [self.start(app.shipping, "refunded", ["step", "refund"])]
        runs.append(app.with_deadline.start("late", str(self.folder)))
        eventually(lambda: len(self.ledger()["refund"]) == 2)
        for run in runs:
            self.parcel_of(run).signal("go")
            self.assertRaises(mobula.WorkflowFailed, run.result, PATIENCE_S)
        refusals = self.retry_all()
        for run in runs:
            self.assertRegex(refusals[run.id], "further steps")

    def test_a_step_that_fails_after_a_compensation_is_continued_with_a_warning(self):
        runs = [app.refunding.start("beside", str(self.folder))]
        runs.append(self.start(app.shaped, "plain", ["gather", ["step", "a!"], ["step", "b!"]]))
        for run in runs:
            self.assertRaises(mobula.WorkflowFailed, run.result, PATIENCE_S)
        listed = self.flows("retry", "--from", self.begin)
        self.assertRegex(listed, "\nwarning: beside: step 1 was open .*\n2 can continue")
        self.assertEqual(listed.count("warning"), 1)
        (self.folder / "outage").unlink()
        self.assertIn("warning: step 1 was open", self.flows("retry", "beside"))
        self.assertEqual(self.result_of(runs[0]), "ship!")

    def test_a_step_that_runs_out_of_retries_after_a_compensation_has_that_warning_too(self):
        run = app.refunding_late.start("overdue", str(self.folder))
        self.assertRaisesRegex(mobula.WorkflowStuck, "out of retries", run.result, PATIENCE_S)
        (self.folder / "outage").unlink()
        self.assertIn("warning: step 1 was open", self.flows("retry", "overdue"))
        self.assertEqual(self.result_of(run), "ship!")

    def test_a_fallback_with_a_timeout_does_not_wait_for_a_cancelled_step(self):
        run = app.falling_back.start("fallback", str(self.folder))
        eventually(lambda: "waiting" in self.ledger())
        run.signal("go")
        self.assertEqual(run.result(PATIENCE_S), "fallback")

    def test_an_entity_that_has_refused_is_asked_again(self):
        run = app.order.start("order", "pot")
        self.assertRaisesRegex(mobula.WorkflowFailed, "only 0 in stock", run.result, PATIENCE_S)
        app.Stock.at("pot").add(100)
        self.flows("retry", "order")
        self.assertEqual((self.result_of(run), app.Stock.at("pot").add(0)), (99, 99))

    def test_a_step_that_is_out_of_retries_waits_until_it_is_retried_or_cancelled(self):
        shape = ["gather", ["pydantic", "a!"], ["openai", "b!"], ["graph", "c!"]]
        kept, given_up = (
            self.start(app.patient, "kept", shape),
            self.start(app.patient, "lost", ["step", "d!"]),
        )
        for run in kept, given_up:
            self.assertRaisesRegex(mobula.WorkflowStuck, "out of retries: .* is down", run.result, PATIENCE_S)
        given_up.cancel()
        eventually(lambda: given_up.status().status == "cancelled")
        self.assertEqual(self.retry_all(), {"kept": None})
        self.assertEqual(self.result_of(kept), ["a!", "b!", "c!"])
        effects = {name: len(keys) for name, keys in self.ledger().items()}
        self.assertEqual(effects, {"a!": 1, "b!": 1, "c!": 1, "lost-refund": 1})

    def test_the_checkpoints_of_a_failed_graph_are_deleted_with_its_workflow(self):
        threads = self.count_threads()
        self.start(app.brief, "brief", ["graph", "brief!"])
        eventually(lambda: "brief!" in self.ledger())
        eventually(lambda: self.count("mobula_actor WHERE name = 'brief' AND status <> 'idle'") == 0)
        self.assertEqual(self.count_threads(), threads)

    def check_effects(self, shape, ledger):
        """Only an ordinary step that was cancelled in its body may run again, and then has the same key."""
        kind, *parts = shape
        if kind not in app.LEAVES:
            return [self.check_effects(part, ledger) for part in parts]
        keys = ledger[parts[0]]
        self.assertEqual(len(keys if kind in ("once", "pydantic", "openai") else set(keys)), 1, shape)

    def parcel_of(self, run):
        def find():
            return [it.id for it in mobula.list_workflows(app.parcel) if it.id.startswith(run.id)]

        eventually(find)
        return app.parcel.at(*find())

    def begin_outage(self):
        self.begin = datetime.now(timezone.utc).isoformat()
        (self.folder / "outage").touch()

    def start(self, workflow, id, shape):
        return workflow.start(id, app.Job(str(self.folder), shape))

    def retry_all(self):
        """Ends the outage. Returns why each run that is no child cannot continue, or None."""
        (self.folder / "outage").unlink()
        runs = json.loads(self.flows("--json", "retry", "--from", self.begin, "--yes"))["runs"]
        return {it["id"]: it["refusal"] for it in runs if "/" not in it["id"]}

    def result_of(self, run):
        """A node has taken a retry once its message is gone."""
        eventually(lambda: self.count(f"mobula_message WHERE name = '{run.id}'") == 0)
        return run.result(PATIENCE_S)

    def ledger(self):
        path, keys = self.folder / "ledger", defaultdict(list)
        for name, key in map(str.split, path.read_text().splitlines() if path.exists() else []):
            keys[name].append(key)
        return keys

    def count_threads(self):
        return self.count(
            "mobula_actor WHERE kind = 'mobula.map' AND id IN (SELECT actor FROM mobula_record)"
        )

    def count(self, rows):
        with closing(sqlite3.connect(self.journal)) as journal:
            return journal.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]

    @classmethod
    def flows(cls, *args):
        return subprocess.check_output([find_binary(), "flows", f"--journal={cls.journal}", *args], text=True)
