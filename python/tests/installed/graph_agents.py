"""Graphs and agents with OpenAI's chat model, which run in the same way outside and inside a workflow."""

import asyncio
import json
import operator
from dataclasses import dataclass, field
from typing import Annotated, Any, TypedDict

import mobula
from agents_model import note
from langchain.agents import create_agent
from langchain.agents.middleware import (
    HumanInTheLoopMiddleware,
    ModelCallLimitMiddleware,
    ToolCallLimitMiddleware,
    ToolRetryMiddleware,
)
from langchain.agents.structured_output import ToolStrategy
from langchain_core.caches import InMemoryCache
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.managed import RemainingSteps
from langgraph.prebuilt import ToolNode, ToolRuntime, tools_condition
from langgraph.runtime import get_runtime
from langgraph.types import Command, RetryPolicy, Send, interrupt
from mobula.agents.langgraph import once, run
from pydantic import BaseModel

QUICKLY = RetryPolicy(initial_interval=0.01, jitter=False, retry_on=Exception)
WORDS = "Do not refund unless the manager agrees"
PAY = ["pay", {"cents": 5}]


@dataclass
class Case:
    build: Any
    script: list
    #: The arguments of `Model.conversation`, of the chat model and of `run`, and the graph's configuration.
    manners: dict = field(default_factory=dict)
    model: dict = field(default_factory=dict)
    options: dict = field(default_factory=dict)
    config: dict = field(default_factory=dict)
    answer: Any = True
    payments: int = 0
    #: The class of the exception with which it ends.
    error: str = ""


class Verdict(BaseModel):
    cents: int


def paid(cents):
    note(get_runtime().context["folder"], f"pay-{cents}")
    return f"paid {cents}"


@once
@tool
def pay(cents: int) -> str:
    """Pays."""
    return paid(cents)


@tool(response_format="content_and_artifact")
@once
async def wire(cents: int, runtime: ToolRuntime) -> tuple[str, dict]:
    """Pays, and keeps a receipt."""
    return paid(cents), {"receipt": cents}


@tool
def look(name: str) -> str:
    """Looks something up."""
    if name == "nothing":
        raise LookupError("there is nothing")
    return name.upper()


def thinking(model):
    async def think(state):
        return {"messages": [await model.ainvoke(state["messages"])]}

    return think


def graph_of(node, state=MessagesState, **options):
    return StateGraph(state).add_node("think", node, **options).add_edge(START, "think")


def single(model):
    return graph_of(thinking(model))


def blocking(model):
    return graph_of(lambda state: {"messages": [model.invoke(state["messages"])]})


def streaming(model):
    async def think(state):
        return {"messages": [("ai", "".join([it.text async for it in model.astream(state["messages"])]))]}

    return graph_of(think)


def repeating(model):
    return graph_of(thinking(model), retry_policy=QUICKLY)


def falling_back(model):
    return graph_of(thinking(model.with_fallbacks([model.bind(temperature=0)])))


def handling(model):
    return graph_of(thinking(model), error_handler=lambda state: {"messages": [("ai", "Sorry")]})


def caching(model):
    model.cache = InMemoryCache()
    return graph_of(lambda state: {"messages": [("ai", model.invoke("Well?").text) for _ in range(2)]})


def structured(model):
    async def think(state):
        return {"messages": [("ai", repr(await model.with_structured_output(Verdict).ainvoke("Well?")))]}

    return graph_of(think)


def with_tools(model, **options):
    tools = [look, pay, wire]
    graph = graph_of(thinking(model.bind_tools(tools))).add_node("tools", ToolNode(tools, **options))
    return graph.add_conditional_edges("think", tools_condition).add_edge("tools", "think")


def forgiving(model):
    return with_tools(model, handle_tool_errors=True)


def agent(model, **options):
    return create_agent(model, [look, pay, wire], **options)


def approving(model):
    return agent(model, middleware=[HumanInTheLoopMiddleware({"pay": True})])


def limited(model):
    limits = [ToolCallLimitMiddleware(tool_name="pay", run_limit=1), ModelCallLimitMiddleware(run_limit=2)]
    return create_agent(model, [pay], middleware=limits)


def retrying_tools(model):
    return agent(model, middleware=[ToolRetryMiddleware(initial_delay=0.01, jitter=False)])


def typed_agent(model):
    return agent(model, response_format=ToolStrategy(Verdict))


def nested(model):
    return graph_of(agent(model))


def delegating(model):
    @tool
    async def ask(script: str) -> str:
        """Asks another agent."""
        return (await agent(model).ainvoke({"messages": [script]}))["messages"][-1].text

    return create_agent(model, [ask])


