"""Pydantic AI's suite for durable engines, which `test_agents_pydantic.py` runs with pytest.

The suite builds and observes its agents in this process, and recovers runs from parts of their records. So
the host of a worker runs them here, and a list takes the place of the node and its journal.
"""

import asyncio
import itertools

import mobula
import pytest
from agents_model import switch_off_telemetry
from mobula._durable import values
from mobula._durable.guards import install_guards
from mobula._durable.host import Host

switch_off_telemetry()
install_guards()

from mobula.agents.pydantic_ai import MobulaDurability  # noqa: E402
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun  # noqa: E402

runs = {}


@mobula.workflow("agents.conformance/1")
async def workflow(flow: mobula.Flow) -> None:
    agent, prompt, run = runs[flow.id]
    try:
        run.output = (await agent.run(prompt)).output
    except Exception as error:
        run.output = error


class Node:
    """Runs one workflow. It tries each step once, and no timer ever fires."""

    def __init__(self, id, journal):
        self.id, self.journal, self.host = id, journal, Host()
        self.steps, self.end = [], None

    async def run(self):
        names = {number: name for number, name, _ in self.journal}
        recorded = [names.get(number + 1, "") for number in range(max(names, default=0))]
        begin = {"kind": workflow.kind, "id": self.id, "input": values.packed(None), "patches": []}
        await self.turn({**begin, "recorded": recorded}, [])
        for number, name, event in self.journal:
            assert self.steps[number - 1]["name"] == name, "the replay has reached another step"
            await self.turn(None, [event])
        started, attempts = {number for number, _, _ in self.journal}, set()
        while self.end is None:
            for number, step in enumerate(self.steps, 1):
                if number not in started and step["action"] == "Run":
                    started.add(number)
                    attempts.add(asyncio.ensure_future(self.attempt(number, step["name"])))
            done, attempts = await asyncio.wait(attempts, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                self.journal.append(attempt.result())
                await self.turn(None, [self.journal[-1][2]])
        assert "Completed" in self.end, self.end

    async def turn(self, begin, events):
        """A turn must not run within a task."""
        loop = asyncio.get_running_loop()
        report = loop.create_future()
        loop.call_soon(lambda: report.set_result(self.host.turn(1, begin, events)))
        self.steps += (await report)["steps"]
        self.end = report.result()["end"]

    async def attempt(self, number, name):
        answers = asyncio.Queue()
        self.host.begin_attempt(answers.put_nowait, 1, number, f"{self.id}/{number}", 1)
        while "outcome" not in (progress := await answers.get()):
            self.host.follow_attempt(answers.put_nowait, 1, number, 1)
        ((kind, value),) = progress["outcome"].items()
        if kind == "Output":
            return number, name, {"Output": {"step": number, "value": value}}
        failure = {"text": value, "is_unknown": kind == "Unknown", "exception": progress["exception"]}
        return number, name, {"Failed": {"step": number, **failure}}


class Engine:
    name = "Mobula"

    def __init__(self):
        self.ids, self.journals = map(str, itertools.count()), {}

    def durability(self):
        return MobulaDurability()

    async def run(self, agent, prompt):
        return await self.execute(next(self.ids), agent, prompt, [])

    async def recover(self, run, *, after=None):
        agent, prompt, _ = runs[run.id]
        journal = self.journals[run.id]
        outputs = [index for index, (_, _, event) in enumerate(journal) if "Output" in event]
        kept = journal[: None if after is None else outputs[after - 1] + 1]
        return await self.execute(next(self.ids), agent, prompt, kept)

    async def execute(self, id, agent, prompt, journal):
        run = EngineRun(id, AssertionError("the workflow has not ended"))
        runs[id], self.journals[id] = (agent, prompt, run), journal
        await Node(id, journal).run()
        for _, name, event in journal:
            (run.units if "Output" in event else run.failed).append(name.removeprefix(agent.name))
        return run


class TestMobula(DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"

    @pytest.fixture
    def engine(self):
        return Engine()
