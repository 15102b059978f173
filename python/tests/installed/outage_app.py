"""Workflows of generated shapes, whose steps and models fail while a file `outage` exists.

A shape is a list: `["child", shape]`, one of `GROUPS` with further shapes, or one of the leaves with a name.
Each leaf has one effect, which it writes to the ledger together with its key.
"""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any, Optional, TypedDict

import mobula
from agents_model import switch_off_telemetry

from support import eventually

switch_off_telemetry()

import agents  # noqa: E402
import mobula.agents.langgraph  # noqa: E402
import mobula.agents.openai  # noqa: E402
import pydantic_ai  # noqa: E402
from langgraph.graph import START, StateGraph  # noqa: E402
from mobula.agents.pydantic_ai import MobulaDurability  # noqa: E402
from openai.types import responses  # noqa: E402
from pydantic_ai.models.function import FunctionModel  # noqa: E402

CENTURY = timedelta(days=36_500)
GROUPS = ("sequence", "gather", "task group")
LEAVES = ("step", "once", "entity", "pydantic", "openai", "graph", "named graph")


@dataclass
class Job:
    folder: str
    shape: list[Any]


def generate(seed):
    """Returns a shape and the names of its effects. The outage hits at least one of its leaves."""
    draw, numbers, names = random.Random(seed), count(), []

    def shape(depth, is_hit):
        kind = draw.choice(LEAVES if depth == 0 else ("child", "child", *GROUPS))
        if kind in LEAVES:
            names.append(f"{seed}-{next(numbers)}" + ("!" if is_hit else ""))
            return [kind, names[-1]]
        size = 1 if kind == "child" else draw.randint(2, 3)
        hit = draw.randrange(size)
        hits = [(is_hit and it == hit) or draw.random() < 0.1 for it in range(size)]
        return [kind, *(shape(max(0, depth - draw.choice([1, 1, 2])), it) for it in hits)]

    return shape(3, True), names


def reach(folder, name):
    if name.endswith("!") and Path(folder, "outage").exists():
        raise ConnectionRefusedError("the service is down")


def effect(folder, name):
    with Path(folder, "ledger").open("a") as ledger:
        ledger.write(f"{name} {mobula.current_step().key}\n")
    return name


def checked_effect(folder, name):
    reach(folder, name)
    return effect(folder, name)


@mobula.entity("outage.stock")
class Stock:
    free: int = 0
    taken: int = 0

    def add(self, count: int) -> int:
        self.free += count
        return self.free

    def reserve(self) -> int:
        if self.free < 1:
            raise mobula.Fatal(f"only {self.free} in stock")
        return self.add(-1)

    def share_of(self, count: int) -> int:
        return count // self.free

    def take(self, folder: str, name: str) -> int:
        if name.endswith("!") and Path(folder, "outage").exists():
            raise mobula.Fatal("the service is down")
        self.taken += 1
        return self.taken


async def pydantic_model(messages, info):
    folder, name = messages[0].parts[0].content.split()
    if len(messages) == 1:
        call = pydantic_ai.ToolCallPart("act", {"folder": folder, "name": name})
        return pydantic_ai.ModelResponse([call])
    reach(folder, name)
    return pydantic_ai.ModelResponse([pydantic_ai.TextPart(name)])


def act(folder: str, name: str) -> str:
    return effect(folder, name)


pydantic_agent = pydantic_ai.Agent(
    FunctionModel(pydantic_model),
    name="clerk",
    tools=[pydantic_ai.Tool(act, metadata={"mobula": {"once": True}})],
    capabilities=[MobulaDurability(retries=0, stream=False)],
)


class OpenAIModel(agents.Model):
    async def get_response(self, system_instructions, input, *args, **kwargs):
        folder, name = input[0]["content"].split()
        if len(input) == 1:
            arguments = f'{{"folder": "{folder}", "name": "{name}"}}'
            call = {"type": "function_call", "call_id": "1", "name": "act", "arguments": arguments}
            return agents.ModelResponse([responses.ResponseFunctionToolCall(**call)], agents.Usage(), None)
        reach(folder, name)
        content = [{"type": "output_text", "text": name, "annotations": []}]
        message = {"type": "message", "id": "2", "role": "assistant", "status": "completed"}
        answer = responses.ResponseOutputMessage(content=content, **message)
        return agents.ModelResponse([answer], agents.Usage(), None)

    def stream_response(self, *args, **kwargs):
        raise NotImplementedError


openai_tool = mobula.agents.openai.once(agents.function_tool(act))
openai_agent = agents.Agent(name="clerk", model=OpenAIModel(), tools=[openai_tool])


class State(TypedDict):
    folder: str
    name: str


graph = StateGraph(State).add_edge(START, "act").add_edge("act", "answer")
graph.add_node("act", lambda state: {"name": effect(**state)})
graph.add_node("answer", lambda state: reach(**state))


async def perform(flow, folder, shape):
    """Returns the names of the leaves, in their order."""
    kind, *parts = shape
    if kind == "child":
        return await flow.child(shaped, Job(folder, parts[0]))
    if kind == "sequence":
        return [name for it in parts for name in await perform(flow, folder, it)]
    if kind == "task group" and hasattr(asyncio, "TaskGroup"):
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(perform(flow, folder, it)) for it in parts]
        return [name for task in tasks for name in task.result()]
    if kind in GROUPS:
        results = await asyncio.gather(*(perform(flow, folder, it) for it in parts))
        return [name for names in results for name in names]
    return [await perform_leaf(flow, folder, kind, parts[0])]


