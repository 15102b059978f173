"""Compares the nodes, edges and channels that a run has used with the parts that its graph has now.

LangGraph ignores whatever a checkpoint has and the graph lacks, so it would take such a run for ended.
Parts are recorded in the results of steps, so their spelling is a stored format.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any

from langgraph.pregel import Pregel
from langgraph.types import Send

#: A kind, and a name that begins with the nodes of the enclosing subgraphs, as in `billing/review`.
Part = tuple[str, str]

NODE, CHANNEL, JOIN = "node", "channel", "edge"
# LangGraph derives the id of a task from the joins that lead to its node. If they change, the task has lost
# its interrupt and its writes.
ENTRANCE = "way into a node"
# The names of LangGraph's own channels.
BRANCH_PREFIX, JOIN_PREFIX, SENDS = "branch:to:", "join:", "__pregel_tasks"


def offered_by(graph: Any, path: str = "") -> set[Part]:
    """The parts of a graph, and the parts of the subgraphs that can be found without running it."""
    parts = {part for name in graph.channels if (part := _part_of(name, path))}
    for name, node in graph.nodes.items():
        parts |= {(NODE, path + name), (ENTRANCE, _entrance(path + name, node.triggers))}
        for subgraph in node.subgraphs:
            if isinstance(subgraph, Pregel):
                parts |= offered_by(subgraph, f"{path}{name}/")
    return parts


def in_checkpoint(checkpoint: Any, path: str) -> set[Part]:
    """The state that a checkpoint has, and what it is about to run."""
    # A channel that stores only its changes has a version and no value.
    channels = filter(None, (_part_of(name, path) for name in checkpoint["channel_versions"]))
    return only(CHANNEL, channels) | set(in_writes(checkpoint["channel_values"].items(), path))


def in_writes(writes: Iterable[tuple[str, Any]], path: str) -> Iterator[Part]:
    for channel, value in writes:
        if channel == SENDS:
            sends = value if isinstance(value, (list, tuple)) else [value]
            yield from ((NODE, path + it.node) for it in sends if isinstance(it, Send))
        elif (part := _part_of(channel, path)) and (part[0] != JOIN or _has_begun(value)):
            yield part


def entrances(waiting: Iterable[Part], offered: Iterable[Part]) -> set[Part]:
    """The ways into the nodes that are among these parts."""
    nodes = {name for _, name in only(NODE, waiting)}
    return {it for it in only(ENTRANCE, offered) if _node_of(it[1]) in nodes}


def only(kind: str, parts: Iterable[Part]) -> set[Part]:
    return {it for it in parts if it[0] == kind}


def path_of(namespace: str) -> str:
    """Leaves out the ids of the tasks, and the numbers of a node's further subgraphs."""
    names = (it.partition(":")[0] for it in namespace.split("|") if it and not it.isdigit())
    return "".join(f"{name}/" for name in names)


def missing(used: Iterable[Part], offered: Collection[Part], retired: Collection[str]) -> list[Part]:
    """The parts that are gone and not retired. What belongs to a node that is gone goes with it."""
    gone = sorted({it for it in used if it not in offered})
    nodes = {*retired, *(name for kind, name in gone if kind == NODE)}

    def is_covered(kind: str, name: str) -> bool:
        is_inside = any(name.startswith(f"{node}/") for node in nodes)
        return name in retired or is_inside or (kind == ENTRANCE and _node_of(name) in nodes)

    return [it for it in gone if not is_covered(*it)]


def complaint(gone: list[Part]) -> tuple[str, str]:
    """The reason and the remedy for a run that has used these parts."""
    texts = [
        f"the same edges into the node {_node_of(name)!r}" if kind == ENTRANCE else f"the {kind} {name!r}"
        for kind, name in gone
    ]
    names = [_node_of(name) if kind == ENTRANCE else name for kind, name in gone]
    return (
        f"its code has changed: its graph no longer has {' or '.join(texts)}",
        f"deploy the code that began it, or pass `retired={names!r}` to `run` to go on without that",
    )


def _part_of(channel: str, path: str) -> Part | None:
    if channel.startswith(BRANCH_PREFIX):
        return NODE, path + channel.removeprefix(BRANCH_PREFIX)
    if (channel.startswith("__") and channel.endswith("__")) or channel == SENDS:
        return None
    return JOIN if channel.startswith(JOIN_PREFIX) else CHANNEL, path + channel


def _has_begun(join: Any) -> bool:
    """A join holds the nodes that have arrived. That of a deferred node is a pair that begins with them."""
    return bool(join[0] if isinstance(join, (list, tuple)) and join else join)


# The name of a node cannot have a `|`.
def _entrance(node: str, triggers: Iterable[str]) -> str:
    return "|".join([node, *sorted(it for it in triggers if it.startswith(JOIN_PREFIX))])


def _node_of(entrance: str) -> str:
    return entrance.partition("|")[0]
