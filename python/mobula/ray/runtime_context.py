"""What a driver, a task or an actor can ask about itself."""

from __future__ import annotations

import json
import os
import warnings
from collections.abc import Callable
from importlib import import_module
from typing import Any

from .. import api
from .._actors import resident
from .._runtime.driver import Driver, current
from .._runtime.output import task_name
from . import _running
from ._ids import ActorID, JobID, NodeID, PlacementGroupID, TaskID
from ._missing import getattr_of, lacks
from ._nodes import labels_of, own_node
from ._program import context, own_address
from .actor import ActorHandle
from .runtime_env import RuntimeEnv

__getattr__ = getattr_of(__name__)


def _deprecated(getter: Callable[[Any], Any]) -> property:
    def read(self: RuntimeContext) -> Any:
        warnings.warn(f"This property is outdated. Use {getter.__name__}() instead", DeprecationWarning, 2)
        return getter(self)

    return property(read)


class RuntimeContext:
    """Describes the process that asks. A getter returns None where its subject does not exist."""

    def get_job_id(self) -> JobID:
        return JobID(current().setup.driver)

    def get_node_id(self) -> NodeID:
        """A driver that runs no tasks reports a node of its host that does, or else any."""
        return NodeID(own_node()["id"])

    def get_node_labels(self) -> dict[str, str]:
        return labels_of(own_node())

    def get_worker_id(self) -> str:
        return current().identity.hex()

    def get_task_id(self) -> TaskID | None:
        if _is_driver():
            return None
        _running.task_id.set(number := _running.task_id.get() or os.urandom(16).hex())
        return TaskID(number)

    def get_task_name(self) -> str | None:
        return None if _is_driver() else task_name.get()

    def get_task_function_name(self) -> str | None:
        """Returns `module.function`, or `module.Class.method`."""
        callee, actor = _running.callee.get(), resident.current()
        if actor is not None and actor.instance is not None:
            kind = actor.instance.__ray_class__
            return f"{kind.__module__}.{kind.__qualname__}.{callee}"
        return callee and f"{callee.__module__}.{getattr(callee, '__name__', type(callee).__name__)}"

    def get_actor_id(self) -> ActorID | None:
        actor = resident.current()
        return None if actor is None else ActorID(actor.key.hex())

    def get_actor_name(self) -> str | None:
        return None if resident.current() is None else context().actor_name or ""

    def get_placement_group_id(self) -> PlacementGroupID | None:
        group = context().group
        return None if group is None else PlacementGroupID(group.id)

    def get_assigned_resources(self) -> dict[str, float]:
        return dict(context().resources)

    def get_accelerator_ids(self) -> dict[str, list[str]]:
        return {"GPU": [str(number) for number in get_gpu_ids()]}

    def get_runtime_env_string(self) -> str:
        return json.dumps(context().runtime_env, default=str)

    def get(self) -> dict[str, Any]:
        """Returns those of the ids and the namespace that exist."""
        ids = {name: getattr(self, f"get_{name}")() for name in ("job_id", "node_id", "task_id", "actor_id")}
        return {name: it for name, it in {**ids, "namespace": self.namespace}.items() if it is not None}

    get_resource_ids = get_accelerator_ids
    job_id = _deprecated(get_job_id)
    node_id = _deprecated(get_node_id)
    task_id = _deprecated(get_task_id)
    actor_id = _deprecated(get_actor_id)
    current_placement_group_id = _deprecated(get_placement_group_id)

    @property
    def gcs_address(self) -> str:
        return own_address()

    @property
    def worker(self) -> Any:
        return import_module("._private.worker", __package__).global_worker

    @property
    def namespace(self) -> str | None:
        return context().namespace

    @property
    def runtime_env(self) -> RuntimeEnv:
        return RuntimeEnv(**context().runtime_env)

    @property
    def should_capture_child_tasks_in_placement_group(self) -> bool:
        return context().captures

    @property
    def was_current_actor_reconstructed(self) -> bool:
        return bool(_actor().is_restarted)

    @property
    def current_actor(self) -> ActorHandle:
        return ActorHandle(_actor().handle())

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(lacks(f"RuntimeContext.{name}"))


def get_runtime_context() -> RuntimeContext:
    context()
    return RuntimeContext()


def get_gpu_ids() -> list[int]:
    """Returns the numbers of the GPUs of this task or actor. A driver has none."""
    return [] if _is_driver() else api.gpus()


def _is_driver() -> bool:
    context()
    return isinstance(current(), Driver)


def _actor() -> Any:
    if (actor := resident.current()) is None:
        raise RuntimeError("this property of the runtime context exists only in an actor")
    return actor
