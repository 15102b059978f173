"""Placement groups, a pool of actors, a queue and custom serializers."""

from collections.abc import Callable
from typing import Any

import cloudpickle

from .._actor_table import list_named_actors
from .._missing import getattr_of
from .._nodes import get_node_ip_address
from . import annotations, queue, scheduling_strategies
from .actor_pool import ActorPool
from .check_serialize import inspect_serializability
from .placement_group import (
    get_current_placement_group,
    get_placement_group,
    placement_group,
    placement_group_table,
    remove_placement_group,
)

__all__ = [
    "ActorPool",
    "annotations",
    "deregister_serializer",
    "get_current_placement_group",
    "get_node_ip_address",
    "get_placement_group",
    "inspect_serializability",
    "list_named_actors",
    "log_once",
    "placement_group",
    "placement_group_table",
    "queue",
    "register_serializer",
    "remove_placement_group",
    "scheduling_strategies",
]

__getattr__ = getattr_of(__name__)

_logged: set[str] = set()


def log_once(key: str) -> bool:
    """Returns whether this process asks about the key for the first time."""
    is_first = key not in _logged
    _logged.add(key)
    return is_first


def register_serializer(
    cls: type, *, serializer: Callable[[Any], Any], deserializer: Callable[[Any], Any]
) -> None:
    """Makes this process send the instances of exactly this class as what `serializer` returns."""
    cloudpickle.Pickler.dispatch_table[cls] = lambda value: (deserializer, (serializer(value),))


def deregister_serializer(cls: type) -> None:
    cloudpickle.Pickler.dispatch_table.pop(cls, None)
