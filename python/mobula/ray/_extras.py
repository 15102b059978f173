"""The small and the private modules of Ray that libraries import. Each has only the names that they use."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType, SimpleNamespace
from typing import Any

from .. import api
from . import _nodes
from ._alias import PACKAGE
from ._missing import getattr_of, lacks
from ._program import CLIENT_PREFIX, context, init
from ._refs import ObjectRef
from .actor import _known
from .cluster_utils import Cluster
from .util import placement_group_table

# The end of an actor that has already ended is reported within this time.
MONITOR_S = 0.1


def actor_state(id: str) -> dict[str, Any] | None:
    """Describes an actor of which this process has a handle, once it has started or died."""
    if (handle := _known.get(id)) is None:
        raise NotImplementedError("mobula.ray knows the state of an actor only while it has a handle of it")
    try:
        has_ended = not api.get(api.monitor(handle), timeout=MONITOR_S).restarting
    except api.MobulaError as error:
        has_ended = not isinstance(error, api.GetTimeoutError)
    return {
        "actor_id": id,
        "class_name": handle._mobula_actor.name,
        "state": "DEAD" if has_ended else "ALIVE",
    }


def is_client() -> bool:
    return api.is_initialized() and context().is_client


@contextmanager
def client_of_new_cluster() -> Iterator[None]:
    """For tests: replaces the private node by a cluster with as many cores, and joins it from outside."""
    cpus = int(_nodes.cluster_resources()["CPU"])
    api.shutdown()
    cluster = Cluster()
    try:
        cluster.add_node(num_cpus=cpus)
        with init(CLIENT_PREFIX + cluster.address):
            cluster.wait_for_nodes()
            yield
    finally:
        cluster.shutdown()


def from_pandas_refs(*args: Any, **kwargs: Any) -> Any:
    """Modin imports this at its start, and needs it only to convert a frame for Ray Data."""
    raise NotImplementedError(lacks("data.from_pandas_refs"))


CONSTANTS = {"REDIS_DEFAULT_PASSWORD": ""}
MODULES: dict[str, dict[str, Any]] = {
    "_private.ray_constants": CONSTANTS,
    "_private.services": {"get_node_ip_address": _nodes.get_node_ip_address},
    "_private.state": {
        "available_resources_per_node": _nodes.available_resources_per_node,
        "total_resources_per_node": _nodes.total_resources_per_node,
        "state": SimpleNamespace(
            placement_group_table=placement_group_table,
            _available_resources_per_node=_nodes.available_resources_per_node,
        ),
    },
    "data": {"from_pandas_refs": from_pandas_refs},
    "experimental.state.api": {"get_actor": actor_state},
    "ray_constants": CONSTANTS,
    "state": {"nodes": _nodes.nodes},
    # No process is ever a worker of Ray Train.
    "train._internal.session": {"get_session": lambda: None},
    "types": {"ObjectRef": ObjectRef},
    "util.client": {"ray": SimpleNamespace(is_connected=is_client)},
    "util.client.ray_client_helpers": {"ray_start_client_server": client_of_new_cluster},
    "util.state": {"get_actor": actor_state},
}


def spec_of(name: str) -> ModuleSpec | None:
    """Describes one of these modules, or a package above one."""
    is_known = any(f"{PACKAGE}.{path}.".startswith(f"{name}.") for path in MODULES)
    return ModuleSpec(name, _Loader(), is_package=True) if is_known else None


class _Loader(Loader):
    def exec_module(self, module: ModuleType) -> None:
        names = MODULES.get(module.__name__.removeprefix(f"{PACKAGE}."), {})
        vars(module).update(names, __getattr__=getattr_of(module.__name__))
