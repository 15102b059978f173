"""The agents and the graphs that each `fixtures/release-*/agents.sqlite` has in the middle of their work.

With the package and the program of each release, `python stored_agents_app.py` has written it in an empty
folder. What must not be computed again contains the version that has computed it.
"""

import json
import operator
import os
from contextlib import ExitStack
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, TypedDict

import mobula
from agents_model import Model, client, switch_off_telemetry

from support import eventually

switch_off_telemetry()

import agents  # noqa: E402
import pydantic_ai  # noqa: E402
from langgraph.graph import START, StateGraph  # noqa: E402
from langgraph.types import interrupt  # noqa: E402
from mobula.agents import langgraph, openai  # noqa: E402
from mobula.agents._contexts import step_with_context  # noqa: E402
from mobula.agents._tools import tool_step  # noqa: E402
from mobula.agents.pydantic_ai import MobulaDurability  # noqa: E402


@dataclass
class Cart:
    items: list[str] = field(default_factory=list)
    total: Decimal = Decimal(0)


async def fill(cart: Cart) -> str:
    cart.items.append(f"tea of {mobula.__version__}")
    cart.total += Decimal("1.50")
    return f"put by {mobula.__version__}"


@mobula.workflow("stored.pydantic/1")
async def with_pydantic_ai(flow: mobula.Flow) -> list[str]:
    async def put(ctx: pydantic_ai.RunContext[Cart]) -> str:
        return await fill(ctx.deps)

    agent = pydantic_ai.Agent(
        "test", name="clerk", deps_type=Cart, tools=[put], capabilities=[MobulaDurability()]
    )
    result = await agent.run("Put tea into my cart.", deps=(cart := Cart()))
    await flow.signal("go")
    return [result.output, repr(cart)]


@mobula.workflow("stored.openai/1")
async def with_openai(flow: mobula.Flow) -> list[str]:
    @agents.function_tool
    async def put(ctx: agents.RunContextWrapper[Cart]) -> str:
        return await fill(ctx.context)

    model = agents.OpenAIChatCompletionsModel("scripted", client(os.environ["OPENAI_BASE_URL"]))
    script = json.dumps([[["put", {}]], "{}"])
    result = await openai.run(
        agents.Agent("clerk", model=model, tools=[put]), script, context=(cart := Cart())
    )
    await flow.signal("go")
    return [result.final_output, repr(cart)]


@mobula.workflow("stored.steps/1")
async def with_rare_results(flow: mobula.Flow) -> list[str]:
    """Has changes beside a result that is no dict, and a tool with `once` that was not reached at first."""
    attempts = []

    async def reach(_: None) -> dict[str, str]:
        attempts.append(None)
        if len(attempts) == 1:
            raise ConnectionError("the server is away")
        return {"output": f"paid by {mobula.__version__}"}

    text = await step_with_context(flow, "put", fill, cart := Cart())
    paid = await tool_step(flow, "pay", reach, None, str, once=True)
    await flow.signal("go")
    return [text, repr(cart), paid["output"]]


class Log(TypedDict):
    log: Annotated[list[str], operator.add]


@langgraph.once
def pay(name: str) -> str:
    return f"{name} paid by {mobula.__version__}"


@mobula.workflow("stored.graph/1")
async def with_graph(flow: mobula.Flow) -> list[str]:
    def pay_then_ask(state: Log) -> Log:
        return {"log": [pay(flow.id), interrupt("More?")]}

    graph = StateGraph(Log).add_node(pay_then_ask).add_edge(START, "pay_then_ask")
    return (await langgraph.run(graph, {"log": []}, thread="anna"))["log"]


class Prices(TypedDict):
    prices: dict[str, str]
    label: str


@mobula.workflow("stored.changes/1")
async def with_change_in_place(flow: mobula.Flow) -> Prices:
    """Has failed between its two nodes, since release 0.6.0."""

    def reduce(state: Prices) -> None:
        state["prices"]["tea"] = f"reduced by {mobula.__version__}"

    def print_label(state: Prices) -> dict[str, str]:
        if "PRINTER_IS_DOWN" in os.environ:
            raise ConnectionError("the printer is down")
        return {"label": state["prices"]["tea"]}

    graph = StateGraph(Prices).add_sequence([reduce, print_label]).add_edge(START, "reduce")
    return await langgraph.run(graph, {"prices": {"tea": "full"}, "label": ""}, retries=0)


def wait_until_it_waits(run: mobula.WorkflowHandle[Any], text: str) -> None:
    eventually(lambda: (status := run.status()).status == "waiting" and text in status.reason)


if __name__ == "__main__":
    with ExitStack() as stack:
        os.environ["OPENAI_BASE_URL"] = Model(None, stack.callback).url
        os.environ["PRINTER_IS_DOWN"] = "yes"
        mobula.init(journal="agents.sqlite", cpus=1)
        for workflow in with_pydantic_ai, with_openai, with_rare_results:
            wait_until_it_waits(workflow.start("waiting"), '"go"')
        wait_until_it_waits(with_graph.start("first"), '"resume"')
        wait_until_it_waits(with_graph.start("second"), "anna")
        failing = with_change_in_place.start("failed")
        eventually(lambda: failing.status().status == "failed")
        mobula.shutdown()