def fanning_out(model):
    class State(MessagesState):
        words: Annotated[list, operator.add]

    async def ask(topic):
        return {"words": [topic + (await model.ainvoke(topic)).text]}

    graph = StateGraph(State).add_node(ask).add_node("sum", lambda it: {"messages": it["words"]}, defer=True)
    return graph.add_conditional_edges(START, lambda _: [Send("ask", it) for it in "abc"]).add_edge(
        "ask", "sum"
    )


def handing_over(model):
    inner = graph_of(lambda state: Command(goto="answer", graph=Command.PARENT)).compile()
    return graph_of(inner).add_node("answer", thinking(model))


def reviewing(model):
    def review(state):
        return {"messages": [("ai", f"{interrupt('First?')} {interrupt('Second?')}")]}

    return single(model).add_node(review).add_edge("think", "review")


def counting(model):
    class State(TypedDict):
        messages: Annotated[list, operator.add]
        left: RemainingSteps

    graph = graph_of(lambda state: {"messages": [state["left"]]}, State)
    return graph.add_conditional_edges("think", lambda state: "think" if len(state["messages"]) < 4 else END)


def conflicting(model):
    class State(TypedDict):
        messages: list

    return (
        graph_of(thinking(model), State)
        .add_node("other", lambda _: {"messages": []})
        .add_edge(START, "other")
    )


def after(*mishaps, say=WORDS):
    return {"say": say, "first": list(mishaps)}


RESPONSES = {"use_responses_api": True}
# Without a script of the conversation, each agent gets its own as its prompt.
DELEGATION = json.dumps([[["ask", {"script": json.dumps([[PAY], "inner {}"])}]], "outer {}"])
SAME = {
    "one call": Case(single, [WORDS]),
    "a blocking node": Case(blocking, [WORDS], options={"tokens": 2_000}),
    "a node that streams": Case(streaming, [WORDS]),
    "no stream": Case(single, [WORDS], options={"stream": False}),
    "the Responses API": Case(with_tools, [[PAY], "{}"], model=RESPONSES, payments=1),
    "split characters": Case(with_tools, [[["look", {"name": "é😀"}]], "😀 ü {}"], {"splits": True}),
    "no usage": Case(single, [WORDS], {"omits_usage": True}),
    "no usage within a bound": Case(single, [WORDS], {"omits_usage": True}, options={"tokens": 2_000}),
    "a reasoning model": Case(single, [WORDS], {"is_reasoning": True}, {"max_tokens": 50}),
    "the user's limit": Case(single, [WORDS], model={"max_tokens": 3}),
    "a long answer": Case(single, ["word " * 4_200], options={"stream": False}),
    "structured output": Case(structured, ['{"cents": 5}']),
    "a cached answer": Case(caching, [WORDS]),
    "a refusal": Case(single, [400], error="OpenAIInvalidRequestError"),
    "a retry policy": Case(repeating, [after(500, 429)], options={"tokens": 2_000}),
    "a fallback": Case(falling_back, [after(503)], options={"tokens": 2_000}),
    "an error handler": Case(handling, [400]),
    "the client's retries": Case(single, [after([429, {"retry-after-ms": "10"}])], model={"max_retries": 1}),
    "equal payments": Case(with_tools, [[PAY, PAY, ["wire", {"cents": 7}]], [PAY], "{}"], payments=4),
    "bad arguments": Case(with_tools, [[["pay", {"cents": "five"}]], "{}"]),
    "a failing tool": Case(with_tools, [[["look", {"name": "nothing"}]]], error="LookupError"),
    "a handled failure": Case(forgiving, [[PAY, ["look", {"name": "nothing"}]], "{}"], payments=1),
    "an agent": Case(agent, [[PAY, ["look", {"name": "anna"}]], "{}"], options={"tokens": 2_000}, payments=1),
    "an approval": Case(approving, [[PAY], "{}"], answer={"decisions": [{"type": "approve"}]}, payments=1),
    "a rejection": Case(approving, [[PAY], "No"], answer={"decisions": [{"type": "reject"}]}),
    "retries of tools": Case(retrying_tools, [[PAY, ["look", {"name": "nothing"}]], "{}"], payments=1),
    "limits on calls": Case(limited, [[PAY], [PAY], "unused"], payments=1),
    "an agent with a type": Case(typed_agent, [[["Verdict", {"cents": 5}]]]),
    "an agent as a node": Case(nested, [[PAY], "{}"], options={"tokens": 2_000, "calls": 2}, payments=1),
    "an agent in a tool": Case(delegating, None, payments=1),
    "a fan-out": Case(fanning_out, [WORDS], options={"tokens": 2_000, "calls": 3}),
    "a handover": Case(handing_over, [WORDS]),
    "two interrupts": Case(reviewing, [WORDS]),
    "remaining steps": Case(counting, [], config={"recursion_limit": 9}),
    "the last superstep": Case(counting, [], config={"recursion_limit": 4}),
    "too many supersteps": Case(counting, [], config={"recursion_limit": 2}, error="GraphRecursionError"),
    "conflicting writes": Case(conflicting, [WORDS], error="InvalidUpdateError"),
}
# A workflow outlasts these mishaps, so the graph outside it gets the script without them.
BETTER = {
    "a cut answer": Case(single, [after("cut", "cut-done")]),
    "a cut answer in a thread": Case(blocking, [after("cut")], options={"tokens": 2_000}),
    "a cut stream of a node": Case(streaming, [after("cut")]),
    "a cut response": Case(single, [after("cut")], model=RESPONSES),
    "a cut payment": Case(agent, [after("cut", say=[PAY]), after("reset", say="{}")], payments=1),
    "a cut answer with a policy": Case(repeating, [after("cut")], options={"tokens": 2_000}),
    "an error in the stream": Case(single, [after("error")]),
    "keep-alives": Case(single, [after("hang")], options={"model_timeout": 3}),
    "an outage": Case(single, [after(500, 502, 529, 429, 429, 503)], options={"tokens": 2_000}),
    "an outage in a fan-out": Case(fanning_out, [after(503, 503)], options={"tokens": 2_000, "calls": 3}),
    "an outage in a subgraph": Case(nested, [[PAY], after(500, say="{}")], payments=1),
    "Retry-After": Case(single, [after([429, {"retry-after": "1"}])]),
}
CASES = {**SAME, **BETTER}


