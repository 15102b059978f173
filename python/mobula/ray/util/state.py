"""Lists the actors, nodes, placement groups, tasks and objects of the cluster.

    list_actors(filters=[("state", "=", "ALIVE"), ("class_name", "!=", "Logger")])

Each function takes `filters` and `limit` (100), and returns records whose fields are both attributes and
keys. `detail`, `timeout` and `raise_on_missing_output` have no effect. A filter on a field that the records
lack raises `ValueError`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice, repeat
from typing import Any

from ... import api
from ..._runtime.driver import Driver, current
from .._actor_table import OWN_PREFIX, actor_rows
from .._missing import getattr_of, lacks
from .._nodes import HEAD_RESOURCE, nodes
from .._program import context, init
from .._refs import held_references
from .placement_group import placement_group_table

__getattr__ = getattr_of(__name__)

LIMIT_DEFAULT = 100
TASK_STATES = {
    "running": "RUNNING",
    "waiting_for_room": "PENDING_NODE_ASSIGNMENT",
    "waiting_for_arguments": "PENDING_ARGS_AVAIL",
    "failed": "FAILED",
    "done": "FINISHED",
}

# The name of a field, "=" or "!=", and a value.
Filter = tuple[str, str, Any]


class Record(dict[str, Any]):
    """One entry of a list."""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(lacks(f"util.state.{name}"))
        return self[name]


def _listing(rows: Callable[[], Iterable[dict[str, Any]]]) -> Callable[..., list[Record]]:
    def listed(
        address: str | None = None,
        filters: Sequence[Filter] | None = None,
        limit: int = LIMIT_DEFAULT,
        timeout: float | None = None,
        detail: bool = False,
        raise_on_missing_output: bool = True,
    ) -> list[Record]:
        init(address, ignore_reinit_error=True)
        matching = (row for row in rows() if all(_holds(it, row) for it in filters or ()))
        return [Record(row) for row in islice(matching, limit)]

    listed.__name__, listed.__qualname__, listed.__doc__ = rows.__name__, rows.__name__, rows.__doc__
    return listed


@_listing
def list_actors() -> Iterable[dict[str, Any]]:
    """Lists the living actors of all programs, and the dead ones that this process has started or holds."""
    return actor_rows()


@_listing
def list_nodes() -> Iterator[dict[str, Any]]:
    """Lists the same nodes as `ray.nodes`."""
    for node in nodes():
        yield {
            "node_id": node["NodeID"],
            "node_ip": node["NodeManagerAddress"],
            "node_name": node["NodeName"],
            "state": "ALIVE" if node["Alive"] else "DEAD",
            "is_head_node": HEAD_RESOURCE in node["Resources"],
            "resources_total": node["Resources"],
            "labels": node["Labels"],
        }


@_listing
def list_placement_groups() -> Iterator[dict[str, Any]]:
    """Lists the same groups as `placement_group_table`."""
    for group in placement_group_table().values():
        hosts = group["bundles_to_node_id"]
        bundles = [{"unit_resources": it, "node_id": hosts[index]} for index, it in group["bundles"].items()]
        yield {**{key: group[key] for key in ("placement_group_id", "name", "state")}, "bundles": bundles}


@_listing
def list_tasks() -> Iterator[dict[str, Any]]:
    """Lists the tasks and calls that were started from this process's node, except for cancelled ones.

    A node only counts them, so a record has a name and a state, but no id.
    """
    context()
    for task in api.status()["tasks"]:
        for count, state in TASK_STATES.items() if not task["name"].startswith(OWN_PREFIX) else ():
            row = {"name": task["name"], "func_or_class_name": task["name"], "state": state}
            yield from repeat(row, task[count])


@_listing
def list_objects() -> Iterable[dict[str, Any]]:
    """Lists the values to which this process or its driver has a reference."""
    ids, session = held_references(), current()
    # A detached actor has no driver.
    with suppress(api.MobulaError):
        ids.update(() if isinstance(session, Driver) else session.ask_driver("references", None) or ())
    return [{"object_id": id, "reference_type": "LOCAL_REFERENCE"} for id in sorted(ids)]


def get_actor(id: str, address: str | None = None, timeout: float | None = None) -> Record | None:
    return next(iter(list_actors(address, [("actor_id", "=", id)])), None)


def get_node(id: str, address: str | None = None, timeout: float | None = None) -> Record | None:
    return next(iter(list_nodes(address, [("node_id", "=", id)])), None)


def get_placement_group(id: str, address: str | None = None, timeout: float | None = None) -> Record | None:
    return next(iter(list_placement_groups(address, [("placement_group_id", "=", id)])), None)


def _holds(condition: Filter, row: dict[str, Any]) -> bool:
    """As in Ray, case does not matter, and a number may be given as text."""
    field, operator, value = condition
    if operator not in ("=", "!="):
        raise ValueError(f'a filter compares with "=" or "!=", not with {operator!r}')
    if field.lower() not in row:
        raise ValueError(f"cannot filter by {field!r}: the fields are {', '.join(row)}")
    return (str(row[field.lower()]).lower() == str(value).lower()) == (operator == "=")
