"""Agents of OpenAI's Agents SDK in workflows."""

import asyncio
import json
from unittest import mock

import agents_cases
import agents_comparison
import mobula
from agents_cases import PARALLEL
from agents_comparison import Trial, asking
from agents_model import notes

from support import PATIENCE_S, TestCase


def setUpModule():
    Case.features = agents_cases.load("agents_openai_features", "agents")
    Case.app = Case.features.app


class Case(TestCase):
    package, adapter, extra = "agents", "openai", "openai-agents"


class Features(agents_comparison.CrashComparison, agents_cases.WithModel, Case):
    title = "OpenAI's SDK"


class Kills(agents_cases.Kills, Case):
    pass


class Crashes(agents_cases.Crashes, agents_cases.WithoutFramework, Case):
    def test_a_session_has_each_message_once_whatever_crashes(self):
        def check(run):
            session = self.app.agents.SQLiteSession("talk", self.folder / "session.db")
            roles = [it["role"] for it in asyncio.run(session.get_items())]
            asyncio.run(session.clear_session())
            session.close()
            self.assertEqual((run.result, roles), ("one two", ["user", "assistant"] * 2))

        self.crash_test(["one", "two"], check, "with_session")

    def test_only_calls_that_really_run_are_traced(self):
        sdk = self.app.agents
        processor = mock.Mock(sdk.TracingProcessor)
        sdk.set_trace_processors([processor])
        self.addCleanup(sdk.set_trace_processors, [])
        sdk.set_tracing_disabled(False)
        self.addCleanup(sdk.set_tracing_disabled, True)

        def check(run):
            spans = [call.args[0].span_data.type for call in processor.on_span_start.call_args_list]
            expected = ["generation" if it == "clerk.model" else "function" for it in run.steps]
            self.assertEqual(sorted(spans), sorted(expected))
            self.assertEqual(processor.on_trace_start.call_count, len(run.steps))
            processor.reset_mock()

        self.crash_test(PARALLEL, check)

    def test_once_takes_only_what_it_can_protect(self):
        helper = self.app.agent_for(self.job([])).as_tool("helper", "Helps.")
        for tool in helper, print:
            self.assertRaisesRegex(TypeError, "function tool or an MCP server", self.app.once, tool)


class OnNode(agents_cases.OnNode, Case):
    trials = (
        Trial("handoffs", [[["transfer_to_second", {}]], [["look", {"name": "a"}]], "done"], "with_handoffs"),
        Trial("a guardrail", ["done"], "with_guardrail"),
        Trial("a session", ["one", "two"], "with_session"),
        Trial("an approval", [[["refund", {"cents": 500}]], "{}"], "with_approval"),
        Trial(
            "an agent fails after once", asking("delegate", [[["pay", {}]], 400]), better="BadRequestError"
        ),
        Trial("a tool that raises", [[["value", {"index": 9}]], "{}"]),
    )

    def test_the_tools_of_all_agents_that_handoffs_reach_are_steps(self):
        there, back = [["transfer_to_second", {}]], [["transfer_to_first", {}]]
        script = [there, [["look", {"name": "a"}]], back, [["look", {"name": "b"}]], "done"]
        self.assertEqual(self.answer(script, "with_handoffs"), "done")
        self.assertEqual([self.steps().count(it) for it in ("first.model", "first.tool.look")], [5, 2])

    def test_the_responses_api_streams_too_and_an_incomplete_answer_is_paid_once(self):
        run = self.start([[["look", {"name": "a"}]], "Found {}"], "with_responses")
        self.assertEqual(([text for _, text in self.texts(run)], run.result()), (["Found", " A"], "Found A"))
        self.assertEqual(self.report()["used"], {"tokens": sum(self.model.bills)})
        run = self.start(["too many words"], "with_responses", max_tokens=2)
        self.assertRaisesRegex(
            mobula.WorkflowFailed, "incomplete.*raise `max_tokens`", run.result, PATIENCE_S
        )
        self.assertEqual([self.report()["used"]["tokens"]], self.model.bills[2:])

    def test_the_model_calls_of_a_guardrail_are_steps(self):
        self.assertEqual(self.answer(["done"], "with_guardrail"), "done")
        self.assertEqual(self.steps(), ["screener.model", "clerk.model"])

    def test_the_model_reads_the_same_results_as_outside_a_workflow(self):
        """The last index is out of range, so that call fails."""
        script = [[["value", {"index": index}] for index in range(7)], "{}"]
        self.assertEqual(self.answer(script), asyncio.run(self.app.plain(self.job(script))))
        self.assertEqual(self.model.requests[1]["messages"], self.model.requests[3]["messages"])

    def test_a_run_continues_after_approvals(self):
        """The SDK also asks about arguments that validation would change."""
        amounts = [1, 500, "2"]
        script = [[["refund", {"cents": it}] for it in amounts], "done"]
        asked = [json.dumps({"cents": it}) for it in amounts[1:]]
        self.assertEqual(self.answer(script, "with_approval"), f"{asked} done")
        self.assertEqual(self.steps().count("clerk.tool.refund"), 3)

    def test_what_cannot_be_a_step_is_refused_and_not_reported_to_the_model(self):
        self.assert_stuck("`LocalShellTool`.*function tools", ["unused"], "with_shell")
        self.assert_stuck("`on_stream`", [[["delegate", {"input": "[]"}]], "unused"], "with_streaming_helper")
        self.assert_stuck("'late', which was added", [[["value", {"index": 0}]], "unused"], "with_late_tool")
        for case in "with_skill", "with_lazy_tools":
            self.assert_stuck("skills, plugins or `Lazy` parts of the agent 'clerk'", ["unused"], case)
        self.assertEqual(notes(self.folder), ["model-0", "model-0"])
