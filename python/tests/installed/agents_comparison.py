"""Runs the same agents outside and inside a workflow against the unkind provider, and compares them.

The program for each feature of a framework is also replayed, and some crash at each point. Set
`MOBULA_TEST_FEATURES` to `all`, or to names of programs with commas between them, to have those crash at each
point. Set `MOBULA_TEST_VERBOSE` to see each outcome, and the counts.
"""

import asyncio
import json
import os
import re
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from unittest import mock

import mobula
from agents_model import LIMITS, client, notes
from mobula._durable.execution import Execution

from support import PATIENCE_S, REPOSITORY, eventually

REFERENCE = REPOSITORY / "docs/reference/agents.md"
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
    #: A part of the warning that the run must have.
    warning: str = None
    #: A part of the error by which the adapter refuses the program.
    refused: str = None
    #: Whether it crashes at each point even if `MOBULA_TEST_FEATURES` is not set.
    crashes: bool = False


class Features:
    """A decorator that collects the programs for the features of a framework, each with its trial."""

    def __init__(self, app, module):
        self.trials, self.app, self.module = [], app, module

    def __call__(self, title, script, **details):
        def add(program):
            self.trials.append(Trial(title, script, program.__name__, **details))
            return program

        return add

    def program(self, case):
        return self.module.get(case) or getattr(self.app, case)


class Enough(Exception):
    """Ends a crash test after its first execution."""


@contextmanager
def recorded_warnings():
    """Yields a list that gets the warnings of the workflows in this process."""
    warnings = []

    def warn(execution, text):
        if not execution.loop.is_unloaded and text not in warnings:
            warnings.append(text)

    with mock.patch.object(Execution, "warn", warn):
        yield warnings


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
        has_text = own[0] is Exception or own[0].__name__ == "UserError"
        outcome = f"{type(error).__name__}: {error}" if has_text else own[0].__name__
    return f"{outcome} {sorted(job.cart)} {job.count}"


def tell(text):
    if os.environ.get("MOBULA_TEST_VERBOSE"):
        print(text)


def calls(tool, **arguments):
    return [[tool, arguments]]


def paying(tool, **arguments):
    """A script whose model reads what the tool has returned."""
    return [calls(tool, **arguments), "{}"]


def questions_of(talk):
    """What the model was asked, without repeats and without the fields that Mobula sets."""
    own = {"stream", "stream_options", "prompt_cache_key", *LIMITS}
    requests = ({name: it.request[name] for name in it.request.keys() - own} for it in talk.ledger)
    return sorted({json.dumps(it, sort_keys=True) for it in requests})


def asking(tool, script):
    """A script whose model asks another agent twice, as if the first time had failed."""
    return [[[tool, {"input": json.dumps(script)}]]] * 2 + ["done"]


def after(*mishaps):
    return [{"say": LONG, "first": list(mishaps)}]


LOOKS = [[["look", {"name": "a"}], ["look", {"name": "b"}]], [["look", {"name": "c"}]], "Found {}"]
SMILES = [[["put", {"name": SMILE}]], f"{SMILE} {{}}"]
PUTS = [[["put", {"name": it}] for it in ("tea", "jam", "milk")], "{}"]
SETTLED = {"settled": "shipped", "better": "shipped"}
PAID = {"settled": {"cents": 7}, "better": "7", "warning": "was settled, so the context lacks"}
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


class Outside:
    """Needs `features`, the module with the programs, and a model."""

    def prepared(self, trial):
        folder, talk = self.folder / uuid.uuid4().hex, self.model.conversation(**trial.manners)
        folder.mkdir()
        return self.app.Job(trial.case, str(folder), talk.url, json.dumps(trial.script), trial.options), talk

    async def run_outside(self, trials, jobs):
        async def run(trial, job):
            if trial.refused:
                return "not run"
            outcome = asyncio.create_task(outcome_of(self.features.feature.program(job.case), job))
            # Nothing else ends an answer that hangs.
            await asyncio.wait([outcome], timeout=trial.options.get("timeout", PATIENCE_S))
            return "no answer" if outcome.cancel() else outcome.result()

        return await asyncio.gather(*map(run, trials, jobs))

    def check_outcome(self, trial, inside, outside):
        if trial.refused:
            self.assertRegex(inside, f"UserError: .*{re.escape(trial.refused)}")
        elif trial.better is None:
            self.assertEqual(inside, outside)
        else:
            self.assertIn(trial.better, inside)


