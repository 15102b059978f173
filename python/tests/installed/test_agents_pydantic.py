"""Agents of Pydantic AI in workflows."""

import subprocess
import sys
from pathlib import Path
from unittest import mock

import agents_cases
import agents_comparison
import mobula
import skips
from agents_cases import PARALLEL
from agents_comparison import LONG, PAID, SETTLED, Trial, asking, paying
from agents_model import notes

from support import PATIENCE_S, TestCase, eventually

OUTPUT, AROUND = "with_output_that_pays", "with_once_around_a_dynamic_toolset"


def setUpModule():
    Case.features = agents_cases.load("agents_pydantic_features", "pydantic_ai", "openai", "fastmcp")
    Case.app = Case.features.app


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


class Features(agents_comparison.CrashComparison, agents_cases.WithModel, Case):
    title = "Pydantic AI"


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

    def result_after_a_replay(self, script, case):
        """The first execution of a crash test has no crash, but leaves memory while it waits."""

        def check(run):
            raise agents_cases.Enough(run.result)

        test = mobula.CrashTest(self.app.support, self.job(script, case)).signal(86_400, "approved")
        with self.assertRaises(agents_cases.Enough) as end:
            test.run(check)
        return end.exception.args[0]

    def test_a_change_of_pydantic_ai_applies_only_to_workflows_that_have_not_passed_it(self):
        script = [[["total", {}]], "{}"]
        self.assertIn("Field required", self.result_after_a_replay(script, "with_omitted_arguments"))
        self.assertEqual(self.result_after_a_replay(script, "with_omitted_arguments"), "TOTAL")

    def test_a_replay_calls_no_output_function(self):
        result = self.result_after_a_replay([], "with_outputs")
        self.assertEqual(result, "[Receipt(cents=5), ('A', 'B'), {'CLOSE'}] 5")
        self.assertEqual(
            [it for it in notes(self.folder) if "model" not in it], ["refund", "a", "b", "close"]
        )

    def test_an_output_function_that_cannot_be_a_step_still_works_and_is_reported(self):
        with mock.patch.object(mobula.Flow, "_warn") as warn:
            self.assertEqual(self.result_after_a_replay(["tea"], "with_outputs_that_repeat"), "TEA Tea tea 1")
        self.assertEqual(
            [it.args[0].split("'")[1] for it in warn.call_args_list], ["with_flow", "unstorable"] * 2
        )

    def test_the_options_of_an_output_function_are_checked(self):
        self.assertRaisesRegex(TypeError, "'onse'", self.app.output_options, onse=True)
        self.assertRaisesRegex(TypeError, "'once'", self.app.output_options, step=False, once=True)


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
        Trial(
            "once around a dynamic toolset", paying("transfer", then="raise"), AROUND, **{**PAID, **SETTLED}
        ),
        Trial("retries around once", paying("pay"), "with_retries_around_once", warning="keeps its `once`"),
        Trial(
            "retries within once", paying("pay"), "with_retries_within_once", warning="its toolset's `once`"
        ),
        Trial("repeats that are stated", paying("pay"), "with_stated_repeats"),
        Trial("a wrapper removes once", paying("pay"), "with_careless_wrapper", warning="has removed `once`"),
        Trial(
            "a cancelled output function",
            paying("final_result"),
            "with_cancelled_output",
            better="cancelled",
            warning="has had its effect",
        ),
        *(
            Trial(f"once and an output that must {it}", paying("final_result", then=it), OUTPUT, **PAID)
            for it in ("raise", "garble")
        ),
    )

    def test_workflows_that_share_a_limiter_take_turns_and_others_do_not(self):
        self.hold("model-0")
        runs = [self.start(PARALLEL, it) for it in ("with_limiter", "with_own_limit", "with_own_limit")]
        eventually(lambda: len(notes(self.folder)) == 3)
        runs.append(self.start(PARALLEL, "with_limiter"))
        eventually(lambda: "limiter clerks" in runs[-1].status().reason)
        self.release("model-0")
        self.assertEqual([it.result(PATIENCE_S) for it in runs], ["Found SLOW FAST"] * 4)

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
