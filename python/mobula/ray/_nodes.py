"""The nodes of the cluster and their resources, in Ray's terms."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from .. import api
from .._runtime.driver import current
from .._runtime.session import Session
from ._program import context

NODE_PREFIX = "node:"
HEAD_RESOURCE = "node:__internal_head__"
NODE_ID_LABEL = "ray.io/node-id"


def nodes() -> list[dict[str, Any]]:
    """Describes the nodes that run Python, and the dead ones that this process has seen earlier."""
    status, seen = _status(), _seen_nodes(current().identity)
    for node in seen.values():
        node.update(Alive=False, alive=False)
    seen.update({node["id"]: _described(node, status) for node in status["nodes"]})
    return [dict(node) for node in seen.values()]


def cluster_resources() -> dict[str, float]:
    """Returns the sum of all nodes' `CPU`, `GPU`, `memory`, `object_store_memory` and custom resources."""
    return _sum(total_resources_per_node().values())


def available_resources() -> dict[str, float]:
    """Returns what is free of `cluster_resources`. The figures of other nodes can be a moment old."""
    return _sum(available_resources_per_node().values())


def total_resources_per_node() -> dict[str, dict[str, float]]:
    return _resources_per_node("")


def available_resources_per_node() -> dict[str, dict[str, float]]:
    return _resources_per_node("free_")


def get_node_ip_address() -> str:
    """Returns the address of this process's node, or without a node that of this host's name."""
    if api.is_initialized():
        return str(own_node()["host"])
    with suppress(OSError):
        return socket.gethostbyname(socket.gethostname())
    return "127.0.0.1"


def own_node() -> dict[str, Any]:
    """Programs pin work to this node, so a driver that runs no tasks reports another one of its host."""
    context()
    assert Session.current is not None
    node = _own_node(Session.current.identity)
    if node.get("is_borrowed") and node["id"] not in total_resources_per_node():
        _own_node.cache_clear()
        return _own_node(Session.current.identity)
    return node


def node_behind(resource: str) -> str:
    """Returns the id of the node that a resource such as `node:10.0.0.7` stands for."""
    if resource == HEAD_RESOURCE:
        return str(head_of(_status())["id"])
    host, own = resource.removeprefix(NODE_PREFIX), own_node()
    others = (node["id"] for node in _status()["nodes"] if node["host"] == host)
    found = own["id"] if host == own["host"] else next(others, None)
    # A node that listens on loopback also stands for the other addresses of its host.
    if found is None and not _is_local(host):
        raise ValueError(f"no node has the resource {resource!r}: see `ray.nodes()`")
    return str(found or own["id"])


def head_of(status: Mapping[str, Any]) -> Any:
    """A cluster has no head, so its oldest node stands for one. An id ends with the time of the start."""
    return min(status["nodes"], key=lambda node: int(node["id"].rpartition("@")[2]))


def labels_of(node: Mapping[str, Any]) -> dict[str, str]:
    return {NODE_ID_LABEL: node["id"], **dict(label.partition("=")[::2] for label in node["labels"])}


def _status() -> dict[str, Any]:
    context()
    return api.status()


@lru_cache(maxsize=1)
def _own_node(session: bytes) -> dict[str, Any]:
    status = _status()
    if not status["nodes"]:
        raise RuntimeError("no node of the cluster runs Python")
    head = head_of(status)
    node = min(
        status["nodes"],
        key=lambda it: (it["id"] != status["node"], not _is_local(it["host"]), it is not head),
    )
    return {**node, "is_borrowed": node["id"] != status["node"]}


def _is_local(host: str) -> bool:
    """Only the addresses of this host can be bound."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        socket.inet_pton(family, host)
        probe.bind((host, 0))
        return True
    return False


@lru_cache(maxsize=1)
def _seen_nodes(session: bytes) -> dict[str, dict[str, Any]]:
    return {}


def _described(node: Mapping[str, Any], status: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "NodeID": node["id"],
        "Alive": True,
        "alive": True,
        "NodeManagerAddress": node["host"],
        "NodeManagerHostname": node["host"],
        "NodeName": node["host"],
        "Resources": _resources(node, status, ""),
        "Labels": labels_of(node),
    }


def _resources_per_node(prefix: str) -> dict[str, dict[str, float]]:
    status = _status()
    return {node["id"]: _resources(node, status, prefix) for node in status["nodes"]}


def _resources(node: Mapping[str, Any], status: Mapping[str, Any], prefix: str) -> dict[str, float]:
    """Leaves out amounts of 0. Nodes do not publish their stores, so each counts as one like the own."""
    store = status["store"]
    used = store["memory_bytes"] if prefix and node["id"] == status["node"] else 0
    amounts = {
        "CPU": node[f"{prefix}cpus"],
        "GPU": node[f"{prefix}gpus"],
        "memory": node[f"{prefix}memory"],
        "object_store_memory": max(store["memory_bytes_max"] - used, 0),
        NODE_PREFIX + node["host"]: 1,
        HEAD_RESOURCE: node["id"] == head_of(status)["id"],
        **node[f"{prefix}resources"],
    }
    return {name: float(amount) for name, amount in amounts.items() if amount}


def _sum(parts: Iterable[dict[str, float]]) -> dict[str, float]:
    total: Counter[str] = Counter()
    for part in parts:
        total.update(part)
    return dict(total)
