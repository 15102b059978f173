"""One small program for each feature of LangGraph."""

import asyncio
import operator
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import date
from typing import Annotated, Any, TypedDict

from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, ToolCallLimitMiddleware
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, RemoveMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.tools import tool
from langgraph.cache.memory import InMemoryCache
from langgraph.channels import DeltaChannel, EphemeralValue, Topic, UntrackedValue
from langgraph.channels.transcript import TranscriptChannel
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_stream_writer
from langgraph.func import entrypoint, task
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.managed import RemainingSteps
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.store.memory import InMemoryStore
from langgraph.types import CachePolicy, Command, Overwrite, RetryPolicy, Send, interrupt
from mobula.agents.langgraph import once
from pydantic import BaseModel

#: What the nodes of this process have done. A crash may repeat any entry but a payment.
effects: list[str] = []
PAYMENT = "paid"
ASKED = {"messages": ["Please refund me."]}
Log = Annotated[list, operator.add]


@dataclass
class Program:
    build: Callable[[], Any]
    #: The input of each run. Several runs share a named thread.
    inputs: Callable[[], list]
    answer: Any = "yes"
    options: dict = field(default_factory=dict)
    #: The words with which `run` refuses it.
    refusal: str = ""


PROGRAMS: dict[str, Program] = {}


def feature(name, *inputs, **details):
    def add(build):
        PROGRAMS[name] = Program(build, lambda: deepcopy([*inputs] or [{"log": []}]), **details)

    return add


class State(TypedDict):
    log: Log
    prices: dict
    number: int


def logged(entry):
    effects.append(str(entry))
    return {"log": [entry]}


def saying(entry):
    return lambda state: logged(entry)


def chain(*nodes, state=State, **options):
    """Runs the nodes, named `n0`, `n1` and so on, one after the other. The first one gets the options."""
    graph, previous = StateGraph(state, **options.pop("schemas", {})), START
    for number, node in enumerate(nodes):
        graph.add_node(f"n{number}", node, **({} if number else options)).add_edge(previous, f"n{number}")
        previous = f"n{number}"
    return graph


def side_by_side(*nodes, state=State):
    graph = StateGraph(state)
    for number, node in enumerate(nodes):
        graph.add_node(f"n{number}", node).add_edge(START, f"n{number}")
    return graph


def repeated(node, times, state=State):
    graph = chain(node, state=state)
    return graph.add_conditional_edges("n0", lambda it: "n0" if len(it["log"]) < times else END)


def asking(state):
    return logged(interrupt("May I?"))


@feature("reducers and `Overwrite`")
def _():
    return chain(saying("a"), lambda state: {"log": Overwrite([len(state["log"])])}, saying("b"))


@feature("input, output and private schemas", {"number": 2})
def _():
    Input, Output = TypedDict("Input", {"number": int}), TypedDict("Output", {"log": Log})
    Private = TypedDict("Private", {"double": int})  # noqa: UP013
    graph = chain(
        lambda it: {"double": 2 * it["number"]}, schemas={"input_schema": Input, "output_schema": Output}
    )
    return graph.add_node("read", lambda it: logged(it["double"]), input_schema=Private).add_edge(
        "n0", "read"
    )


@dataclass
class Item:
    size: tuple[int, int]
    due: date


class Order(BaseModel):
    log: Log = []
    item: Item = Item((1, 2), date(2030, 1, 2))


@feature("models and dataclasses as the state")
def _():
    return chain(
        lambda it: {"item": Item((3, 4), it.item.due)}, lambda it: logged(repr(it.item)), state=Order
    )


@feature(
    "`add_messages` and `RemoveMessage`", {"messages": [{"role": "user", "content": "a", "id": "1"}, "b"]}
)
def _():
    def edit(state):
        return {"messages": [AIMessage("c", id=state["messages"][1].id), RemoveMessage("1")]}

    return chain(edit, lambda state: {"messages": [str(len(state["messages"]))]}, state=MessagesState)


def discount(state):
    state["prices"]["kettle"] -= 10
    return logged("discount")


def total(state):
    return logged(sum(state["prices"].values()))


@feature("changes of the state in place", {"prices": {"kettle": 30}})
def _():
    return chain(discount, discount, total)


@feature("changes in place before an interrupt", {"prices": {"kettle": 30}})
def _():
    return chain(discount, asking, total)


@feature("changes in place in a subgraph", {"prices": {"kettle": 30}})
def _():
    return chain(chain(discount, total).compile())


