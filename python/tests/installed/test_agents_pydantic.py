"""Agents of Pydantic AI in workflows."""

import subprocess
import sys
from pathlib import Path

import agents_cases
import skips
from agents_cases import PARALLEL
from agents_comparison import LONG, SETTLED, Trial, asking, paying
from agents_model import notes

from support import PATIENCE_S, TestCase


def setUpModule():
    Case.app = agents_cases.load("agents_pydantic_app", "pydantic_ai", "openai", "fastmcp")


class Case(TestCase):
    package, adapter, extra = "pydantic_ai", "pydantic_ai", "pydantic-ai"


class Conformance(Case):
    @skips.unless_installed("pytest")
    def test_the_suite_for_durable_engines_passes_without_a_skip(self):
        suite = Path(__file__).with_name("agents_conformance.py")
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", suite]
        command.append(f"--basetemp={self.folder / 'cases'}")
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertNotIn("skipped", done.stdout)


class Kills(agents_cases.Kills, Case):
    pass


class Crashes(agents_cases.Crashes, agents_cases.WithoutFramework, Case):
    def test_a_replay_has_what_a_tool_changes_in_a_model_and_its_private_attributes(self):
        def check(run):
            self.assertEqual(run.result, "[Receipt(cents=5)] 1 ['total']")

        self.crash_test([[["book", {}]], "done"], check, "with_model_as_deps")

    def test_a_replay_has_the_usage_of_an_agent_in_a_tool(self):
        script = [[["consult", {"input": '["hi"]'}]], "{}"]
        self.crash_test(script, lambda run: self.assertEqual(run.result, "3"), "with_usage", None)


class OnNode(agents_cases.OnNode, Case):
    trials = (
        Trial("a fallback that judges answers", [LONG], "with_judge"),
        Trial("a fallback after an error", [{"say": "spare", "first": [404]}], "with_spare"),
        Trial("the usage of an agent in a tool", [[["consult", {"input": '["hi"]'}]], "{}"], "with_usage"),
        Trial("an agent fails after once", asking("delegate", [[["pay", {}]], 400])),
        Trial("a streamed run", PARALLEL, "streamed"),
        Trial("a streamed run is cut", [{"say": LONG, "first": ["cut"]}], "streamed", better=LONG),
        Trial("a dynamic toolset", [[["ship", {"name": "error"}]], "done"], "with_dynamic_mcp"),
        Trial("a dynamic toolset fails", paying("ship", name="invalid"), "with_dynamic_mcp", **SETTLED),
    )

    def test_the_timeout_of_a_hook_does_not_hide_that_a_tool_with_once_has_run(self):
        self.hold("bank")
        answer = self.answer([[["transfer", {"then": "dawdle"}]], "{}"], "with_impatient_hook")
        self.assertEqual((answer, notes(self.folder).count("pay")), ('{"cents":5}', 1))

    def test_a_streamed_run_writes_each_piece_once(self):
        run = self.start(PARALLEL, "streamed")
        self.assertEqual([text for _, text in self.texts(run)], ["Found", " SLOW", " FAST"])
        self.assertEqual(run.result(), "Found SLOW FAST")
        self.assertEqual(self.report()["used"], {"tokens": sum(self.model.bills)})

    def test_a_fallback_follows_a_refusal_even_to_a_model_that_cannot_stream(self):
        run = self.start([404], "with_fallback")
        self.assertEqual(self.texts(run), [("clerk.model", "from the spare")])
        self.assertEqual(run.result(), "from the spare")

    def test_the_timeout_of_a_run_cancels_its_step(self):
        self.hold("model-0")
        self.assertEqual(self.answer(["late"], "impatient"), "RunTimedOut")

    def test_each_step_connects_to_the_server_of_a_dynamic_toolset(self):
        self.assertEqual(self.answer([[["fetch", {"name": "far"}]], "{}"], "with_dynamic_mcp"), "FAR")

    def test_what_cannot_be_a_step_is_refused_with_a_remedy_that_works(self):
        self.assert_stuck("`Own` cannot be steps.*DynamicToolset", ["unused"], "with_own_toolset")
        self.assert_stuck("cannot be added at runtime", ["unused"], "with_late_toolset")
        self.assert_stuck("unknown option 'onse'", [[["pay", {}]]], "with_misspelt_option")
        self.assertEqual(self.answer(["fine"], "with_own_dynamic_toolset"), "fine")
