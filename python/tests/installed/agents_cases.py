"""The tests that both adapters must pass. Each class needs `app`, the module with the agents."""

import asyncio
import importlib
import json
import os
import signal
import subprocess
import tempfile
import unittest
import uuid
from pathlib import Path
from unittest import mock

import agents_comparison
import agents_values
import mobula
import skips
from agents_comparison import Enough
from agents_model import Model, notes
from mobula._durable import apps
from mobula._runtime.driver import current, find_binary

from support import PATIENCE_S, eventually, has_ended

PARALLEL = [[["look", {"name": "slow"}], ["look", {"name": "fast"}]], "Found {}"]
# The reservations depend on this unused turn more than on their margin.
PADDING = "x" * 5_000
AMPLE = {"tokens": 1_000_000}


def load(app, *packages):
    """Imports the agents for one module of tests, so that the nodes of others need not import a framework."""
    skips.require(*packages)
    for table in apps.workflows, apps.entities, os.environ:
        patch = mock.patch.dict(table, clear=table is not os.environ)
        patch.start()
        unittest.addModuleCleanup(patch.stop)
    return importlib.import_module(app)


class WithModel:
    def setUp(self):
        super().setUp()
        self.model = Model(self.folder, self.addCleanup)

    def job(self, script, case="plain", **options):
        return self.app.Job(case, str(self.model.folder), self.model.url, json.dumps(script), options)

    def start(self, script, case="plain", budget=AMPLE, **options):
        self.name = uuid.uuid4().hex
        return self.app.support.start(self.name, self.job(script, case, **options), budget=budget)

    def answer(self, *args, **options):
        return self.start(*args, **options).result(PATIENCE_S)

    def hold(self, *names):
        for name in names:
            (self.model.folder / f"hold {name}").touch()

    def release(self, *names):
        for name in names:
            (self.model.folder / f"hold {name}").unlink()

    def flows(self, *args):
        command = [find_binary(), "flows", f"--journal={self.journal}", *args]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def report(self, name=None):
        return json.loads(self.flows("--json", "show", name or self.name))

    def steps(self):
        return [it["description"].split('"')[1] for it in self.report()["steps"]]


class Kills(WithModel):
    def test_kills_of_the_worker_and_of_the_node_in_each_step_repeat_no_finished_call(self):
        """One workflow is held at each place, since a new worker needs seconds to import the framework."""
        self.journal = self.folder / "agents.db"
        self.addCleanup(mobula.shutdown)
        mobula.init(journal=self.journal, cpus=1)
        # The calls that are running at the kills, and the number of those that have finished.
        places = [(["model-0"], 0), (["slow", "fast"], 1), (["slow"], 2), (["fast"], 2), (["model-1"], 3)]
        held = [(self.held_in(running), running, finished) for running, finished in places]

        def wait_for_attempt(number):
            for model, running, finished in held:
                folder, self.name = model.folder, model.folder.name
                eventually(lambda: all(notes(folder).count(it) >= number for it in running))  # noqa: B023
                eventually(lambda: self.finished() == finished)  # noqa: B023
            return int(notes(folder, 1)[-1])

        os.kill(wait_for_attempt(1), signal.SIGKILL)
        worker = wait_for_attempt(2)
        os.kill(current().node.pid, signal.SIGKILL)
        eventually(lambda: has_ended(worker))
        mobula.shutdown()
        mobula.init(journal=self.journal, cpus=1)
        wait_for_attempt(3)
        for model, running, _ in held:
            self.model, self.name = model, model.folder.name
            self.release(*running)
            run = self.app.support.at(self.name)
            self.assertEqual(run.result(PATIENCE_S), "Found SLOW FAST")
            calls = ["model-0", "slow", "fast", "model-1", *running, *running]
            self.assertCountEqual(notes(self.model.folder), calls)
            # The provider has also billed the answers that were lost.
            self.assertLessEqual(sum(self.model.bills), self.report()["used"]["tokens"])
            self.assertEqual("".join(it.value for it in run.read() if it.type == "item"), "Found SLOW FAST")

    def held_in(self, calls):
        """Starts a workflow with a model and a folder of its own, after which it is named."""
        folder = self.folder / "+".join(calls)
        folder.mkdir()
        self.model = Model(folder, self.addCleanup)
        self.hold(*calls)
        self.app.support.start(folder.name, self.job([*PARALLEL, PADDING]), budget=AMPLE)
        return self.model

    def finished(self):
        return sum(it["output"] is not None for it in self.report()["steps"])


