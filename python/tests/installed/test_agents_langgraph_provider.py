"""Graphs with LangChain's model for OpenAI, outside and inside a workflow, against an unkind provider."""

import asyncio
import socket
import tempfile
from pathlib import Path

import mobula
from agents_model import Model, notes
from graph_support import load, streamed, used

from support import PATIENCE_S, TestCase, eventually


def setUpModule():
    global app
    app = load("graph_agents", "langgraph.graph", "langchain.agents", "langchain_openai")


def without_mishaps(script):
    return [turn["say"] if isinstance(turn, dict) else turn for turn in script]


class WithProvider(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal, cls.model = Path(folder.name, "graphs.db"), Model(None, cls.addClassCleanup)
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def test_graphs_end_as_they_do_outside_and_are_charged_what_was_billed(self):
        started = {name: self.start(name, case) for name, case in app.CASES.items()}
        for name, (run, talk, folder) in started.items():
            with self.subTest(name):
                case, expected = app.CASES[name], self.outside(name)
                self.assertEqual(expected[0] if len(expected) == 1 else "", case.error)
                self.assertEqual(run.result(PATIENCE_S), expected)
                self.assertEqual(len(notes(folder)), case.payments)
                self.assertEqual(sorted(notes(folder)), sorted(notes(self.folder / f"{name} outside")))
                self.assert_charged(
                    used(self.journal, run).get("tokens", 0), talk, case.options.get("tokens")
                )
        first, second = started["Retry-After"][1].ledger
        self.assertGreaterEqual(second.at - first.at, 1)
        self.assertEqual("".join(streamed(started["a cut answer"][0])), app.WORDS)
        self.assertEqual("".join(streamed(started["split characters"][0])), "😀 ü É😀")
        self.assertEqual(streamed(started["no stream"][0]), [])

    def start(self, name, case):
        talk, folder = self.model.conversation(case.script, **case.manners), self.folder / name
        folder.mkdir()
        return app.inside.start(name, (name, talk.url, str(folder)), budget={"tokens": 12_000}), talk, folder

    def outside(self, name):
        case, folder = app.CASES[name], self.folder / f"{name} outside"
        folder.mkdir()
        script = without_mishaps(case.script) if name in app.BETTER else case.script
        url = self.model.conversation(script, **case.manners).url
        return self.loop().run_until_complete(app.outside(name, url, str(folder)))

    def loop(self):
        """LangChain keeps its HTTP clients, which belong to the loop that has first used them."""
        if not hasattr(self, "_loop"):
            self._loop = asyncio.new_event_loop()
            self.addCleanup(self._loop.close)
        return self._loop

    def assert_charged(self, charged, talk, tokens):
        silent = [it for it in talk.ledger if it.billed and not it.is_reported]
        if not silent or tokens:
            self.assertEqual(charged, talk.billed + sum(tokens - it.billed for it in silent))
        else:
            self.assertTrue(
                talk.billed <= charged <= talk.billed + 3_000 * len(silent), (talk.billed, charged)
            )

    def test_a_budget_stops_a_graph_without_a_bound(self):
        talk = self.model.conversation(["word " * 100])
        run = app.spender.start("unbounded", (talk.url, {}), budget={"tokens": 300})
        self.assertRaisesRegex(mobula.WorkflowFailed, "budget", run.result, PATIENCE_S)
        self.assertEqual((len(talk.ledger), used(self.journal, run)), (3, {"tokens": talk.billed}))

    def test_a_graph_waits_at_its_budget_until_it_is_given_more(self):
        talk = self.model.conversation(["word " * 100])
        run = app.saver.start("patient", talk.url, budget={"tokens": 300})
        eventually(lambda: "budget" in run.status().reason)
        self.assertEqual(len(talk.ledger), 3)
        run.add_budget({"tokens": 2_000})
        self.assertEqual(run.result(PATIENCE_S), 9)
        self.assertEqual(used(self.journal, run), {"tokens": talk.billed})

    def test_refused_connections_cost_nothing(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            url = f"http://127.0.0.1:{closed.getsockname()[1]}/v1"
            options = {"tokens": 4_000, "retries": 5, "pauses": (0.01, 0.01)}
            run = app.spender.start("refused", (url, options), budget={"tokens": 4_000})
            self.assertRaisesRegex(mobula.WorkflowFailed, "Connection", run.result, PATIENCE_S)
        self.assertEqual(used(self.journal, run).get("tokens", 0), 0)

    def test_a_timeout_of_the_model_fails_by_name(self):
        talk = self.model.conversation([app.after("hang")])
        run = app.spender.start("hung", (talk.url, {"retries": 0, "model_timeout": 0.2}))
        self.assertRaisesRegex(mobula.WorkflowFailed, "`model_timeout` of 0.2 s", run.result, PATIENCE_S)
