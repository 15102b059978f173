"""Distributed tasks, actors, workflows, pipelines and services for Python.

`docs/guides/python/tasks.md` of Mobula is the manual.

import mobula

@mobula.task
def square(n):
    return n * n

print(mobula.get([square.remote(n) for n in range(4)]))
"""

import os as _os
import sys as _sys
from importlib import import_module as _import_module
from importlib.util import find_spec as _find_spec
from types import ModuleType as _ModuleType
from typing import TYPE_CHECKING, Any

from . import _imported
from ._aliases import Aliases as _Aliases
from ._errors import MobulaError
from ._process.actor import Actor

__version__ = "0.7.0"

__all__ = [
    "Actor",
    "ActorClass",
    "ActorDiedError",
    "ActorHandle",
    "ActorSpec",
    "Answer",
    "AnswerTooLong",
    "Asha",
    "Attendance",
    "CallError",
    "Completion",
    "CrashRun",
    "CrashTest",
    "CutAnswer",
    "Device",
    "Down",
    "Entity",
    "EntityError",
    "EntityFailed",
    "EntityHandle",
    "EntityMethod",
    "Env",
    "EnvError",
    "Err",
    "Executor",
    "Fatal",
    "Flow",
    "GetTimeoutError",
    "Group",
    "KeyedHandle",
    "Missed",
    "MobulaError",
    "ObjectLostError",
    "ObjectRef",
    "ObjectStoreError",
    "Ok",
    "OverBudget",
    "Pipeline",
    "PipelineError",
    "PipelineWarning",
    "Presence",
    "PresenceChange",
    "Present",
    "Queue",
    "Ref",
    "Rejected",
    "RemoteFunction",
    "Reply",
    "Reservation",
    "SerializationError",
    "StepFailed",
    "StepRun",
    "Stream",
    "StreamEvent",
    "Subscription",
    "Supervisor",
    "TaskCancelledError",
    "TaskError",
    "Timer",
    "Topic",
    "TopicError",
    "Transaction",
    "Unknown",
    "UnschedulableError",
    "VersionError",
    "WorkerCrashedError",
    "Workflow",
    "WorkflowCancelled",
    "WorkflowEnded",
    "WorkflowError",
    "WorkflowFailed",
    "WorkflowHandle",
    "WorkflowIdTaken",
    "WorkflowInfo",
    "WorkflowNotFound",
    "WorkflowStatus",
    "WorkflowStuck",
    "WorkflowWait",
    "actor",
    "after",
    "as_completed",
    "batched",
    "check_workflows",
    "current_step",
    "dashboard_url",
    "each",
    "entity",
    "every",
    "exit_actor",
    "from_arrow",
    "from_items",
    "from_pandas",
    "get",
    "gpus",
    "init",
    "is_initialized",
    "kill",
    "list_keys",
    "list_workflows",
    "list_workflows_async",
    "loguniform",
    "lookup",
    "monitor",
    "put",
    "read_audio",
    "read_csv",
    "read_delta",
    "read_files",
    "read_iceberg",
    "read_images",
    "read_json_lines",
    "read_lance",
    "read_only",
    "read_parquet",
    "read_text",
    "read_video",
    "reservations",
    "reserve",
    "serve",
    "service",
    "shutdown",
    "sql",
    "state_of",
    "status",
    "stored",
    "supervise",
    "sweep",
    "task",
    "topic",
    "tx",
    "uniform",
    "wait",
    "workflow",
]

