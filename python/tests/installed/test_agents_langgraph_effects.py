"""Payments in graphs, runs that share a thread, and graphs that change while a run waits."""

import os
import signal
import subprocess
import tempfile
from pathlib import Path
from unittest.mock import patch

import agents_values
import mobula
from graph_support import load
from mobula._runtime.driver import current, find_binary

from support import PATIENCE_S, TestCase, eventually

# What each release changes, and what the runs that it breaks are stuck with.
CHANGES = {
    "node": "the node 'review'",
    "finished": "the node 'draft'",
    "deferred": "the node 'pay'",
    "send": "the node 'sent'",
    "subgraph": "the node 'review/ask'",
    "hidden": "the node 'review/ask'",
    "channel": "the channel 'cents'",
    "class": "a value in the state of its graph cannot be read",
    "join": "the same edges into the node 'review'",
}


def setUpModule():
    global app
    app = load("graph_effects", "langgraph.graph")


def await_reason(run, text):
    eventually(lambda: text in run.status().reason)


class WithJournal(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name, "graphs.db")
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def start(self, name, id="", **options):
        (folder := self.folder / (name + id)).mkdir()
        run = app.effect.start(f"{self._testMethodName} {name}{id}", (name, str(folder), options))
        run.folder = folder
        return run

    def assert_ends(self, run, log, payments):
        self.assertEqual(run.result(PATIENCE_S), log)
        self.assertEqual([it for it in app.notes(run.folder) if "pa" in it], ["pay"] * payments)

    def assert_in_doubt(self, run, text):
        self.assertRaisesRegex(mobula.WorkflowStuck, f"(?s)in doubt.*{text}", run.result, PATIENCE_S)
        self.assertEqual([it for it in app.notes(run.folder) if "pa" in it], ["pay"])

    def keys_of(self, run):
        return [it.removeprefix("key:") for it in app.notes(run.folder) if it.startswith("key:")]

    def flows(self, *arguments):
        command = [find_binary(), "flows", f"--journal={self.journal}", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def settle(self, run, *verdict):
        done = self.flows("settle", run.id, *verdict)
        self.assertEqual(done.returncode, 0, done.stderr)
        eventually(lambda: run.status().status == "completed")

    def test_no_layer_repeats_a_call_or_reports_it_as_not_done(self):
        twice = "retried", "policy", "policy of a subgraph", "subgraph without checkpoints"
        slow = (
            "timeout of a node",
            "timeout with a policy",
            "timeout with a thread",
            "wait_for",
            "failing sibling",
        )
        expected = {**dict.fromkeys(twice, ([5, 5], 2)), **dict.fromkeys(slow, ([5], 1))}
        expected |= {"interrupted": ([5, "MORE?", 6], 2), "declined": (["Fatal('no receipt')"], 1)}
        expected |= {"blocking in a coroutine": ([5], 1), "a node": ([3], 1)}
        expected |= {"nested": ([5, "MORE?", 5], 2)}
        for name, run in [(name, self.start(name)) for name in expected]:
            with self.subTest(name):
                self.assert_ends(run, *expected[name])

    def test_an_unknown_outcome_is_settled_with_what_the_function_would_have_returned(self):
        done, again, tool = self.start("exception"), self.start("exception", "2"), self.start("tool")
        self.assert_in_doubt(done, "TimeoutError: no receipt")
        self.flows("settle", done.id, "--done", '"seven"')
        await_reason(done, "Receipt")
        self.assertIn(f"began with the key {self.keys_of(done)[0]},", done.status().reason)
        self.settle(done, "--done", '{"cents": 7}')
        self.assert_ends(done, [7], 1)
        self.assert_in_doubt(again, "TimeoutError")
        (key,) = self.keys_of(again)
        self.assertIn(f"began with the key {key},", again.status().reason)
        self.settle(again, "--again")
        self.assert_ends(again, [5], 2)
        self.assertEqual(self.keys_of(again), [key, key])
        self.assert_in_doubt(tool, "TimeoutError")
        self.settle(tool, "--done", '"wired"')
        self.assert_ends(tool, ["wired"], 1)

    def test_a_crash_in_a_call_leaves_it_in_doubt_even_without_retries(self):
        for run in (self.start("kill", str(retries), retries=retries) for retries in (0, 1)):
            self.assert_in_doubt(run, "before its result was stored")
            self.settle(run, "--done", '{"cents": 7}')
            self.assert_ends(run, [7], 1)

    def test_a_node_that_runs_again_cannot_pay_another_amount_by_itself(self):
        done, again = self.start("other arguments"), self.start("other arguments", "2")
        self.assert_in_doubt(done, "other arguments")
        self.settle(done, "--done", '{"cents": 5}')
        self.assert_ends(done, [5], 1)
        self.assert_in_doubt(again, "other arguments")
        self.settle(again, "--again")
        self.assert_ends(again, [6], 2)

    def test_an_interrupt_within_a_call_is_refused(self):
        self.assert_in_doubt(self.start("question"), "`interrupt`, which belongs before")

    def test_a_cancellation_during_a_call_leaves_a_warning(self):
        (hold := self.folder / "retried/hold pay").parent.mkdir()
        hold.touch()
        self.addCleanup(hold.unlink)
        run = app.effect.start("cancelled", ("retried", str(hold.parent), {}))
        eventually(lambda: "pay" in app.notes(hold.parent))
        run.cancel()
        self.assertRaises(mobula.WorkflowCancelled, run.result, PATIENCE_S)
        self.assertIn("cancelled during a call of 'pay'", self.flows("show", run.id).stdout)

    def test_once_refuses_what_it_cannot_protect(self):
        self.assertRaisesRegex(TypeError, "takes a function", app.once, app.EFFECTS["edge"].compile())
        self.assertRaisesRegex(TypeError, "takes a function", app.once, lambda: (yield))
        self.assertRaisesRegex(mobula.WorkflowFailed, "cannot protect", self.start("another thread").result)

    def test_that_refusal_does_not_say_that_the_call_around_it_has_had_no_effect(self):
        self.assert_in_doubt(self.start("stray"), "cannot protect")

    def test_a_value_is_whole_or_reported_on_each_way_through_a_graph(self):
        run = app.samples.start("samples")
        from_once, sent, in_state = run.result(PATIENCE_S)
        for seen in from_once, sent, in_state:
            agents_values.check(self, seen, run.info().warnings)

    def test_an_untracked_counter_lasts_as_long_as_outside_a_workflow(self):
        counting, secret = app.counters.start("counting", False), app.counters.start("secret", True)
        self.assertEqual(counting.result(PATIENCE_S), [0, 1] * 4)
        self.assertRaisesRegex(mobula.WorkflowFailed, "'count' is untracked", secret.result, PATIENCE_S)

    def test_a_change_of_the_context_is_reported(self):
        run = self.start("context", context={"cart": []})
        run.result(PATIENCE_S)
        self.assertIn("has changed the `context`", self.flows("show", run.id).stdout)

    def test_a_retry_forgets_what_a_failed_node_has_written(self):
        questions, edge = self.start("questions"), self.start("edge")
        self.assertEqual(questions.result(PATIENCE_S), ["FIRST?", "SECOND?"])
        self.assertEqual(edge.result(PATIENCE_S), ["a", "b"])

    def line_up(self, thread, *questions):
        runs = []
        for question in questions:
            runs.append(app.turn.start(f"{thread} {question}", (thread, [question])))
            await_reason(runs[-1], "on the thread" if runs[1:] else "resume")
        return runs

    def test_the_runs_on_a_thread_take_turns_however_the_first_ends(self):
        ends = {"yes": ["ASK"], "fail": [], "cancel": [], "raise": []}
        lines = {end: self.line_up(end, "ask", "b", "c", "d") for end in ends}
        for end, (first, _, third, _) in lines.items():
            third.cancel()
            self.assertRaises(mobula.WorkflowCancelled, third.result, PATIENCE_S)
            if end == "cancel":
                first.cancel()
            else:
                first.signal("resume", end)
        for end, answer in ends.items():
            self.assertEqual(lines[end][-1].result(PATIENCE_S), ["ask", *answer, "b", "B", "d", "D"])

    def test_a_run_that_has_ended_without_leaving_holds_nobody_up(self):
        (first,) = self.line_up("left", "ask")
        first.signal("resume", "mistake")
        self.assertEqual(first.result(PATIENCE_S), [])
        self.assertEqual(app.turn.start("left b", ("left", ["b"])).result(PATIENCE_S), ["ask", "b", "B"])

    def test_runs_that_begin_together_lose_no_turn(self):
        runs = [app.turn.start(f"crowd {n}", ("crowd", [f"a{n}", f"b{n}"])) for n in range(4)]
        for run in runs:
            run.result(PATIENCE_S)
        log = app.turn.start("crowd", ("crowd", ["last"])).result(PATIENCE_S)
        self.assertEqual([it.upper() for it in log[::2]], log[1::2])
        self.assertCountEqual(log[::2], ["last", *(f"{it}{n}" for it in "ab" for n in range(4))])


class Releases(TestCase):
    def deploy(self, number):
        mobula.shutdown()
        os.environ["GRAPH_RELEASE"] = number
        mobula.init(journal=self.folder / "graphs.db", cpus=1)

    def test_a_run_is_stuck_while_its_graph_lacks_a_part_and_the_line_outlasts_a_crash(self):
        self.enterContext(patch.dict(os.environ))
        self.addCleanup(mobula.shutdown)
        self.deploy("1")
        runs = {change: app.release.start(change, (change, [])) for change in [*CHANGES, "addition"]}
        retiring = {"node": "review", "channel": "cents"}
        runs |= {name: app.release.start(name, (change, [name])) for change, name in retiring.items()}
        for run in runs.values():
            await_reason(run, "resume")
        first, _, third = WithJournal.line_up(self, "chat", "ask", "b", "c")
        os.kill(current().node.pid, signal.SIGKILL)

        self.deploy("2")
        self.assert_check_finds(CHANGES.keys() - {"hidden", "class"})
        for run in [*runs.values(), first]:
            run.signal("resume", "yes")
        for change, text in CHANGES.items():
            with self.subTest(change):
                self.assertRaisesRegex(mobula.WorkflowStuck, text, runs[change].result, PATIENCE_S)
        self.assertEqual(runs["addition"].result(PATIENCE_S), ["yes", "sent", "paid", "audited"])
        self.assertEqual(runs["review"].result(PATIENCE_S), ["sent", "paid"])
        self.assertEqual(runs["cents"].result(PATIENCE_S), ["yes", "sent", "paid"])
        self.assertEqual(third.result(PATIENCE_S), ["ask", "ASK", "b", "B", "c", "C"])

        self.deploy("1")
        for change in CHANGES:
            with self.subTest(change):
                eventually(lambda: runs[change].status().status == "completed")  # noqa: B023
                self.assertEqual(runs[change].result(), ["yes", "sent", "paid"])

    def assert_check_finds(self, changes):
        lines = mobula.check_workflows(self.folder / "graphs.db")
        self.assertEqual(len(lines), len(changes), lines)
        for change in changes:
            self.assertTrue(any(change in it and CHANGES[change] in it for it in lines), (change, lines))
