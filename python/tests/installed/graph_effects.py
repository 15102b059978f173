"""Graphs that pay, that share a thread, and that change between releases."""

import asyncio
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import mobula
from agents_values import VALUES
from graph_app import Log, note, notes, parallel
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.tools import tool
from langgraph.channels import UntrackedValue
from langgraph.config import get_config
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.runtime import get_runtime
from langgraph.types import RetryPolicy, Send, interrupt
from mobula.agents.langgraph import once, run

# A slow payment always exceeds this, and a node that only finds its result stays far below it.
LIMIT_S = 2
AGAIN = {"retry_policy": RetryPolicy(initial_interval=0.01, jitter=False, retry_on=Exception)}
HANDLED = {"error_handler": lambda state: {"log": [note("not paid")]}}


@dataclass
class Receipt:
    cents: int


def is_first(name):
    """Notes something, and says whether that is the first time."""
    return notes(Path(get_config()["configurable"]["folder"])).count(note(name)) == 0


@once
def pay(cents: int, then: str = "") -> Receipt:
    note(f"key:{mobula.current_step().key}")
    if is_first("pay") and then:
        if then == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        if then == "interrupt":
            interrupt("Sure?")
        if then == "stray":
            ThreadPoolExecutor().submit(pay, cents).result()
        if then == "linger":
            return time.sleep(LIMIT_S + 0.5) or Receipt(cents)
        raise {"timeout": TimeoutError, "decline": mobula.Fatal}[then]("no receipt")
    return Receipt(cents)


@once
async def pay_slowly(cents: int) -> Receipt:
    note("pay")
    await asyncio.sleep(LIMIT_S + 0.5)
    return Receipt(cents)


@once
@tool
def wire(cents: int) -> str:
    """Pays, but gets no answer."""
    raise TimeoutError(note("pay"))


def paying(then=""):
    def node(state):
        try:
            return {"log": [pay(5, then).cents]}
        except Exception as error:
            return {"log": [repr(error)]}

    return node


def pay_then_fail(state):
    receipts = [pay(5), pay(5)]
    if is_first("fail"):
        raise ConnectionError("after the payments")
    return {"log": [it.cents for it in receipts]}


def pay_then_ask(state):
    return {"log": [pay(5).cents, interrupt("More?"), pay(6).cents]}


def pay_within_then_ask(state):
    return {"log": [once(lambda: pay(5).cents)(), interrupt("More?"), pay(5).cents]}


def pay_differently(state):
    is_rerun = not is_first("decide")
    receipt = pay(6 if is_rerun else 5)
    if not is_rerun:
        raise ConnectionError("after the payment")
    return {"log": [receipt.cents]}


async def slow(state):
    return {"log": [(await pay_slowly(5)).cents]}


async def slow_in_thread(state):
    return {"log": [(await asyncio.to_thread(pay, 5, "linger")).cents]}


async def impatient(state):
    try:
        return await asyncio.wait_for(slow(state), LIMIT_S)
    except asyncio.TimeoutError:
        return {"log": [note("not paid")]}


async def fail_beside(state):
    folder = Path(get_config()["configurable"]["folder"])
    while "pay" not in notes(folder):
        await asyncio.sleep(0.01)
    if is_first("fail"):
        raise ConnectionError("beside the payment")
    return {}


async def pay_blocking(state):
    return alone(paying()).compile().invoke(state)


def pay_in_another_thread(state):
    with ThreadPoolExecutor() as threads:
        return {"log": [threads.submit(pay, 5).result().cents]}


def fill_cart(state):
    get_runtime().context["cart"].append("tea")


def fail_between_questions(state):
    first = interrupt("first?")
    if is_first("fail"):
        raise ConnectionError("between the questions")
    return {"log": [first, interrupt("second?")]}


def fail_to_route(state):
    if is_first("fail"):
        raise ConnectionError("on the edge")
    return "b"


def fail_to_end(state):
    return fail_to_route(state) and END


def alone(node, **options):
    return StateGraph(Log).add_node("a", node, **options).add_edge(START, "a")


def with_tool_node(state):
    call = AIMessage("", tool_calls=[{"name": "wire", "args": {"cents": 5}, "id": "call-1"}])
    tools = StateGraph(MessagesState).add_node("tools", ToolNode([wire], handle_tool_errors=True), **AGAIN)
    return {
        "log": [tools.add_edge(START, "tools").compile().invoke({"messages": [call]})["messages"][-1].text]
    }


EFFECTS = {
    "retried": alone(pay_then_fail),
    "policy": alone(pay_then_fail, **AGAIN),
    "policy of a subgraph": alone(alone(pay_then_fail).compile(), **AGAIN),
    "subgraph without checkpoints": alone(alone(pay_then_fail).compile(checkpointer=False)),
    "blocking in a coroutine": alone(pay_blocking),
    "another thread": alone(pay_in_another_thread),
    "a node": alone(once(lambda state: {"log": [len(note("pay"))]})).add_conditional_edges("a", fail_to_end),
    "context": alone(fill_cart),
    "interrupted": alone(pay_then_ask),
    "nested": alone(pay_within_then_ask),
    "declined": alone(paying("decline")),
    "timeout of a node": alone(slow, timeout=LIMIT_S, **HANDLED),
    "timeout with a policy": alone(slow, timeout=LIMIT_S, **AGAIN),
    "timeout with a thread": alone(slow_in_thread, timeout=LIMIT_S, **HANDLED),
    "wait_for": alone(impatient),
    "failing sibling": parallel(a=slow, b=fail_beside),
    "exception": alone(paying("timeout"), **AGAIN, **HANDLED),
    "question": alone(paying("interrupt")),
    "kill": alone(paying("kill")),
    "stray": alone(paying("stray")),
    "tool": alone(with_tool_node),
    "other arguments": alone(pay_differently),
    "questions": alone(fail_between_questions),
    "edge": alone(lambda state: {"log": ["a"]})
    .add_node("b", lambda state: {"log": ["b"]})
    .add_conditional_edges("a", fail_to_route),
}


