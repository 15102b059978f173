"""Lists the Python actors of a cluster."""

from __future__ import annotations

import json
from typing import Any

from .._runtime import features
from .._runtime.driver import current

UNKNOWN = {"key": None, "name": None, "node": None, "pid": None, "detached": False}


def list_actors() -> list[dict[str, Any]]:
    """Returns the actors that have not ended, except for keyed actors and the actors of nodes that do not
    answer.

    A detached actor that waits for room is listed only while the node of its creator runs.

    Each has a `class`, a `state` ("pending" or "alive") and the flag `detached`. Its `name` is None if it
    has none, and so are `node` and `pid` while it is pending. `key` is that of its handles in hexadecimal,
    or None for a detached actor that runs.
    """
    actors: dict[int, dict[str, Any]] = {}
    # The node that has created an actor knows one part, and the node that runs it another.
    for part in features.ask(current(), "actors"):
        actors.setdefault(part["actor"], dict(UNKNOWN)).update(json.loads(part["facts"]))
    for actor in actors.values():
        actor["state"] = "pending" if actor["pid"] is None else "alive"
        if actor["detached"]:
            actor["name"], actor["detached"] = name_of(*actor["detached"]), True
    return list(actors.values())


def name_of(supervisor: str, child: str) -> str:
    """Returns the name with which `lookup` finds a child. A single actor is a child with its own name."""
    return supervisor if child == supervisor.replace("/", " ") else f"{supervisor}/{child}"
