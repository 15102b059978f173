"""Runs the same agents outside and inside a workflow against the unkind provider, and compares them.

Set `MOBULA_TEST_VERBOSE` to see each outcome, and the counts.
"""

import asyncio
import json
import os
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cache

import mobula
from agents_model import client, notes

from support import PATIENCE_S, eventually

PHOTO = bytes(300_000)
LONG = "do not refund unless the manager agrees, and says so in writing"
SMILE = "Grüße 😀 and 🎉"

cached_client = cache(client)


@dataclass
class Receipt:
    cents: int


class Garbled:
    """Has a form neither as text nor in JSON."""

    def __str__(self):
        raise mobula.Fatal("this is not the tool's word")


@dataclass
class Trial:
    name: str
    script: list
    case: str = "plain"
    manners: dict = field(default_factory=dict)
    options: dict = field(default_factory=dict)
    budget: int = 1_000_000
    #: A part of the outcome in a workflow, where that has to be better than outside.
    better: str = None
    #: What an operator settles the tool with, if it has to be in doubt.
    settled: object = None


def client_at(url):
    """All clients share one pool, which takes long to make. The provider keeps no connection open."""
    return cached_client("http://127.0.0.1").with_options(base_url=url)


async def outcome_of(agent, job):
    """The output or the class of the error, and what the tools have left in the context."""
    try:
        outcome = repr(await agent(job))
    except Exception as error:
        # The failure of a step is also an instance of the class that the step has raised.
        kinds = type(error).__mro__[isinstance(error, mobula.StepFailed) :]
        own = [it for it in kinds if issubclass(it, Exception) and not issubclass(it, mobula.MobulaError)]
        outcome = f"{type(error).__name__}: {error}" if own[0] is Exception else own[0].__name__
    return f"{outcome} {sorted(job.cart)} {job.count}"


def tell(text):
    if os.environ.get("MOBULA_TEST_VERBOSE"):
        print(text)


def paying(tool, **arguments):
    """A script whose model reads what the tool has returned."""
    return [[[tool, arguments]], "{}"]


def asking(tool, script):
    """A script whose model asks another agent twice, as if the first time had failed."""
    return [[[tool, {"input": json.dumps(script)}]]] * 2 + ["done"]


def after(*mishaps):
    return [{"say": LONG, "first": list(mishaps)}]


LOOKS = [[["look", {"name": "a"}], ["look", {"name": "b"}]], [["look", {"name": "c"}]], "Found {}"]
SMILES = [[["put", {"name": SMILE}]], f"{SMILE} {{}}"]
PUTS = [[["put", {"name": it}] for it in ("tea", "jam", "milk")], "{}"]
SETTLED = {"settled": "shipped", "better": "shipped"}
PAID = {"settled": {"cents": 7}, "better": "7"}
WHOLE, IMPOSED = {"stream": False}, "Mobula has limited it to 3 tokens"

TRIALS = (
    Trial("a text", [LONG]),
    Trial("tools", LOOKS),
    Trial("tools without a stream", LOOKS, options=WHOLE),
    Trial("tools with the Responses API", LOOKS[1:], "with_responses"),
    Trial("parallel tools change the context", PUTS),
    Trial("an unknown tool", [[["missing", {}]], [["missing", {}]], "done"]),
    Trial("too many turns", LOOKS, "with_one_turn"),
    Trial("a typed output", ['{"cents": 5}'], "with_output_type"),
    Trial("an invalid output", ["five", "five"], "with_output_type"),
    Trial("a photo", ["a cat"], "with_photo", budget=20_000),
    Trial("an agent that is a tool", paying("delegate", input=json.dumps(LOOKS))),
    Trial("an agent in a tool", paying("consult", input=json.dumps([LONG]))),
    Trial("the agent's own limit", [LONG], "limited"),
    Trial("a refusal", [400]),
    Trial("a wrong key", [401]),
    Trial("an outage", after(500, 529), options={"pauses": (0.01, 0.01)}, budget=10_000),
    Trial("a long outage", [503], options={"retries": 2, "pauses": (0.01, 0.01)}),
    Trial("a rate limit", after([429, {"retry-after": "1"}])),
    Trial("split characters", SMILES, manners={"splits": True}),
    Trial("split characters with the Responses API", SMILES, "with_responses", {"splits": True}),
    Trial("a model that reasons", LOOKS, manners={"is_reasoning": True}),
    Trial("no usage", [LONG], manners={"omits_usage": True}),
    Trial("a tool with once", paying("transfer", then="succeed")),
    Trial("invalid arguments for it", [[["transfer", {}]], [["transfer", {"then": "succeed"}]], "done"]),
    Trial("it declines", [[["transfer", {"then": "decline"}]], *paying("transfer", then="succeed")]),
    Trial("it is in an agent in a tool", paying("entrust", input=json.dumps(paying("pay")))),
    Trial("an MCP server", paying("ship", name="box"), "with_mcp"),
    Trial("its result is an error", [[["ship", {"name": "error"}]], "done"], "with_mcp"),
    *(
        Trial(f"the answer meets {it}", after(it), better=LONG)
        for it in ("cut", "cut-done", "reset", "error")
    ),
    Trial("a whole answer is cut", after("cut"), options=WHOLE, better=LONG),
    Trial("the Responses API is cut", after("cut"), "with_responses", better=LONG),
    Trial("the provider hangs", after("hang"), options={"timeout": 3}, better=LONG),
    Trial("Mobula's limit", [LONG], options={"max_tokens": 3}, better=IMPOSED),
    Trial("Mobula's limit without a stream", [LONG], options={"max_tokens": 3, **WHOLE}, better=IMPOSED),
    Trial("Mobula's limit on responses", [LONG], "with_responses", options={"max_tokens": 3}, better=IMPOSED),
    Trial("once and an exception", paying("transfer", then="raise"), **PAID),
    Trial("once and a bad receipt", paying("transfer", then="misread"), **PAID),
    Trial("once and a result without a form", paying("transfer", then="garble"), **PAID),
    Trial("once and a timeout", paying("hurry", then="hang"), **PAID),
    Trial("an MCP server ends", paying("ship", name="crash"), "with_mcp", **SETTLED),
    Trial("an MCP server fails", paying("ship", name="invalid"), "with_mcp", **SETTLED),
    Trial("once and an error as the result", paying("ship", name="error"), "with_once_mcp", **SETTLED),
    Trial(
        "an agent in a tool fails after once", asking("entrust", [[["pay", {}]], 400]), better="has `once`"
    ),
    Trial(
        "once fails in an agent in a tool",
        asking("entrust", [[["transfer", {"then": "raise"}]]] * 2 + ["done"]),
        better="has `once`",
    ),
)


