"""The actors of the cluster, in Ray's terms."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import lru_cache
from typing import Any

from .. import api
from .._runtime.driver import current
from ._program import context, namespace_and_name
from ._refs import known_actors

# The names of the classes that this package starts for itself begin with this.
OWN_PREFIX = "mobula.ray."
# The cluster forgets an actor that has ended. A process remembers this many of the actors that it has
# started.
REMEMBERED_MAX = 10_000
STATES = {"pending": "PENDING_CREATION", "alive": "ALIVE", "restarting": "RESTARTING", "dead": "DEAD"}


def remember(handle: api.ActorHandle, name: str | None, *, can_restart: bool) -> None:
    _started(current().identity).append({**_as_dead(handle, name), "can_restart": can_restart})


def actor_rows() -> list[dict[str, Any]]:
    """Describes all living actors, and the dead ones that this process has started or has a handle of."""
    from .._actors.listing import list_actors

    context()
    handles = (it for it in known_actors.copy().values() if _is_of_this_session(it))
    started = {it["key"]: it for it in [*map(_as_dead, handles), *_started(current().identity).copy()]}
    # A constructor that ends after the listing must not make its pending actor look dead.
    constructed = set(filter(_was_constructed, started))
    living = {_key_of(actor): actor for actor in list_actors()}
    for key in constructed & living.keys():
        if living[key]["state"] == "pending":
            living[key]["state"] = "restarting" if started[key].get("can_restart", True) else "dead"
    return [_row(key, actor) for key, actor in {**started, **living}.items() if key and _is_shown(actor)]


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


def _was_constructed(key: str) -> bool:
    """The node knows only that an actor has no process at present."""
    handle = getattr(known_actors.get(key), "_mobula_attached", None)
    return handle is not None and handle.outcome is not None


def _is_of_this_session(handle: api.ActorHandle) -> bool:
    return handle._mobula_attached is None or handle._mobula_attached.session is current()


def _as_dead(handle: api.ActorHandle, name: str | None = None) -> dict[str, Any]:
    actor = handle._mobula_actor
    facts = {"key": actor.key.hex(), "class": actor.name, "name": name, "detached": bool(actor.address)}
    return {**facts, "state": "dead", "node": None, "pid": None}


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