class Crashes(WithModel):
    def crash_test(self, script, check, case="plain", budget=AMPLE):
        def check_and_forget(run):
            check(run)
            self.model.bills.clear()

        test = mobula.CrashTest(self.app.support, self.job(script, case), budget=budget)
        self.assertGreater(test.run(check_and_forget), 4)

    def test_no_crash_changes_the_answer_or_exceeds_a_budget_that_has_no_room_for_a_lost_call(self):
        budget, answers = 28_000, set()

        def check(run):
            answers.add(run.result)
            self.assertLessEqual(sum(self.model.bills), run.used["tokens"])
            self.assertLessEqual(run.used["tokens"], budget)
            self.assertLessEqual(run.count("clerk.model"), 2)
            self.assertLessEqual(run.count("clerk.tool.look"), 4)

        self.crash_test([*PARALLEL, PADDING], check, budget={"tokens": budget})
        self.assertEqual(answers, {"Found SLOW FAST", "over budget"})

    def test_a_tool_with_once_runs_once_whatever_crashes(self):
        def check(run):
            self.assertEqual((run.result, run.count("clerk.tool.pay")), ("PAY", 1))

        self.crash_test([[["pay", {}]], "{}"], check)

    def test_what_parallel_tools_change_in_the_context_is_there_once_whatever_crashes(self):
        def check(run):
            self.assertEqual(run.result, "['jam', 'milk', 'tea'] 3")

        script = [[["put", {"name": "tea"}], ["put", {"name": "jam"}]], [["put", {"name": "milk"}]], "done"]
        test = mobula.CrashTest(self.app.support, self.job(script, "with_approval_of_the_cart"))
        test.signal(3_600, "approved").run(check)

    def test_a_server_that_is_away_does_not_leave_its_tool_in_doubt(self):
        def check(run):
            self.assertEqual((run.result, run.count("clerk.tool.ship") > 1), ("BOX", True))
            raise Enough

        (self.folder / "away").touch()
        test = mobula.CrashTest(self.app.support, self.job([[["ship", {"name": "box"}]], "{}"], "with_mcp"))
        self.assertRaises(Enough, test.run, check)
        self.assertEqual(notes(self.folder).count("pay"), 1)

    def test_a_waiting_run_goes_on_without_a_toolset_that_is_added_and_says_so(self):
        def check(run):
            self.assertEqual(run.result, "yes")
            self.app.deploys.clear()

        test = mobula.CrashTest(self.app.support, self.job(["done"], "with_deploy"))
        with mock.patch.object(mobula.Flow, "_warn") as warn:
            test.signal(3_600, "approved", "yes").run(check)
        self.assertRegex(warn.call_args.args[0], "goes on without .*, which was added")

    def test_outside_a_workflow_an_agent_works_as_usual(self):
        self.assertEqual(asyncio.run(self.app.plain(self.job(PARALLEL))), "Found SLOW FAST")
        self.assertFalse([it for it in self.model.requests[0] if it.startswith("max_")])

    def test_options_are_checked(self):
        for options in {"max_tokens": 0}, {"retries": "1"}:
            with self.assertRaisesRegex(ValueError, f"`{next(iter(options))}` must be a whole number"):
                asyncio.run(self.app.plain(self.job(["unused"], **options)))


