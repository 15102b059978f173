"""LangGraph's checkpoints in the journal, and graphs in workflows."""

import asyncio
import os
import shutil
import signal
import tempfile
from pathlib import Path
from unittest.mock import patch

import mobula
import skips
from graph_support import load, streamed, used
from mobula._durable import maps
from mobula._runtime.driver import current

from support import PATIENCE_S, TestCase, eventually, has_ended

ANSWER = ["Why?", "<plan>", "FAST", "SLOW", "<answer>"]


def setUpModule():
    global app, saver
    app = load("graph_app", "langgraph.graph")
    saver = mobula.agents.langgraph.Checkpointer()


def place(thread):
    return {"configurable": {"thread_id": thread, "checkpoint_ns": ""}}


class WithJournal(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name, "graphs.db")
        shutil.copy(Path(__file__).parents[1] / "fixtures/langgraph-1.sqlite", cls.journal)
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def start(self, graph, id="", budget=None, **options):
        return app.case.start(self.id() + id, (graph, str(self.folder), options), budget=budget)

    def assert_fails(self, run, text):
        self.assertRaisesRegex(mobula.WorkflowFailed, text, run.result, PATIENCE_S)

    def assert_forgotten(self):
        self.assertIsNone(saver.get_tuple(place(app.notes(self.folder, 2)[0])))

    def test_the_conformance_suite_passes(self):
        try:
            from langgraph.checkpoint.conformance import checkpointer_test, validate
        except ImportError:
            self.skipTest(skips.without("langgraph.checkpoint.conformance"))

        @checkpointer_test(name="Mobula")
        async def make():
            yield saver

        report = asyncio.run(validate(make))
        self.assertEqual([failure for it in report.results.values() for failure in it.failures], [])
        self.assertTrue(report.passed_all_base())

    def test_a_plain_program_continues_and_branches_a_thread(self):
        graph, thread = app.GRAPHS["count"].compile(checkpointer=saver), place("ü/\0" * 200)
        graph.invoke({"log": []}, thread)
        first = graph.get_state(thread).config
        self.assertEqual(graph.invoke({"log": ["a"]}, thread), {"log": [0, "a", 2]})
        second = graph.get_state(thread).config
        self.assertEqual(graph.invoke({"log": ["b", "c"]}, first), {"log": [0, "b", "c", 3]})
        self.assertEqual(graph.get_state(second).values, {"log": [0, "a", 2]})
        self.assertEqual([it.metadata["step"] for it in graph.get_state_history(thread, limit=2)], [4, 3])
        self.assertRaisesRegex(ValueError, "thread_id", list, saver.list(None))

    def test_a_large_checkpoint_appears_whole_or_not_at_all(self):
        from langgraph.checkpoint.base import empty_checkpoint

        values = {"large": os.urandom(3 << 20), **{f"c{n}": os.urandom(100_000) for n in range(9)}}
        versions = dict.fromkeys(values, 1)
        checkpoint = {**empty_checkpoint(), "channel_values": values, "channel_versions": versions}
        thread, change, seen = place("large"), maps.change, []

        def watched(*args, **parts):
            seen.append(saver.get_tuple(thread))
            return change(*args, **parts)

        with patch.object(maps, "change", watched):
            stored = saver.put(thread, checkpoint, {}, versions)
        self.assertGreater(len(seen), 12)
        self.assertFalse(any(seen))
        saver.put_writes(stored, [("sends", bytes([n % 256]) * 100) for n in range(10_000)], "task")
        found = saver.get_tuple(thread)
        self.assertTrue(found.checkpoint["channel_values"] == values)
        self.assertEqual([it[2][0] for it in found.pending_writes], [n % 256 for n in range(10_000)])

    def test_a_state_of_several_megabytes_passes_through_a_workflow(self):
        self.assertTrue(self.start("large").result(PATIENCE_S) == [bytes(range(256)) * 20_000, 5_120_000])

    def test_a_workflow_of_the_first_format_continues(self):
        run = app.stored.at("stored")
        run.signal("resume", "two")
        self.assertEqual(run.result(PATIENCE_S), ["one", "two", 3_000, "stored"])

    def test_each_interrupt_takes_a_signal_and_siblings_run_once(self):
        run = self.start("questions")
        for answer in None, {"ok": False}:
            run.signal("resume", answer)
        self.assertEqual(run.result(PATIENCE_S), [None, {"ok": False}, "sibling"])
        self.assertEqual(app.notes(self.folder), ["sibling"])
        self.assert_forgotten()

    def test_the_workflow_answers_the_interrupts_of_a_subgraph(self):
        self.assertEqual(self.start("nested", answers=True).result(PATIENCE_S), ["FIRST?", "SECOND?"])

    def test_a_cancelled_graph_leaves_no_checkpoints(self):
        run = self.start("questions")
        eventually(lambda: "resume" in run.status().reason)
        self.assertIsNotNone(saver.get_tuple(place(app.notes(self.folder, 2)[0])))
        run.cancel()
        self.assertRaises(mobula.WorkflowCancelled, run.result, PATIENCE_S)
        self.assert_forgotten()

    def test_later_runs_continue_a_named_thread(self):
        results = [self.start("count", id, thread="chat").result(PATIENCE_S) for id in "ab"]
        self.assertEqual(results, [[0], [0, 1]])

    def test_usage_is_charged_and_a_call_without_usage_counts_in_full(self):
        run = self.start("pair", budget={"tokens": 200}, tokens=100, calls=2)
        self.assertEqual(run.result(PATIENCE_S), ["<a>", "b"])
        self.assertEqual(used(self.journal, run), {"tokens": 110})
        self.assertCountEqual(streamed(run), ["<a", ">", "b"])

    def test_no_model_is_called_beyond_the_reservation_or_the_budget(self):
        self.assert_fails(self.start("pair", "poor", {"tokens": 199}, tokens=100, calls=2), "budget")
        self.assertEqual(app.notes(self.folder), [])
        self.assert_fails(self.start("chain", "wide", {"tokens": 999}, tokens=100), "more model calls than")
        self.assertEqual(app.notes(self.folder), ["a"])

    def test_a_graph_without_a_bound_stops_once_the_budget_is_used_up(self):
        run = self.start("talkative", budget={"tokens": 25})
        self.assert_fails(run, "budget")
        self.assertEqual(used(self.journal, run), {"tokens": 30})

    def test_a_retry_keeps_a_finished_sibling_and_its_text(self):
        run = self.start("flaky", tokens=100)
        self.assertEqual(run.result(PATIENCE_S), ["<a>", "flaky"])
        self.assertEqual((app.notes(self.folder), streamed(run)), (["a"], ["<a>"]))
        self.assertEqual(used(self.journal, run), {"tokens": 10})

    def test_a_refusal_of_the_provider_is_not_retried(self):
        self.assert_fails(self.start("refused"), "RuntimeError: refused")
        self.assertEqual(app.notes(self.folder), ["refused"])
        # An operator can still retry it.
        self.assertIsNotNone(saver.get_tuple(place(app.notes(self.folder, 2)[0])))

    def test_the_recursion_limit_counts_across_steps(self):
        self.assert_fails(self.start("endless", config={"recursion_limit": 5}), "recursion_limit")
        self.assertEqual(len(set(app.notes(self.folder, 3))), 5)

    def test_options_that_cannot_act_are_refused(self):
        self.assert_fails(self.start("count", "calls", calls=2), "only together with `tokens`")
        self.assert_fails(self.start("count", "thread", config={"thread_id": "a"}), "cannot have `thread_id`")
        self.assertRaisesRegex(RuntimeError, "code of a workflow", asyncio.run, app.run(app.agent, {}))


