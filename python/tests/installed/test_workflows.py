"""Workflows on the node of a script."""

import asyncio
import json
import subprocess
import tempfile
from pathlib import Path

import mobula
from mobula._runtime.driver import find_binary
from shop_app import RECEIPT, Claim, case, notes, receipt, refund, square

from support import PATIENCE_S, TestCase, eventually


class Workflows(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name) / "shop.db"
        mobula.init(journal=cls.journal, cpus=2)
        cls.addClassCleanup(mobula.shutdown)

    def start(self, name, **options):
        return case.start(name, (name, self.folder), **options)

    def flows(self, *args):
        command = [find_binary(), "flows", f"--journal={self.journal}", *args]
        return subprocess.run(command, capture_output=True, text=True)

    def test_a_refund_runs_its_branches_waits_for_a_typed_signal_and_keeps_its_budget(self):
        (self.folder / "hold slow").touch()
        run = refund.start("order", Claim(self.folder), budget={"tokens": 200})
        self.assertWarns(RuntimeWarning, refund.start, "order", Claim(self.folder, cents=1))
        eventually(lambda: "report-fastest" in notes(self.folder))
        self.assertRaises(mobula.GetTimeoutError, run.result, timeout=0.01)
        (self.folder / "hold slow").unlink()
        eventually(lambda: run.status().status == "waiting")
        self.assertRegex(run.status().reason, r'^signal "clerk" \(shop_app.py:\d+\)$')
        run.signal("clerk", "yes")
        eventually(lambda: "not a valid bool: it is of type str" in run.status().reason)
        for _ in range(2):
            run.signal("clerk", True, key="click")
        cents, order = run.result(PATIENCE_S)
        self.assertEqual((cents, sorted(order)), (493, ["report-fastest", "report-slow"]))
        self.assertEqual(run.status(), ("completed", "", (cents, order)))
        report = json.loads(self.flows("--json", "show", "order").stdout)
        self.assertEqual((report["input"]["cents"], report["used"]), (500, {"tokens": 20}))
        self.assertRaises(mobula.WorkflowEnded, run.signal, "clerk", True)
        self.assertRaises(mobula.WorkflowNotFound, refund.at("nothing").status)

    def test_handles_can_be_awaited_and_values_keep_their_types(self):
        async def main():
            run = await receipt.start_async("typed", RECEIPT)
            await run.signal_async("last", RECEIPT)
            return await run, (await run.status_async()).status

        self.assertEqual(asyncio.run(main()), ([RECEIPT] * 3, "completed"))
        self.assertEqual(mobula.Workflow("shop.square/1").start("by name", 4).result(PATIENCE_S), 16)

    def test_each_way_in_which_a_step_fails_reaches_the_code(self):
        retried, *failed = self.start("failures", budget={"tokens": 10}).result(PATIENCE_S)
        self.assertEqual(retried, [3])
        self.assertEqual(
            failed[:4],
            [
                ["StepFailed", False, "KeyError: 'not yet'"],
                ["StepFailed", False, "Fatal: declined at attempt 1"],
                ["StepFailed", False, "Fatal: declined at attempt 1"],
                ["StepFailed", True, "outcome unknown: no result within 10ms"],
            ],
        )
        self.assertIn(
            "the result of 'today' cannot be stored as a plain value: it is of type date", failed[4][2]
        )
        self.assertEqual(
            failed[5], ["OverBudget", False, "the step needs 11 tokens, and the budget has 10 left"]
        )
        self.assertEqual(notes(self.folder), [])

    def test_expected_exceptions_fail_a_workflow_and_all_others_leave_it_stuck(self):
        for name, error, words in [
            ("failed_step", mobula.WorkflowFailed, "step 'refuse': Fatal: declined"),
            ("listed_failure", mobula.WorkflowFailed, "ZeroDivisionError"),
            ("mistake", mobula.WorkflowStuck, r"raised IndexError: list index .* \(shop_app.py:\d+\)"),
            ("ineffective", mobula.WorkflowStuck, "`retries` has no effect on step 1, sleep"),
            ("nested_handle", mobula.WorkflowStuck, r"uses a handle of 'shop.square/1' \(shop_app.py"),
        ]:
            with self.subTest(name):
                self.assertRaisesRegex(error, words, self.start(name).result, PATIENCE_S)

    def test_an_operator_settles_a_step_that_runs_once_with_an_output_of_its_type(self):
        run = self.start("doubt")
        # The later requests find the workflow out of memory, and replay it.
        for _ in range(3):
            self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt.*ValueError", run.result, PATIENCE_S)
        refused = self.flows("settle", "doubt", "--done", '"seven"')
        self.assertRegex(refused.stderr, "still in doubt.*refused: it is not a valid int")
        self.assertEqual((refused.returncode, run.status().status), (1, "stuck"))
        self.assertEqual(self.flows("settle", "doubt", "--done", "7").returncode, 0)
        eventually(lambda: run.status().output == 7)

    def test_children_run_side_by_side_and_end_before_their_parent(self):
        self.assertEqual(self.start("family").result(PATIENCE_S), [0, 1, 4, 9])
        run = self.start("impatient")
        eventually(lambda: notes(self.folder) == ["asleep"])
        run.signal("enough")
        self.assertEqual((run.result(PATIENCE_S), notes(self.folder)), ("done", ["asleep", "woken"]))

    def test_a_timeout_leaves_a_child_behind_that_waits_for_an_operator_and_says_so(self):
        """DSO-1"""

        def stuck_below(parent):
            return [it.id for it in mobula.list_workflows(status="stuck") if it.id.startswith(f"{parent}/")]

        for pages, name in enumerate(["gives_up_doubt", "gives_up_nested_doubt"], 1):
            run = self.start(name)
            eventually(lambda name=name: stuck_below(name))
            (child,) = stuck_below(name)
            run.signal("enough")
            eventually(lambda pages=pages: notes(self.folder) == ["page"] * pages)
            eventually(lambda run=run: run.status().status == "waiting")
            self.assertRegex(run.status().reason, "without step .* whose outcome is open")
            self.assertEqual(self.flows("settle", child, "--done", "7").returncode, 0)
            self.assertEqual(run.result(PATIENCE_S), ["shop.case/1"])

    def test_a_timeout_waits_for_a_child_whose_payment_is_running(self):
        """DSO-1"""
        (self.folder / "hold pay").touch()
        run = self.start("gives_up_payment")
        eventually(lambda: notes(self.folder) == ["pay"])
        run.signal("enough")
        self.assertRaises(mobula.GetTimeoutError, run.result, timeout=1)
        (self.folder / "hold pay").unlink()
        self.assertEqual((run.result(PATIENCE_S), run.status().reason), ("pay", ""))

    def test_a_cancelled_workflow_cleans_up_after_its_child(self):
        run = self.start("parent")
        eventually(lambda: notes(self.folder) == ["asleep"])
        run.cancel()
        self.assertRaises(mobula.WorkflowCancelled, run.result, PATIENCE_S)
        self.assertEqual(notes(self.folder), ["asleep", "woken", "parent"])

    def test_a_wait_that_has_timed_out_takes_no_signal(self):
        """FC-3"""
        run = self.start("timeouts")
        eventually(lambda: notes(self.folder) == ["listening"])
        run.signal("late", 1)
        run.signal("late", 2)
        self.assertEqual(run.result(PATIENCE_S), [True, None, [1, 2]])

    def test_steps_use_tasks_and_other_workflows(self):
        self.assertEqual(self.start("neighbours").result(PATIENCE_S), [27, 25])

    def test_a_history_that_is_larger_than_a_frame_is_replayed(self):
        self.assertEqual(self.start("large").result(PATIENCE_S), 20_000_000)

    def test_requests_that_cannot_work_are_refused_at_once(self):
        self.assertRaisesRegex(mobula.SerializationError, "cents", refund.start, "x", Claim(self.folder, "5"))
        self.assertRaisesRegex(TypeError, "needs its input `claim`", refund.start, "x")
        self.assertRaisesRegex(ValueError, "whole number", square.start, "x", budget={"tokens": 0.5})
        self.assertRaisesRegex(ValueError, "255 bytes", square.start, "x" * 256)
        self.assertRaisesRegex(mobula.WorkflowError, "never started", square.at("x").result)
        self.assertRaisesRegex(mobula.WorkflowError, "no node hosts", mobula.Workflow("other").start, "x")
        self.assertRaisesRegex(TypeError, "async def", mobula.workflow("x"), print)
        self.assertRaisesRegex(ValueError, "both have", mobula.workflow("shop.square/1"), refund.function)