if TYPE_CHECKING:
    from . import data as data
    from . import durable as durable
    from . import llm as llm
    from . import process as process
    from . import serving as serving
    from . import streams as streams
    from . import train as train
    from ._actors.actors import actor
    from ._serving.calls import service
    from .api import (
        ActorClass,
        ActorDiedError,
        ActorHandle,
        ActorSpec,
        Asha,
        Attendance,
        Down,
        Env,
        EnvError,
        Executor,
        GetTimeoutError,
        Group,
        KeyedHandle,
        Missed,
        ObjectLostError,
        ObjectRef,
        ObjectStoreError,
        Presence,
        PresenceChange,
        Present,
        RemoteFunction,
        Reservation,
        SerializationError,
        Stream,
        Subscription,
        Supervisor,
        TaskCancelledError,
        TaskError,
        Timer,
        Topic,
        TopicError,
        UnschedulableError,
        VersionError,
        WorkerCrashedError,
        after,
        as_completed,
        dashboard_url,
        each,
        every,
        exit_actor,
        get,
        gpus,
        init,
        is_initialized,
        kill,
        list_keys,
        loguniform,
        lookup,
        monitor,
        put,
        read_only,
        reservations,
        reserve,
        shutdown,
        state_of,
        status,
        stored,
        supervise,
        sweep,
        task,
        topic,
        uniform,
        wait,
    )
    from .data import (
        Pipeline,
        PipelineError,
        PipelineWarning,
        from_arrow,
        from_items,
        from_pandas,
        read_audio,
        read_csv,
        read_delta,
        read_files,
        read_iceberg,
        read_images,
        read_json_lines,
        read_lance,
        read_parquet,
        read_text,
        read_video,
        sql,
    )
    from .durable import (
        AnswerTooLong,
        Completion,
        CrashRun,
        CrashTest,
        CutAnswer,
        Entity,
        EntityError,
        EntityFailed,
        EntityHandle,
        EntityMethod,
        Fatal,
        Flow,
        OverBudget,
        Queue,
        StepFailed,
        StepRun,
        StreamEvent,
        Transaction,
        Workflow,
        WorkflowCancelled,
        WorkflowEnded,
        WorkflowError,
        WorkflowFailed,
        WorkflowHandle,
        WorkflowIdTaken,
        WorkflowInfo,
        WorkflowNotFound,
        WorkflowStatus,
        WorkflowStuck,
        WorkflowWait,
        check_workflows,
        current_step,
        entity,
        list_workflows,
        list_workflows_async,
        tx,
        workflow,
    )
    from .process import Answer, CallError, Device, Err, Ok, Ref, Rejected, Reply, Unknown, batched, serve
else:
    _OF_PROCESS = "Actor Answer CallError Device Err Ok Ref Rejected Reply Unknown batched serve".split()
    _ELSEWHERE = {"actor": "_actors.actors", "service": "_serving.calls"}
    _OF_DURABLE = (
        "AnswerTooLong Completion CutAnswer Fatal Flow OverBudget Queue StreamEvent Transaction".split()
    )
    _OF_DURABLE += (
        "check_workflows current_step entity list_workflows list_workflows_async tx workflow".split()
    )

    def __getattr__(name: str) -> Any:
        """Imports each part at its first use.

        Actors of Rust programs thus need no cloudpickle, and scripts and their workers start sooner.
        """
        if name in _ELSEWHERE and name in __all__:
            module = _import_module(f"{__name__}.{_ELSEWHERE[name]}")
            return globals().setdefault(name, getattr(module, name))
        if name in __all__:
            is_durable = name in _OF_DURABLE or name.startswith(("Crash", "Entity", "Step", "Workflow"))
            parts = ["process"] if name in _OF_PROCESS else ["durable"] if is_durable else ["api", "data"]
            modules = (_import_module(f"{__name__}.{it}") for it in parts)
            return globals().setdefault(name, next(getattr(it, name) for it in modules if name in it.__all__))
        if name.isidentifier() and not name.startswith("_") and _find_spec(f"{__name__}.{name}"):
            return _import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return [*{*globals(), *__all__}]

    class _ActorModule(_ModuleType):
        """Pickles of release 0.6.0 name the module of `Actor` where they mean the decorator `actor`."""

        def __call__(self, /, *args: Any, **options: Any) -> Any:
            from ._actors.actors import actor

            return actor(*args, **options)

        def __reduce__(self) -> tuple[Any, ...]:
            """Functions that define actors refer to it, and cloudpickle knows only plain modules."""
            return _import_module, (self.__name__,)

    _sys.modules[Actor.__module__].__class__ = _ActorModule
    if not _find_spec("cloudpickle"):
        __all__ = ["MobulaError", *_OF_PROCESS]

_sys.meta_path.insert(0, _Aliases())
_imported.start()

# A node sets this variable for its process actors.
if "MOBULA_FD" in _os.environ:
    from ._process import run as _run

    if _run.is_started_by_node():
        # Exceptions that end the program before it serves are reported, too.
        _run.report_exceptions()