class OnNode(agents_comparison.Comparison, WithModel):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name, "agents.db")
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def assert_stuck(self, reason, *args):
        run = self.start(*args)
        self.addCleanup(run.cancel)
        self.assertRaisesRegex(mobula.WorkflowStuck, reason, run.result, PATIENCE_S)

    def texts(self, run):
        return [(it.step, it.value) for it in run.read() if it.type == "item"]

    def test_text_is_streamed_in_pieces_and_the_reported_usage_is_charged(self):
        pieces = [("clerk.model", it) for it in ("Found", " SLOW", " FAST")]
        self.assertEqual(self.texts(self.start(PARALLEL)), pieces)
        self.assertEqual(self.report()["used"], {"tokens": sum(self.model.bills)})
        self.assertEqual(self.steps(), ["clerk.model", "clerk.tool.look", "clerk.tool.look", "clerk.model"])

    def test_without_streaming_nothing_is_written(self):
        run = self.start(PARALLEL, stream=False)
        self.assertEqual((self.texts(run), run.result()), ([], "Found SLOW FAST"))
        self.assertFalse(self.model.requests[0].get("stream"))
        self.assertEqual(self.report()["used"], {"tokens": sum(self.model.bills)})

    def test_an_answer_is_limited_by_the_agent_or_else_by_the_option(self):
        self.assertEqual(self.answer(["short"], "limited", {"tokens": 4_000}), "short")
        self.assertEqual(self.answer(["short"], "plain", {"tokens": 4_000}, max_tokens=9), "short")
        self.assertEqual(self.answer(["short"], "plain", {"tokens": 4_000}), "over budget")
        limits = [it.get("max_completion_tokens") or it["max_tokens"] for it in self.model.requests]
        self.assertEqual(limits, [7, 9])

    def test_a_refusal_is_not_retried_and_costs_nothing_but_a_rate_limit_is_retried(self):
        for status, calls in (400, 1), (429, 2):
            before = len(self.model.requests)
            self.assertRaisesRegex(mobula.WorkflowFailed, str(status), self.answer, [status], retries=1)
            self.assertEqual(len(self.model.requests) - before, calls)
            self.assertEqual(self.report()["used"].get("tokens", 0), 0)

    def test_a_model_call_waits_for_its_queue(self):
        self.hold("model-0")
        first = self.start(["first"], queue="models")
        eventually(lambda: notes(self.folder))
        second = self.start(["second"], queue="models")
        eventually(lambda: "models" in second.status().reason)
        self.assertEqual(notes(self.folder), ["model-0"])
        self.release("model-0")
        self.assertEqual([first.result(PATIENCE_S), second.result(PATIENCE_S)], ["first", "second"])

    def test_the_calls_of_an_agent_that_is_a_tool_are_steps(self):
        inner = json.dumps([[["look", {"name": "deep"}]], "{}"])
        self.assertEqual(self.answer([[["delegate", {"input": inner}]], "Got {}"]), "Got DEEP")
        self.assertEqual(self.steps()[1:-1], ["helper.model", "helper.tool.look", "helper.model"])

    def test_the_end_of_the_budget_in_such_an_agent_reaches_the_workflow_and_not_the_model(self):
        """Only the helper reads the long result, so the outer agent could still afford a call."""
        inner = json.dumps([[["bulk", {}]], "unused"])
        script = [[["delegate", {"input": inner}]], "It has failed"]
        self.assertEqual(self.answer(script, budget={"tokens": 50_000}), "over budget")
        self.assertEqual(notes(self.folder), ["model-0", "model-0"])

    def test_a_tool_that_fails_for_good_fails_the_workflow_and_cancels_the_other(self):
        self.hold("slow")
        self.addCleanup(self.release, "slow")
        script = [[["look", {"name": "slow"}], ["explode", {}]], "unused"]
        self.assertRaisesRegex(mobula.WorkflowFailed, "clerk.tool.explode.*broken", self.answer, script)

    def test_the_result_of_a_tool_is_whole_or_reported(self):
        calls = [["sample", {"index": index}] for index in range(len(agents_values.VALUES))]
        run = self.start([[*calls, ["local", {}]], "done"], "with_samples")
        *seen, local = json.loads(run.result(PATIENCE_S))
        agents_values.check(self, seen, run.info().warnings)
        self.assertRegex(local, r"\.Local\(cents=5\)$")

    def test_a_step_is_located_in_the_code_of_the_program(self):
        self.answer(PARALLEL)
        for step in self.report()["steps"]:
            self.assertIn(f"{self.app.__name__}.py:", step["description"])

    def test_the_tools_of_an_mcp_server_are_steps(self):
        calls = [["fetch", {"name": "near"}], ["fetch", {"name": "far"}]]
        self.assertEqual(self.answer([calls, "{}"], "with_mcp"), "NEAR FAR")
        self.assertEqual([it["attempts"] for it in self.report()["steps"]], [1] * 5)
        self.assertEqual(self.steps()[2:4], ["clerk.tool.fetch"] * 2)


class WithoutFramework:
    def test_a_missing_framework_names_the_extra(self):
        source = f"import sys; sys.modules[{self.package!r}] = None; import mobula.agents.{self.adapter}"
        self.assertRegex(self.run_program(source).stderr, rf"ImportError: .*'mobula\[{self.extra}\]'")
