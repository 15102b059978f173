"""What callers can learn about workflows, and what the code of one learns about its steps and signals."""

import asyncio
import json
import subprocess
import tempfile
import warnings
from decimal import Decimal
from pathlib import Path

import inbox_app as app
import mobula
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase, eventually


class Inbox(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name) / "inbox.db"
        mobula.init(journal=cls.journal, cpus=2)
        cls.addClassCleanup(mobula.shutdown)

    def flows(self, *args):
        command = [find_binary(), "flows", f"--journal={self.journal}", *args]
        return subprocess.run(command, capture_output=True, text=True)

    def test_runs_are_listed_by_kind_status_and_signal_over_several_pages(self):
        async def start_all():
            return await asyncio.gather(*(app.refund.start_async(f"listed {it}", it) for it in range(130)))

        async def listed_async():
            return [it.id async for it in mobula.list_workflows_async(app.refund, waits_for="screened")]

        def ids(*kind, **selection):
            return sorted(it.id for it in mobula.list_workflows(*kind, **selection) if "listed" in it.id)

        runs = asyncio.run(start_all())
        app.later_refund.start("listed later", {"a"})
        runs[0].signal("approved", True)
        runs[0].result(PATIENCE_S)
        waiting = sorted(run.id for run in runs[1:])
        eventually(lambda: ids(app.refund, status="waiting") == [*waiting, "listed later"])
        self.assertEqual(ids("inbox.refund/1", status="waiting"), waiting)
        self.assertEqual(ids(waits_for="approved"), waiting)
        self.assertEqual((ids("inbox.refund", status="completed"), ids("inbox")), (["listed 0"], []))
        self.assertIn("listed later", asyncio.run(listed_async()))
        self.assertRaisesRegex(ValueError, "must be one of running", mobula.list_workflows, status="open")
        page = json.loads(self.flows("list", "--json", "--waits-for=approved", "--limit=1000").stdout)
        self.assertEqual(sorted(it["id"] for it in page["workflows"] if "listed" in it["id"]), waiting)
        self.assertIn("raise --limit", self.flows("list", "--kind=inbox.refund", "--limit=2").stdout)

    def test_a_repeat_of_a_signal_may_differ_in_attributes_that_are_no_fields(self):
        run = app.refund.start("repeated", 500)
        first, plain, later = (app.Question("", Decimal(1)) for _ in range(3))
        first.received, later.received = 1, 2
        for question in first, plain, later:
            run.signal("question", question, key="click")
        with self.assertRaisesRegex(mobula.WorkflowError, "different request, so this one has no effect"):
            run.signal("question", app.Question("", Decimal(2)), key="click")
        run.cancel()

    def test_a_run_shows_what_it_waits_for_and_a_sender_learns_what_became_of_a_signal(self):
        run = app.refund.start("asked", 500)
        eventually(lambda: run.info().status == "waiting")
        # Any version of the kind finds the run.
        info = app.later_refund.at("asked").info()
        self.assertEqual([(it.step, it.on, it.name) for it in info.waits], [(1, "signal", "approved")])
        self.assertEqual(info.published, {"question": {"text": "Refund?", "cents": "500"}, "stage": "asking"})
        self.assertEqual(run.published("question", app.Question), app.Question("Refund?", Decimal(500)))
        self.assertIsNone(run.published("answer"))
        self.assertRaisesRegex(mobula.WorkflowError, "'stage' is no int", run.published, "stage", int)
        self.assertIn('published stage: "asking"', self.flows("show", "asked").stdout)
        run.signal("aproved", app.Question("", Decimal(1)), key="misspelt")
        with self.assertRaisesRegex(mobula.WorkflowError, "used for a different request"):
            run.signal("aproved", app.Remark("", Decimal(1)), key="misspelt")
        run.signal("approved", "yes", key="text")
        eventually(lambda: run.signal_outcome("text") == "refused")
        self.assertEqual([run.signal_outcome(key) for key in ("misspelt", "tex")], ["pending", "unknown"])
        run.signal("approved", False, key="click")
        self.assertIs(run.result(PATIENCE_S), False)
        outcomes = [run.signal_outcome(key) for key in ("click", "text", "misspelt")]
        self.assertEqual((outcomes, run.published("stage")), (["taken", "dropped", "dropped"], "decided"))
        self.assertRaises(mobula.WorkflowNotFound, app.refund.at("nothing").info)

    def test_a_start_with_another_input_warns_or_raises(self):
        tags = {f"tag {it}" for it in range(20)}
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            for same in (tags, set(sorted(tags, reverse=True))):
                app.later_refund.start("used", same, exactly=True)
        with self.assertWarnsRegex(RuntimeWarning, "'used' was started with another input") as caught:
            app.later_refund.start("used", {"other"})
        self.assertEqual(caught.filename, __file__)
        self.assertRaises(mobula.WorkflowIdTaken, app.refund.start, "used", 5, exactly=True)

    def test_a_run_waits_at_its_budget_until_it_is_given_more(self):
        run = app.thrifty.start("thrifty", budget={"tokens": 100})
        shortage = "more budget: the step needs 60 tokens, and the budget has 40"
        eventually(lambda: shortage in run.status().reason)
        self.assertRaisesRegex(mobula.WorkflowError, 'no "token", but only', run.add_budget, {"token": 1})
        for _ in range(2):
            run.add_budget({"tokens": 50}, key="first")
        eventually(lambda: "the budget has 30 left" in run.status().reason)
        self.assertEqual(self.flows("budget", "thrifty", "tokens", "30").returncode, 0)
        self.assertEqual(run.result(PATIENCE_S), 3)
        self.assertEqual((run.info().budget, run.info().used), ({"tokens": 180}, {"tokens": 180}))
        self.assertRaises(mobula.WorkflowEnded, run.add_budget, {"tokens": 1})

    def test_signals_arrive_in_the_order_in_which_they_were_stored(self):
        """FC-5"""
        gate = self.folder / "gate"
        run = app.race.start("race", str(gate))
        run.signal("c", "first")
        # This one waits in the journal for the next scan, and must not be overtaken.
        self.flows("signal", "race", "a", '"second"')
        run.signal("b", "third")
        run.signal("a", "fourth")
        gate.touch()
        self.assertEqual(run.result(PATIENCE_S), ["first", "second", "third", "fourth"])

    def interrupt_payment(self, workflow):
        gate = self.folder / "gate"
        run = workflow.start(workflow.kind, str(gate))
        eventually((self.folder / "gate has begun").exists)
        run.signal("enough", key="key")
        eventually(lambda: run.signal_outcome("key") == "taken")
        gate.touch()
        return run.result(PATIENCE_S), run.info().warnings

    def test_a_cancelled_task_gets_the_outcome_of_its_payment_first(self):
        self.assertEqual(self.interrupt_payment(app.impatient), (["paid", "cancelled"], []))

    def test_a_run_that_ends_without_the_outcome_of_its_payment_has_a_warning(self):
        result, (warning,) = self.interrupt_payment(app.careless)
        self.assertEqual(result, "not paid")
        self.assertRegex(warning, r'step 2, "wait_for_file" .* the code no longer waits to learn its outcome')


class InVirtualTime(TestCase):
    def test_an_exception_keeps_its_class_and_its_fields_through_every_crash(self):
        declined = "(('no funds',), Decimal('2.50'), None, 'fail')"
        expected = [declined, "Declined: no funds", "True", "ENOENT a.txt", "key"]

        def check(run):
            self.assertEqual([it.split("failed: ")[-1] for it in run.result], expected)

        with self.assertLogs("mobula.workflows"):
            mobula.CrashTest(app.errors).run(check)

    def test_pauses_can_be_set_and_the_clock_of_the_loop_follows_the_history(self):
        with self.assertLogs("mobula.workflows"):
            mobula.CrashTest(app.pauses).run(lambda run: self.assertEqual(run.result, [5, 7, 8]))