class Comparison:
    """A test for a class with a node, and with the `trials` that only its framework has."""

    def test_agents_behave_as_outside_a_workflow_or_better_and_pay_what_is_billed(self):
        trials = [*TRIALS, *self.trials]
        inside, outside = ([self.prepared(it) for it in trials] for _ in range(2))
        runs = [
            self.app.compared.start(uuid.uuid4().hex, job, budget={"tokens": trial.budget})
            for trial, (job, _) in zip(trials, inside)
        ]
        with ThreadPoolExecutor(len(trials)) as pool:
            ends = [pool.submit(self.finish, *it) for it in zip(trials, runs)]
            expected = asyncio.run(self.run_outside(trials, [job for job, _ in outside]))
        exact = 0
        for trial, end, (job, talk), other in zip(trials, ends, inside, expected):
            with self.subTest(trial.name):
                outcome, report = end.result()
                self.check_outcome(trial, outcome, other)
                self.assertLessEqual(notes(job.folder).count("pay"), 1)
                self.assertEqual(report["warnings"], [])
                exact += self.check_bill(talk, report["used"].get("tokens", 0))
                self.check_pauses(talk)
        better = sum(it.better is not None for it in trials)
        tell(f"{len(trials)} agents: {len(trials) - better} the same, {better} better, {exact} exact bills")

    def prepared(self, trial):
        folder, talk = self.folder / uuid.uuid4().hex, self.model.conversation(**trial.manners)
        folder.mkdir()
        return self.app.Job(trial.case, str(folder), talk.url, json.dumps(trial.script), trial.options), talk

    async def run_outside(self, trials, jobs):
        async def run(trial, job):
            outcome = asyncio.create_task(outcome_of(getattr(self.app, job.case), job))
            # Nothing else ends an answer that hangs.
            await asyncio.wait([outcome], timeout=trial.options.get("timeout", PATIENCE_S))
            return "no answer" if outcome.cancel() else outcome.result()

        return await asyncio.gather(*map(run, trials, jobs))

    def finish(self, trial, run):
        """Returns the outcome of a run and its report. A value that its tool cannot return is refused."""
        if trial.settled is not None:
            self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)
            if isinstance(trial.settled, dict):
                try:
                    # The command waits only a few seconds for a busy worker to check the value.
                    self.assertIn("not recorded yet", self.flows("settle", run.id, "--done", '"no receipt"'))
                except subprocess.CalledProcessError as refusal:
                    self.assertIn("Receipt", refusal.stderr)
                eventually(lambda: "Receipt" in run.status().reason)
            self.flows("settle", run.id, "--done", json.dumps(trial.settled))
            eventually(lambda: run.status().status != "stuck")
        return run.result(PATIENCE_S), self.report(run.id)

    def check_outcome(self, trial, inside, outside):
        tell(f"{trial.name}: {outside}" + f"\n    inside: {inside}" * (inside != outside))
        if trial.better is None:
            self.assertEqual(inside, outside)
        else:
            self.assertIn(trial.better, inside)

    def check_bill(self, talk, charged):
        """Returns whether the provider has reported all usage. Otherwise the reservation is charged."""
        if is_exact := all(it.is_reported for it in talk.ledger):
            self.assertEqual(charged, talk.billed)
        else:
            self.assertGreater(charged, talk.billed)
        return is_exact

    def check_pauses(self, talk):
        for refused, again in zip(talk.ledger, talk.ledger[1:]):
            if refused.outcome == 429:
                self.assertGreaterEqual(again.at - refused.at, 0.99)
