"""The actors of the cluster, in Ray's terms."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import lru_cache
from typing import Any

from .. import api
from .._runtime.driver import current
from ._program import context, namespace_and_name

# The names of the classes that this package starts for itself begin with this.
OWN_PREFIX = "mobula.ray."
# The cluster forgets an actor that has ended. A process remembers this many of those that it has started.
REMEMBERED_MAX = 10_000
STATES = {"pending": "PENDING_CREATION", "alive": "ALIVE", "dead": "DEAD"}


def remember(handle: api.ActorHandle, name: str | None, *, is_detached: bool) -> None:
    actor = handle._mobula_actor
    facts = {"key": actor.key.hex(), "class": actor.name, "name": name, "detached": is_detached}
    _started(current().identity).append({**facts, "state": "dead", "node": None, "pid": None})


def actor_rows() -> list[dict[str, Any]]:
    """Describes all living actors, and the dead ones that this process has started."""
    from .._actors.listing import list_actors

    context()
    started = {actor["key"]: actor for actor in _started(current().identity).copy()}
    living = {_key_of(actor): actor for actor in list_actors() if _is_shown(actor)}
    return [_row(key, actor) for key, actor in {**started, **living}.items() if key]


def list_named_actors(all_namespaces: bool = False) -> list[Any]:
    """Returns the names in the program's namespace, or dictionaries with `name` and `namespace` for all."""
    rows = [row for row in actor_rows() if row["name"] and row["state"] != "DEAD"]
    if all_namespaces:
        return [{"name": row["name"], "namespace": row["ray_namespace"]} for row in rows]
    return [row["name"] for row in rows if row["ray_namespace"] == context().namespace]


def actors(actor_id: str | None = None) -> dict[str, Any]:
    """The older form of the table: one actor, which is empty if it is unknown, or all by their ids."""
    table = {
        row["actor_id"]: {
            "ActorID": row["actor_id"],
            "ActorClassName": row["class_name"],
            "Address": {"NodeID": row["node_id"]},
            "IsDetached": row["is_detached"],
            "Name": row["name"],
            "Pid": row["pid"],
            "State": row["state"],
        }
        for row in actor_rows()
    }
    return table if actor_id is None else table.get(actor_id, {})


@lru_cache(maxsize=1)
def _started(session: bytes) -> deque[dict[str, Any]]:
    return deque(maxlen=REMEMBERED_MAX)


def _is_shown(actor: dict[str, Any]) -> bool:
    return bool(actor["class"]) and not actor["class"].startswith(OWN_PREFIX)


def _key_of(actor: dict[str, Any]) -> str | None:
    """Only its handle has the key of a detached actor whose creator has gone."""
    if actor["key"] is None and actor["name"]:
        with suppress(LookupError, AttributeError):
            return str(api.lookup(actor["name"])._mobula_actor.key.hex())
    return actor["key"]  # type: ignore[no-any-return]


def _row(key: str, actor: dict[str, Any]) -> dict[str, Any]:
    namespace, name = namespace_and_name(actor["name"] or "")
    # Mobula makes up a name for a detached actor that has none.
    is_made_up = namespace is None and context().namespace is not None
    return {
        "actor_id": key,
        "class_name": actor["class"],
        "state": STATES[actor["state"]],
        "name": "" if is_made_up else name,
        "ray_namespace": namespace,
        "node_id": actor["node"],
        "pid": actor["pid"],
        "is_detached": actor["detached"],
    }