class Kills(TestCase):
    def test_a_kill_of_the_worker_in_each_call_repeats_no_finished_one(self):
        self.kill_in_each_call(kills_node=False)

    def test_a_kill_of_the_node_in_each_call_repeats_no_finished_one(self):
        self.kill_in_each_call(kills_node=True)

    def kill_in_each_call(self, kills_node):
        journal, calls = self.folder / "graphs.db", ["plan", "fast", "slow", "answer"]
        mobula.init(journal=journal, cpus=1)
        self.addCleanup(mobula.shutdown)
        for name in calls:
            (self.folder / f"hold {name}").touch()
        # Four lost reservations, one finished call, and the reservation of the last.
        run = app.support.start("ticket", str(self.folder), budget={"tokens": 510})
        for name, times in zip(calls, [1, 1, 2, 1]):
            self.await_note(name, times)
            if name == "fast":
                self.await_note("slow", 1)
            if name == "slow":
                eventually(lambda: saver.get_tuple(place(app.notes(self.folder, 2)[0])).pending_writes)
            worker = app.notes(self.folder, 1)[-1]
            os.kill(current().node.pid if kills_node else worker, signal.SIGKILL)
            eventually(lambda: has_ended(worker))  # noqa: B023
            (self.folder / f"hold {name}").unlink()
            if kills_node:
                mobula.shutdown()
                mobula.init(journal=journal, cpus=1)
        self.assertEqual(run.result(PATIENCE_S), ANSWER)
        self.assertEqual([app.notes(self.folder).count(name) for name in calls], [2, 2, 3, 2])
        self.assertEqual(len(set(app.notes(self.folder, 3))), 3)
        self.assertEqual(used(journal, run), {"tokens": 420})
        self.assertEqual("".join(streamed(run)), "<plan><answer>")

    def await_note(self, name, times):
        eventually(lambda: app.notes(self.folder).count(name) >= times)


class Missing(TestCase):
    def test_the_error_names_the_extra(self):
        program = "import sys; sys.modules['langgraph'] = None; from mobula import *; import mobula"
        done = self.run_program(f"{program}; dir(mobula); mobula.agents.langgraph")
        self.assertRegex(done.stderr, r"ImportError: .*pip install 'mobula\[langgraph\]'")
