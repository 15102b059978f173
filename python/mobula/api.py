"""The names for tasks and actors, which `mobula` imports at their first use."""

from ._actors.actors import ActorClass, ActorHandle, list_keys, state_of
from ._actors.groups import Group, each
from ._actors.keyed import KeyedHandle
from ._actors.monitors import Down, monitor
from ._actors.presence import Attendance, Presence, PresenceChange, Present
from ._actors.resident import exit_actor
from ._actors.specs import ActorSpec
from ._actors.state import read_only, stored
from ._actors.supervisors import Supervisor, kill, lookup, supervise
from ._actors.timers import Timer, after, every
from ._actors.topic_requests import Missed
from ._actors.topics import Subscription, Topic, topic
from ._runtime.driver import dashboard_url, init, is_initialized, shutdown, status
from ._runtime.env import Env
from ._runtime.errors import (
    ActorDiedError,
    EnvError,
    GetTimeoutError,
    MobulaError,
    ObjectLostError,
    ObjectStoreError,
    SerializationError,
    TaskCancelledError,
    TaskError,
    TopicError,
    UnschedulableError,
    VersionError,
    WorkerCrashedError,
)
from ._runtime.objects import ObjectRef, as_completed, get, put, wait
from ._runtime.reservations import Reservation, gpus, reservations, reserve
from ._runtime.streams import Stream
from ._tasks.executor import Executor
from ._tasks.functions import RemoteFunction, task
from .sweeps import Asha, loguniform, sweep, uniform

__all__ = [
    "ActorClass",
    "ActorDiedError",
    "ActorHandle",
    "ActorSpec",
    "Asha",
    "Attendance",
    "Down",
    "Env",
    "EnvError",
    "Executor",
    "GetTimeoutError",
    "Group",
    "KeyedHandle",
    "Missed",
    "MobulaError",
    "ObjectLostError",
    "ObjectRef",
    "ObjectStoreError",
    "Presence",
    "PresenceChange",
    "Present",
    "RemoteFunction",
    "Reservation",
    "SerializationError",
    "Stream",
    "Subscription",
    "Supervisor",
    "TaskCancelledError",
    "TaskError",
    "Timer",
    "Topic",
    "TopicError",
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
    "list_keys",
    "loguniform",
    "lookup",
    "monitor",
    "put",
    "read_only",
    "reservations",
    "reserve",
    "shutdown",
    "state_of",
    "status",
    "stored",
    "supervise",
    "sweep",
    "task",
    "topic",
    "uniform",
    "wait",
]