def prepared(name, url, folder):
    """Returns the graph, its input, and its context."""
    case = CASES[name]
    model = ChatOpenAI(model="mock", base_url=url, api_key="none", **{"max_retries": 0, **case.model})
    prompt = DELEGATION if case.script is None else "Well?"
    return case.build(model), {"messages": [prompt]}, {"folder": folder}


def shown(state):
    """Leaves out the ids, which differ between runs."""

    def show(message):
        if not hasattr(message, "text"):
            return message
        calls = [[it["name"], it["args"]] for it in getattr(message, "tool_calls", [])]
        return [message.type, str(message.text), calls, getattr(message, "artifact", None)]

    return [[show(it) for it in state["messages"]], repr(state.get("structured_response"))]


async def outside(name, url, folder):
    graph, input, context = prepared(name, url, folder)
    graph = graph.compile() if isinstance(graph, StateGraph) else graph
    graph.checkpointer = InMemorySaver()
    config = {**CASES[name].config, "configurable": {"thread_id": "outside"}}
    try:
        while "__interrupt__" in (state := await graph.ainvoke(input, config, context=context)):
            input = Command(resume=CASES[name].answer)
    except Exception as error:
        return [type(error).__name__]
    return shown(state)


@mobula.workflow("graph.inside/1")
async def inside(flow: mobula.Flow, which: tuple[str, str, str]) -> list:
    (graph, input, context), case = prepared(*which), CASES[which[0]]
    options = {"pauses": (0.01, 0.02), "retries": 2 if case.error else 10, **case.options}
    options["on_interrupt"] = lambda _: asyncio.sleep(0, case.answer)
    try:
        return shown(await run(graph, input, config=case.config, context=context, **options))
    except mobula.StepFailed as error:
        return [it.__name__ for it in type(error).__mro__ if it.__name__ == case.error][:1] or [str(error)]


def endless(url):
    model = ChatOpenAI(model="mock", base_url=url, api_key="none", max_retries=0)
    graph = graph_of(lambda state: {"messages": [("ai", model.invoke("Well?").text)]})
    return graph.add_conditional_edges("think", lambda state: "think" if len(state["messages"]) < 9 else END)


@mobula.workflow("graph.spender/1")
async def spender(flow: mobula.Flow, which: tuple[str, dict]) -> int:
    return len((await run(endless(which[0]), {"messages": []}, **which[1]))["messages"])


@mobula.workflow("graph.saver/1", over_budget="wait")
async def saver(flow: mobula.Flow, url: str) -> int:
    return len((await run(endless(url), {"messages": []}))["messages"])
