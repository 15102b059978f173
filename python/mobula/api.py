"""The names for tasks and actors, which `mobula` imports at their first use."""

from ._tasks.actors import ActorClass, ActorHandle, kill, lookup
from ._tasks.driver import dashboard_url, init, is_initialized, shutdown, status
from ._tasks.env import Env
from ._tasks.errors import (
    ActorDiedError,
    EnvError,
    GetTimeoutError,
    MobulaError,
    ObjectLostError,
    ObjectStoreError,
    SerializationError,
    TaskCancelledError,
    TaskError,
    UnschedulableError,
    VersionError,
    WorkerCrashedError,
)
from ._tasks.functions import RemoteFunction, task
from ._tasks.objects import ObjectRef, as_completed, get, put, wait
from ._tasks.streams import Stream
from .sweeps import Asha, loguniform, sweep, uniform

__all__ = [
    "ActorClass",
    "ActorDiedError",
    "ActorHandle",
    "Asha",
    "Env",
    "EnvError",
    "GetTimeoutError",
    "MobulaError",
    "ObjectLostError",
    "ObjectRef",
    "ObjectStoreError",
    "RemoteFunction",
    "SerializationError",
    "Stream",
    "TaskCancelledError",
    "TaskError",
    "UnschedulableError",
    "VersionError",
    "WorkerCrashedError",
    "as_completed",
    "dashboard_url",
    "get",
    "init",
    "is_initialized",
    "kill",
    "loguniform",
    "lookup",
    "put",
    "shutdown",
    "status",
    "sweep",
    "task",
    "uniform",
    "wait",
]