@mobula.workflow("graph.effect/1")
async def effect(flow: mobula.Flow, which: tuple[str, str, dict]) -> list:
    name, folder, options = which
    options = {"config": {"configurable": {"folder": folder}}, "pauses": (0.01, 0.01), **options}
    answer = lambda question: asyncio.sleep(0, question.upper())  # noqa: E731
    return (await run(EFFECTS[name], {"log": []}, on_interrupt=answer, **options))["log"]


@mobula.workflow("graph.samples/1")
async def samples(flow: mobula.Flow) -> list[list[str]]:
    """Returns the values as they arrive on each of their ways through a graph."""
    names = [f"v{index}" for index in range(len(VALUES))]
    State = type(Log)("State", (), {"__annotations__": {**Log.__annotations__, **dict.fromkeys(names, Any)}})
    makers = [once(lambda it=it: it) for it in VALUES]

    def write(state):
        made = [make() for make in makers]
        # The node runs again, and then gets the stored results.
        interrupt(VALUES[0])
        return {**dict(zip(names, VALUES)), "log": [[repr(it) for it in made]]}

    def send(state):
        messages = [ToolMessage("", tool_call_id="1", artifact=it) for it in VALUES[:-1]]
        return [Send("receive", messages)]

    def receive(messages):
        return {"log": [[*(repr(it.artifact) for it in messages), "not sent"]]}

    def read(state):
        return {"log": [[repr(state[it]) for it in names]]}

    async def answer(question):
        assert repr(question) == repr(VALUES[0])
        return True

    graph = StateGraph(State).add_node(write).add_sequence([receive, read]).add_edge(START, "write")
    state = await run(graph.add_conditional_edges("write", send), {"log": []}, on_interrupt=answer)
    return state["log"]


@mobula.workflow("graph.counters/1", fails_on=(ValueError,))
async def counters(flow: mobula.Flow, is_secret: bool) -> list:
    """Counts through an interrupt, and again in a second run on the same thread."""

    class State(Log):
        count: Annotated[str if is_secret else int, UntrackedValue]

    def count(state):
        return {"count": state.get("count", 0) + 1, "log": [state.get("count", 0)]}

    nodes = [("a", count), ("b", count), ("ask", lambda state: interrupt("?")), ("c", count), ("d", count)]
    graph = StateGraph(State).add_sequence(nodes).add_edge(START, "a")
    for _ in range(2):
        state = await run(graph, {"log": []}, thread=flow.id, on_interrupt=lambda _: asyncio.sleep(0, {}))
    return state["log"]


def reply(state):
    question = state["log"][-1]
    if question.startswith("ask") and interrupt("Go on?") == "fail":
        raise mobula.Fatal("as asked")
    return {"log": [question.upper()]}


@mobula.workflow("graph.turn/1", fails_on=(LookupError,))
async def turn(flow: mobula.Flow, which: tuple[str, list[str]]) -> list:
    async def answer(question):
        if (value := await flow.signal("resume")) == "raise":
            raise LookupError("as asked")
        return value["this raises a TypeError"] if value == "mistake" else value

    thread, questions = which
    turns = [run(alone(reply), {"log": [it]}, thread=thread, on_interrupt=answer) for it in questions]
    try:
        return (await asyncio.gather(*turns))[-1]["log"]
    except TypeError:
        return []


@dataclass
class Kept:
    cents: str if os.environ.get("GRAPH_RELEASE") == "2" else int


def release_of(change):
    """The graph as it is before a change, or after it if the environment says so."""
    is_changed = os.environ.get("GRAPH_RELEASE") == "2"

    def named(part, name):
        return f"{name}_2" if is_changed and part == change else name

    def ask(state):
        return {"log": [interrupt("Pay?")]}

    def passing(name):
        return lambda state: {"log": [name]}

    def hidden(state):
        return parallel(**{named("hidden", "ask"): ask}).compile().invoke({"log": []})

    channels = {**Log.__annotations__, named("channel", "cents"): int, "kept": Any}
    State = type(Log)("State", (), {"__annotations__": channels})
    review, inner = named("node", "review"), parallel(**{named("subgraph", "ask"): ask}).compile()
    graph = StateGraph(State).add_node(review, {"subgraph": inner, "hidden": hidden}.get(change, ask))
    graph.add_node(draft := named("finished", "draft"), lambda state: {named("channel", "cents"): 5})
    if change == "class":
        graph.add_node("keep", lambda state: {"kept": Kept(5)}).add_edge(START, "keep")
    graph.add_node(sent := named("send", "sent"), passing("sent"))
    graph.add_node(last := named("deferred", "pay"), passing("paid"), defer=True)
    graph.add_edge(START, draft).add_edge(draft, review).add_edge(draft, last)
    graph.add_conditional_edges(draft, lambda state: [Send(sent, {})])
    if is_changed and change == "join":
        graph.add_node("other", passing("other")).add_edge([draft, "other"], review)
    if is_changed and change == "addition":
        graph.add_node("audit", passing("audited")).add_edge(last, "audit")
    return graph


@mobula.workflow("graph.release/1")
async def release(flow: mobula.Flow, which: tuple[str, list[str]]) -> list:
    return (await run(release_of(which[0]), {"log": []}, retired=which[1]))["log"]