class CrashComparison(Outside):
    """Tests for a class without a node, and with the `title` that its framework has in the reference."""

    maxDiff = None

    def test_each_feature_has_the_same_result_and_effects_as_outside_whatever_crashes_or_is_refused(self):
        chosen = os.environ.get("MOBULA_TEST_FEATURES")
        for trial in self.features.feature.trials:
            if chosen in (None, "all") or trial.case in chosen.split(","):
                with self.subTest(trial.name), recorded_warnings() as warnings:
                    self.compare(trial, trial.crashes or chosen is not None)
                    self.assertEqual(warnings, [])

    def compare(self, trial, crashes):
        job, talk = self.prepared(trial)
        (expected,) = asyncio.run(self.run_outside([trial], [replace(job, cart=[])]))
        # A program that fails by mistake would do so in a workflow too.
        self.assertNotRegex(expected, r"^\w*Error")
        effects, questions = notes(job.folder), questions_of(talk)

        def forget():
            talk.ledger.clear()
            for path in Path(job.folder).iterdir():
                path.unlink()

        def check(run):
            self.check_outcome(trial, run.result, expected)
            if trial.refused:
                raise Enough
            seen = notes(job.folder)
            self.assertEqual(questions_of(talk), questions)
            # A crash may repeat any effect but a payment, whose tool has `once`.
            self.assertEqual((set(seen), seen.count("pay")), (set(effects), effects.count("pay")))
            if run.crash is None:
                self.assertCountEqual(seen, effects)
            if not crashes:
                raise Enough
            forget()

        forget()
        with suppress(Enough):
            workflow = self.features.compared if crashes else self.features.replayed
            points = mobula.CrashTest(workflow, job).run(check)
            tell(f"{trial.name}: {expected} {effects}, at {points} points")

    def test_the_reference_lists_the_features_as_they_are_tested(self):
        trials = self.features.feature.trials
        same, refused = ([it.name for it in trials if bool(it.refused) is kind] for kind in (False, True))
        self.assertGreaterEqual(len(same), 20)
        row = f"| {self.title} | {'; '.join(same)} | {'; '.join(refused)} |"
        self.assertIn(row, REFERENCE.read_text().splitlines())


class Comparison(Outside):
    """A test for a class with a node, and with the `trials` that only its framework has."""

    def test_agents_behave_as_outside_a_workflow_or_better_and_pay_what_is_billed(self):
        trials = [*TRIALS, *self.trials]
        inside, outside = ([self.prepared(it) for it in trials] for _ in range(2))
        runs = [
            self.features.compared.start(uuid.uuid4().hex, job, budget={"tokens": trial.budget})
            for trial, (job, _) in zip(trials, inside)
        ]
        with ThreadPoolExecutor(len(trials)) as pool:
            ends = [pool.submit(self.finish, *it) for it in zip(trials, runs)]
            expected = asyncio.run(self.run_outside(trials, [job for job, _ in outside]))
        exact = 0
        for trial, end, (job, talk), (other_job, _), other in zip(trials, ends, inside, outside, expected):
            with self.subTest(trial.name):
                outcome, report = end.result()
                tell(f"{trial.name}: {other}" + f"\n    inside: {outcome}" * (outcome != other))
                self.check_outcome(trial, outcome, other)
                if trial.better is None and not trial.refused:
                    self.assertCountEqual(notes(job.folder), notes(other_job.folder))
                else:
                    self.assertLessEqual(notes(job.folder).count("pay"), 1)
                self.assertEqual(len(report["warnings"]), bool(trial.warning), report["warnings"])
                self.assertIn(trial.warning or "", str(report["warnings"]))
                exact += self.check_bill(talk, report["used"].get("tokens", 0))
                self.check_pauses(talk)
        better = sum(it.better is not None for it in trials)
        tell(f"{len(trials)} agents: {len(trials) - better} the same, {better} better, {exact} exact bills")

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
