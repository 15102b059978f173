"""The graphs of the tests. Their nodes note what they do in a folder, whose files also control them."""

import asyncio
import json
import operator
import os
import time
from pathlib import Path
from typing import Annotated, TypedDict

import mobula
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, AIMessageChunk
from langchain_core.outputs import ChatGeneration, ChatGenerationChunk, ChatResult
from langchain_core.tools import tool
from langgraph.config import get_config
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Send, interrupt
from mobula.agents.langgraph import Checkpointer, run

USAGE = {"input_tokens": 7, "output_tokens": 3, "total_tokens": 10}


def note(name):
    """Runs until no file `hold NAME` exists."""
    config = get_config()["configurable"]
    folder = Path(config["folder"])
    with open(folder / "notes", "a") as file:
        file.write(json.dumps([name, os.getpid(), config["thread_id"], mobula.current_step().key]) + "\n")
    while (folder / f"hold {name}").exists():
        time.sleep(0.01)
    return name


def notes(folder, column=0):
    lines = (folder / "notes").read_text().split("\n")[:-1] if (folder / "notes").exists() else []
    return [json.loads(line)[column] for line in lines]


class Silent(BaseChatModel):
    """Neither streams nor reports its usage."""

    label: str
    _llm_type = "scripted"

    def _generate(self, messages, stop=None, run_manager=None, **options):
        return ChatResult(generations=[ChatGeneration(message=AIMessage(note(self.label)))])


class Scripted(Silent):
    tools: list[str] = []  # noqa: RUF012

    def _stream(self, messages, stop=None, run_manager=None, **options):
        yield ChatGenerationChunk(message=AIMessageChunk(f"<{self.label}"))
        note(self.label)
        calls = [{"name": "look", "args": {"name": name}, "id": name} for name in self.tools]
        yield ChatGenerationChunk(message=AIMessageChunk(">", tool_calls=calls, usage_metadata=USAGE))


@tool
def look(name: str) -> str:
    """Looks something up."""
    return note(name).upper()


async def think(state):
    is_first = len(state["messages"]) == 1
    model = Scripted(label="plan", tools=["fast", "slow"]) if is_first else Scripted(label="answer")
    return {"messages": [await model.ainvoke(state["messages"])]}


agent = StateGraph(MessagesState).add_node(think).add_node("tools", ToolNode([look]))
agent.add_edge(START, "think").add_edge("tools", "think")
agent.add_conditional_edges(
    "think", lambda state: [Send("tools", [call]) for call in state["messages"][-1].tool_calls] or END
)


class Log(TypedDict):
    log: Annotated[list, operator.add]


def parallel(**nodes):
    builder = StateGraph(Log)
    for name, node in nodes.items():
        builder.add_node(name, node).add_edge(START, name)
    return builder


def asking(model):
    return lambda state: {"log": [model.invoke("Well?").text]}


def twice(state):
    return {"log": [interrupt("first?"), interrupt("second?")]}


def flaky(state):
    if mobula.current_step().attempt == 1:
        # The sibling's writes are on disk before this attempt fails.
        place = {"configurable": {"thread_id": get_config()["configurable"]["thread_id"]}}
        while not Checkpointer().get_tuple(place).pending_writes:
            time.sleep(0.01)
        raise KeyError("not yet")
    return {"log": ["flaky"]}


def refused(state):
    error = RuntimeError(note("refused"))
    error.status_code = 400
    raise error


GRAPHS = {
    "pair": parallel(a=asking(Scripted(label="a")), b=asking(Silent(label="b"))),
    "chain": parallel(a=lambda state: {"log": [Silent(label=it).invoke("Well?").text for it in "ab"]}),
    "flaky": parallel(a=asking(Scripted(label="a")), b=flaky),
    "talkative": parallel(a=asking(Scripted(label="a"))).add_edge("a", "a"),
    "refused": parallel(a=refused),
    "endless": parallel(a=lambda state: {"log": [note("round")]}).add_edge("a", "a"),
    "questions": parallel(a=twice, b=lambda state: {"log": [note("sibling")]}),
    "nested": parallel(inner=parallel(a=twice).compile()).compile(),
    "large": parallel(a=lambda state: {"log": [bytes(range(256)) * 20_000]})
    .add_node("b", lambda state: {"log": [len(state["log"][0])]})
    .add_edge("a", "b"),
    "count": parallel(a=lambda state: {"log": [len(state["log"])]}),
}


@mobula.workflow("graph.agent/1")
async def support(flow: mobula.Flow, folder: str) -> list[str]:
    queue, config = mobula.Queue("model", concurrency=1), {"configurable": {"folder": folder}}
    state = await run(agent, {"messages": ["Why?"]}, tokens=100, queue=queue, config=config)
    return [str(message.text) for message in state["messages"]]


@mobula.workflow("graph.case/1", fails_on=(ValueError, TypeError))
async def case(flow: mobula.Flow, which: tuple[str, str, dict]) -> list:
    name, folder, options = which
    config = {**options.pop("config", {}), "configurable": {"folder": folder}}
    if options.pop("answers", False):
        options["on_interrupt"] = lambda question: asyncio.sleep(0, question.upper())
    return (await run(GRAPHS[name], {"log": []}, config=config, **options))["log"]


@mobula.workflow("graph.stored/1")
async def stored(flow: mobula.Flow) -> list:
    """The fixture has this workflow at its second interrupt, with values in parts of 2 KiB."""
    builder = parallel(a=twice, b=lambda state: {"log": [len(state["log"][0]), flow.id]})
    return (await run(builder, {"log": ["x" * 3_000]}))["log"][1:]