def extended(log, entries):
    log.extend(entries)
    return log


@feature("reducers that work in place")
def _():
    return chain(saying("a"), saying("b"), state=TypedDict("Kept", {"log": Annotated[list, extended]}))


class Channels(TypedDict):
    log: Log
    news: Annotated[list, Topic(str)]
    hint: Annotated[str, EphemeralValue]
    calls: Annotated[int, UntrackedValue]


@feature("topics, ephemeral values and untracked numbers")
def _():
    def read(state):
        return logged([state.get(it) for it in ("news", "hint", "calls")])

    return chain(lambda state: {"news": "a", "hint": "b", "calls": 1}, read, read, state=Channels)


def flattened(log, writes):
    return [*log, *(it for write in writes for it in write)]


@feature("`DeltaChannel`")
def _():
    def count(state):
        state["log"].append("in place")
        return logged(len(state["log"]))

    state = TypedDict("Deltas", {"log": Annotated[list, DeltaChannel(flattened, snapshot_frequency=3)]})  # noqa: UP013
    return chain(saying("a"), count, saying("b"), state=state)


@feature("conditional edges and loops")
def _():
    return repeated(lambda state: logged(len(state["log"])), 3)


@feature("parallel branches and joins")
def _():
    graph = side_by_side(saying("a"), saying("b")).add_node("more", saying("c")).add_edge("n1", "more")
    return graph.add_node("join", saying("d")).add_edge(["n0", "more"], "join")


@feature("deferred nodes")
def _():
    graph = side_by_side(saying("a"), saying("b")).add_node("more", saying("c")).add_edge("n1", "more")
    return graph.add_node("last", saying("d"), defer=True).add_edge("n0", "last")


@feature("`Send`")
def _():
    graph = StateGraph(State).add_node("square", lambda it: logged(it * it)).add_node("end", saying("end"))
    graph.add_conditional_edges(START, lambda state: [Send("square", it) for it in (3, 1, 2)])
    return graph.add_edge("square", "end")


@feature("`Command`")
def _():
    graph = chain(lambda state: Command(update=logged("a"), goto=["next", Send("sent", "c")]))
    return graph.add_node("next", saying("b")).add_node("sent", logged)


@feature("`Command.PARENT`")
def _():
    inner = chain(lambda state: Command(update=logged("a"), goto="next", graph=Command.PARENT))
    return chain(inner.compile()).add_node("next", saying("b"))


class Counted(TypedDict):
    log: Log
    left: RemainingSteps


@feature("`RemainingSteps` and `recursion_limit`", options={"config": {"recursion_limit": 3}})
def _():
    def left(state):
        return logged(state["left"])

    return chain(left, left, asking, left, state=Counted)


@feature(
    "`context` and `config`",
    options={"context": {"shop": "north"}, "config": {"configurable": {"user": "anna"}}},
)
def _():
    def read(state, config, runtime):
        return logged(
            [runtime.context["shop"], config["configurable"]["user"], config["metadata"]["langgraph_step"]]
        )

    return chain(read, read)


@feature("`RetryPolicy`")
def _():
    def flaky(state, runtime):
        if runtime.execution_info.node_attempt < 3:
            raise ConnectionError
        return logged("third")

    return chain(flaky, retry_policy=RetryPolicy(initial_interval=0, jitter=False))


@feature("error handlers")
def _():
    graph = chain(
        lambda state: 1 / 0, error_handler=lambda state: Command(update=logged("sorry"), goto="undo")
    )
    return graph.add_node("undo", saying("undone"))


@feature("timeouts of nodes")
def _():
    async def hang(state):
        await asyncio.Event().wait()

    return chain(hang, timeout=0.001, error_handler=saying("too late"))


@feature("`CachePolicy`")
def _():
    graph = chain(saying("worked"), saying("seen"), cache_policy=CachePolicy(key_func=lambda state: "same"))
    graph.add_conditional_edges("n1", lambda state: "n0" if len(state["log"]) < 4 else END)
    return graph.compile(cache=InMemoryCache())


@feature("stores")
def _():
    def write(state, runtime):
        runtime.store.put(("anna",), "likes", {"drink": "tea"})

    def read(state, runtime):
        return logged(runtime.store.get(("anna",), "likes").value)

    return chain(write, read).compile(store=STORES.setdefault("likes", InMemoryStore()))


#: A store has to outlast a replay, as a database does.
STORES: dict[str, InMemoryStore] = {}


