"""Ray Core's API on Mobula. `docs/reference/ray.md` of Mobula is the manual.

    python -m mobula.ray program.py      # for a program that says `import ray`
    import mobula.ray as ray             # or in the program itself

The package only translates: tasks, actors, objects and reservations are Mobula's own.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

from ..api import is_initialized
from . import (
    actor,
    cloudpickle,
    cluster_utils,
    exceptions,
    remote_function,
    runtime_context,
    runtime_env,
    util,
)
from ._generators import DynamicObjectRefGenerator, ObjectRefGenerator
from ._ids import ActorID, JobID, NodeID, PlacementGroupID, TaskID, UniqueID
from ._missing import LastFinder, getattr_of
from ._nodes import available_resources, cluster_resources, nodes
from ._objects import cancel, get, put, wait
from ._program import init, shutdown
from ._refs import ObjectRef
from ._timeline import timeline
from .actor import get_actor, kill, method
from .runtime_context import get_gpu_ids, get_runtime_context

__all__ = [
    "ActorID",
    "DynamicObjectRefGenerator",
    "JobID",
    "NodeID",
    "ObjectID",
    "ObjectRef",
    "ObjectRefGenerator",
    "PlacementGroupID",
    "TaskID",
    "UniqueID",
    "actor",
    "available_resources",
    "cancel",
    "cloudpickle",
    "cluster_resources",
    "cluster_utils",
    "exceptions",
    "get",
    "get_actor",
    "get_gpu_ids",
    "get_runtime_context",
    "init",
    "is_initialized",
    "kill",
    "method",
    "nodes",
    "put",
    "remote",
    "remote_function",
    "runtime_context",
    "runtime_env",
    "shutdown",
    "timeline",
    "util",
    "wait",
]

#: The release of Ray whose API this follows. The metadata in `_path` has the same number.
__version__ = "2.61.0"

ObjectID = ObjectRef
# The values of `get_runtime_context().worker.mode`.
SCRIPT_MODE, WORKER_MODE, LOCAL_MODE = range(3)


def remote(target: Any = None, /, **options: Any) -> Any:
    """Makes a function a task or a class an actor: `@ray.remote`, or `@ray.remote(num_gpus=1)`.

    Raises `ValueError` for an unknown option, and `NotImplementedError` for an option that Mobula lacks.
    """
    if target is None:
        return partial(remote, **options)
    if isinstance(target, type):
        return actor.ActorClass(target, options)
    if not callable(target):
        raise TypeError(f"`ray.remote` takes a function or a class, not {target!r}")
    return remote_function.RemoteFunction(target, options)


def __getattr__(name: str) -> Any:
    if name != "logger":
        return getattr_of(__name__)(name)
    # Importing this would delay the start of every worker.
    import logging

    return logging.getLogger("ray")


sys.meta_path.append(LastFinder)
