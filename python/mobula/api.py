"""The names for tasks and actors, which `mobula` imports at their first use."""

from ._tasks.actors import ActorClass, ActorHandle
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
from ._tasks.executor import Executor
from ._tasks.functions import RemoteFunction, task
from ._tasks.groups import Group, each
from ._tasks.keyed import KeyedHandle
from ._tasks.monitors import Down, monitor
from ._tasks.objects import ObjectRef, as_completed, get, put, wait
from ._tasks.reservations import Reservation, gpus, reservations, reserve
from ._tasks.resident import exit_actor
from ._tasks.specs import ActorSpec
from ._tasks.state import stored
from ._tasks.streams import Stream
from ._tasks.supervisors import Supervisor, kill, lookup, supervise
from ._tasks.timers import Timer, after, every
from .sweeps import Asha, loguniform, sweep, uniform

__all__ = [
    "ActorClass",
    "ActorDiedError",
    "ActorHandle",
    "ActorSpec",
    "Asha",
    "Down",
    "Env",
    "EnvError",
    "Executor",
    "GetTimeoutError",
    "Group",
    "KeyedHandle",
    "MobulaError",
    "ObjectLostError",
    "ObjectRef",
    "ObjectStoreError",
    "RemoteFunction",
    "Reservation",
    "SerializationError",
    "Stream",
    "Supervisor",
    "TaskCancelledError",
    "TaskError",
    "Timer",
    "UnschedulableError",
    "VersionError",
    "WorkerCrashedError",
    "after",
    "as_completed",
    "dashboard_url",
    "each",
    "every",
    "exit_actor",
    "get",
    "gpus",
    "init",
    "is_initialized",
    "kill",
    "loguniform",
    "lookup",
    "monitor",
    "put",
    "reservations",
    "reserve",
    "shutdown",
    "status",
    "stored",
    "supervise",
    "sweep",
    "task",
    "uniform",
    "wait",
]