@feature("`@task` in a node")
def _():
    @task
    def square(number):
        effects.append(f"square {number}")
        return number * number

    return chain(lambda state: logged([square(2).result(), interrupt("Go on?"), square(3).result()]))


@feature("stream writers")
def _():
    return chain(lambda state: get_stream_writer()("progress") or logged("a"))


@feature("several interrupts in a node")
def _():
    return chain(lambda state: logged([interrupt("first"), interrupt("second")]))


@feature("interrupts in parallel nodes")
def _():
    return side_by_side(asking, saying("beside"), asking)


@feature("subgraphs with interrupts")
def _():
    return chain(saying("a"), chain(saying("b"), asking).compile())


def calling(inner, times=2, **options):
    def call(state):
        return logged(inner.invoke({"log": [f"call {len(state['log'])}"]}, **options)["log"])

    return repeated(call, times)


@feature("subgraphs without checkpoints")
def _():
    return calling(chain(saying("inner")).compile(checkpointer=False))


@feature("subgraphs with `checkpointer=True`")
def _():
    return calling(chain(saying("inner")).compile(checkpointer=True))


@feature("subgraphs with memory and interrupts")
def _():
    return calling(chain(asking).compile(checkpointer=True))


@feature("subgraphs with memory in subgraphs")
def _():
    return chain(saying("a"), calling(chain(saying("inner")).compile(checkpointer=True), 3).compile())


@feature("graphs with a thread of their own in a node")
def _():
    def call(state):
        inner = chain(saying("inner")).compile(checkpointer=InMemorySaver())
        runs = [inner.invoke({"log": [it]}, {"configurable": {"thread_id": "own"}}) for it in "ab"]
        return logged(runs[-1]["log"])

    return chain(saying("first"), call)


@feature("threads", {"log": ["one"]}, {"log": ["two"]})
def _():
    return chain(lambda state: logged(len(state["log"])))


class Clerk(BaseChatModel):
    """Calls a tool for each request, and then reports. It keeps no state, since a crash repeats calls."""

    calls: str = "refund"
    _llm_type = "clerk"

    def bind_tools(self, tools, **options):
        return self

    def _generate(self, messages, stop=None, run_manager=None, **options):
        answer = AIMessage(f"{messages[-1].text}, after {len(messages)} messages")
        if self.calls and messages[-1].type == "human":
            answer = AIMessage(
                "", tool_calls=[{"name": self.calls, "args": {}, "id": f"call-{len(messages)}"}]
            )
        return ChatResult(generations=[ChatGeneration(message=answer)])


@once
@tool
def refund() -> str:
    """Refunds the customer."""
    effects.append(PAYMENT)
    return "refunded"


@feature("`ToolNode`", ASKED)
def _():
    graph = chain(lambda state: {"messages": [Clerk().invoke(state["messages"])]}, state=MessagesState)
    graph.add_node("tools", ToolNode([refund])).add_edge("tools", "n0")
    return graph.add_conditional_edges("n0", tools_condition)


@feature("`create_agent` with middleware", ASKED, answer={"decisions": [{"type": "approve"}]})
def _():
    middleware = [HumanInTheLoopMiddleware({"refund": True}), ToolCallLimitMiddleware(run_limit=1)]
    return create_agent(Clerk(), [refund], middleware=middleware)


@feature("agents with memory in tools", ASKED, ASKED)
def _():
    expert = create_agent(Clerk(calls=""), checkpointer=True)

    @tool
    async def consult() -> str:
        """Asks the expert."""
        return (await expert.ainvoke({"messages": ["Why?"]}))["messages"][-1].text

    return create_agent(Clerk(calls="consult"), [consult])


@feature("`interrupt_before` and `interrupt_after`", refusal="`interrupt_before` and `interrupt_after`")
def _():
    return chain(saying("a")).compile(interrupt_before=["n0"])


@feature("`@entrypoint`", refusal="`@entrypoint`")
def _():
    return entrypoint()(lambda state: logged("a"))


@feature("untracked values other than numbers", refusal="is untracked")
def _():
    return chain(saying("a"), state=TypedDict("Secret", {"log": Log, "key": Annotated[str, UntrackedValue]}))


@feature("`TranscriptChannel`", ASKED, refusal="does not store transcripts")
def _():
    state = TypedDict("Talk", {"messages": Annotated[list, TranscriptChannel(list)]})  # noqa: UP013
    return chain(lambda state: {"messages": ["a"]}, lambda state: {"messages": ["b"]}, state=state)
