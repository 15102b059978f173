"""Runs the programs of `graph_features.py` with LangGraph alone and in a workflow."""

from copy import deepcopy
from pathlib import Path
from typing import Optional

import mobula
from graph_features import PAYMENT, PROGRAMS, chain, discount, effects, logged, saying, side_by_side, total
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import StateGraph
from langgraph.types import Command, Send
from mobula.agents.langgraph import once, run


def shown(state):
    """Leaves out the ids of messages, which differ between runs."""
    messages = [(it.type, it.text) for it in state.get("messages", [])]
    return repr({**state, "messages": messages})


async def plainly(name):
    program, outputs = PROGRAMS[name], []
    graph = program.build()
    graph = graph.compile() if isinstance(graph, StateGraph) else graph
    graph.checkpointer = InMemorySaver()
    config = {"configurable": {}, **deepcopy(program.options.get("config", {}))}
    config["configurable"]["thread_id"] = "plain"
    for input in program.inputs():
        while input:
            state = await graph.ainvoke(
                input, config, context=program.options.get("context"), durability="sync"
            )
            answers = {it.id: program.answer for it in state.get("__interrupt__", [])}
            effects.extend(f"asked {it.value}" for it in state.get("__interrupt__", []))
            input = answers and Command(resume=answers)
        outputs.append(shown(state))
    return outputs


@mobula.workflow("feature/1")
async def in_workflow(flow: mobula.Flow, name: str) -> list[str]:
    program = PROGRAMS[name]
    graph, inputs = program.build(), program.inputs()

    async def answer(question):
        await flow.step(effects.append, f"asked {question}")
        return program.answer

    options = {"thread": flow.id if len(inputs) > 1 else None, "on_interrupt": answer, **program.options}
    return [shown(await run(graph, it, retries=1, **options)) for it in inputs]


@mobula.workflow("feature.parallel-change/1")
async def changing_in_parallel(flow: mobula.Flow) -> list:
    graph = side_by_side(discount, saying("beside")).add_node(total).add_edge("n0", "total")
    return (await run(graph, {"prices": {"kettle": 30}}))["log"]


@mobula.workflow("feature.shared/1")
async def sharing(flow: mobula.Flow, is_shared: bool) -> None:
    """Two channels have one object, and two tasks call one subgraph with memory."""
    inner = chain(saying("inner")).compile(checkpointer=is_shared or None)
    graph = chain(lambda state: {"log": [state["prices"] if is_shared else "a"]}, discount)
    graph.add_node("call", lambda state: logged(len(inner.invoke({"log": []})["log"])))
    graph.add_conditional_edges("n1", lambda state: [Send("call", state), Send("call", state)])
    await run(graph, {"prices": {"kettle": 30}})


@mobula.workflow("feature.large-change/1")
async def changing_once(flow: mobula.Flow, size: int) -> int:
    graph = chain(discount, *[saying("later")] * 10, total)
    return (await run(graph, {"prices": {"kettle": 30, "x" * size: 1}}, thread=flow.id))["log"][-1]


@mobula.workflow("feature.unsteady/1")
async def paying_unsteadily(flow: mobula.Flow) -> list:
    """Its node chooses another amount each time that it runs."""
    pay = once(lambda cents: logged(PAYMENT))
    return (await run(chain(lambda state: pay(len(effects))), {"log": []}))["log"]


@mobula.workflow("feature.outage/1")
async def through_outage(flow: mobula.Flow, place: tuple[str, Optional[str]]) -> list:
    """Its last node pays, and then fails while its folder has the file `outage`."""
    folder, thread = Path(place[0]), place[1]

    def noting(entry):
        with open(folder / "effects", "a") as file:
            print(entry, file=file)
        return {"log": [entry]}

    def ship(state):
        once(noting)(PAYMENT)
        if (folder / "outage").exists():
            raise ConnectionRefusedError("the carrier is down")
        return noting("shipped")

    graph = chain(lambda state: noting("ordered"), ship)
    return (await run(graph, {"log": []}, thread=thread, retries=1, pauses=(0.01, 0.01)))["log"]