async def perform_leaf(flow, folder, kind, name):
    if kind == "step":
        return await flow.options(retries=0).step(checked_effect, folder, name)
    if kind == "once":
        await flow.options(once=True).step(effect, folder, name)
        await flow.options(retries=0).step(reach, folder, name)
        return name
    if kind == "entity":
        taken = await flow.step(Stock.at(name).take, folder, name)
        return await flow.step(effect, folder, name) if taken == 1 else f"{name} was taken {taken} times"
    if kind == "pydantic":
        return (await pydantic_agent.run(f"{folder} {name}")).output
    if kind == "openai":
        result = await mobula.agents.openai.run(openai_agent, f"{folder} {name}", retries=0, stream=False)
        return result.final_output
    state, thread = {"folder": folder, "name": name}, name if kind == "named graph" else None
    return (await mobula.agents.langgraph.run(graph, state, retries=0, thread=thread))["name"]


@mobula.workflow("outage.shaped/1")
async def shaped(flow: mobula.Flow, job: Job) -> list[str]:
    return await perform(flow, job.folder, job.shape)


@mobula.workflow("outage.patient/1", out_of_retries="wait")
async def patient(flow: mobula.Flow, job: Job) -> list[str]:
    try:
        return await perform(flow, job.folder, job.shape)
    except (mobula.StepFailed, asyncio.CancelledError):
        await flow.options(despite_cancel=True).step(effect, job.folder, f"{flow.id}-refund")
        raise


@mobula.workflow("outage.compensating/1")
async def compensating(flow: mobula.Flow, folder: str) -> None:
    """Fails beside a child that undoes its work when it is cancelled."""
    child = asyncio.ensure_future(flow.child(undoing, folder))
    await flow.signal("go")
    await asyncio.gather(child, perform(flow, folder, ["step", "ship!"]))


@mobula.workflow("outage.undoing/1")
async def undoing(flow: mobula.Flow, folder: str) -> None:
    try:
        await flow.step(effect, folder, "book")
        await flow.signal("never")
    finally:
        await flow.options(despite_cancel=True).step(effect, folder, "undo")


@mobula.workflow("outage.parcel/1")
async def parcel(flow: mobula.Flow, folder: str) -> list[str]:
    await flow.signal("go")
    return await perform(flow, folder, ["step", "parcel!"])


@mobula.workflow("outage.shipping/1")
async def shipping(flow: mobula.Flow, job: Job) -> None:
    """Fails beside its child, performs the shape, and ends after that child."""
    child = asyncio.ensure_future(flow.child(parcel, job.folder))
    try:
        await perform(flow, job.folder, ["step", "label!"])
    finally:
        await perform(flow, job.folder, job.shape)
        await asyncio.wait([child])


@mobula.workflow("outage.deadline/1")
async def with_deadline(flow: mobula.Flow, folder: str) -> None:
    """Refunds when its child is late, and then fails with that child."""
    child = asyncio.ensure_future(flow.child(parcel, folder))
    await asyncio.wait([child], timeout=0.01)
    await perform(flow, folder, ["step", "refund"])
    await child


@mobula.workflow("outage.refunding/1")
async def refunding(flow: mobula.Flow, folder: str) -> str:
    """Refunds for a step that has failed, and then fails with the step beside it."""
    shipment = asyncio.ensure_future(flow.options(retries=0).step(ship_after_refund, folder))
    await asyncio.sleep(0)
    with suppress(mobula.StepFailed):
        await perform(flow, folder, ["step", "label!"])
    await flow.step(effect, folder, "refund")
    return await shipment


@mobula.workflow("outage.refunding-late/1", out_of_retries="wait")
async def refunding_late(flow: mobula.Flow, folder: str) -> str:
    """Refunds after a timer, and then waits with the step beside it."""
    shipment = asyncio.ensure_future(flow.options(retries=0).step(ship_after_refund, folder))
    await asyncio.sleep(0)
    await flow.sleep(0.01)
    await flow.step(effect, folder, "refund")
    return await shipment


def ship_after_refund(folder):
    ledger = Path(folder, "ledger")
    eventually(lambda: ledger.exists() and "refund" in ledger.read_text())
    return checked_effect(folder, "ship!")


@mobula.workflow("outage.fallback/1")
async def falling_back(flow: mobula.Flow, folder: str) -> str:
    """Its cancelled step ends only after its fallback, which has a timeout."""
    payment = asyncio.ensure_future(flow.options(once=True).step(await_effect, folder, "fallback"))
    await flow.signal("go")
    with suppress(mobula.StepFailed):
        await perform(flow, folder, ["step", "first!"])
    payment.cancel()
    await flow.now()
    return await asyncio.wait_for(flow.step(effect, folder, "fallback"), 20)


def await_effect(folder, name):
    effect(folder, "waiting")
    eventually(lambda: name in Path(folder, "ledger").read_text())


@mobula.workflow("outage.order/1", keep=CENTURY)
async def order(flow: mobula.Flow, item: Optional[str] = None) -> int:
    return await flow.step(Stock.at(item or "kettle").reserve)


@mobula.workflow("outage.basket/1", keep=CENTURY)
async def basket(flow: mobula.Flow) -> int:
    """In the fixture `retried-1.sqlite`, one run has been retried, and the retry of another is stored."""
    left = await flow.child(order)
    await flow.signal("confirm")
    return left


@mobula.workflow("outage.audit/1", out_of_retries="wait")
async def audit(flow: mobula.Flow) -> int:
    """In that fixture, it is out of retries."""
    return await flow.options(retries=0).step(Stock.at("kettle").share_of, 0)


@mobula.workflow("outage.brief/1", keep=0.001)
async def brief(flow: mobula.Flow, job: Job) -> list[str]:
    return await perform(flow, job.folder, job.shape)
