"""Ray's exceptions. Each also derives from the exception of Mobula that it stands for."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, cast

from .._runtime import errors
from ._missing import getattr_of

__getattr__ = getattr_of(__name__)


class RayError(errors.MobulaError):
    """The base of all these exceptions."""


class RayTaskError(RayError):
    """A task raised the exception `cause`. What `get` raises also derives from the class of `cause`."""

    def __init__(self, function_name: str, traceback_str: str, cause: BaseException) -> None:
        self.function_name, self.traceback_str, self.cause = function_name, traceback_str, cause
        self.args = (cause,)

    def as_instanceof_cause(self) -> RayTaskError:
        """Returns this error with the class and attributes of its cause, if that can be derived from."""
        if isinstance(self, type(self.cause)):
            return self
        try:
            kind = _derived(cast(Any, type(self.cause)))
            # Python keeps the constructor of `MemoryError` for that class alone.
            new: Any = Exception.__new__ if kind.__new__ is MemoryError.__new__ else kind.__new__
            error: RayTaskError = new(kind, *self.cause.args)
            _copy_attributes(self.cause, error)
            RayTaskError.__init__(error, self.function_name, self.traceback_str, self.cause)
        except Exception:
            return self
        return error

    def __str__(self) -> str:
        return self.traceback_str

    def __reduce__(self) -> tuple[Any, ...]:
        return _task_error, (self.function_name, self.traceback_str, self.cause)


class RayActorError(RayError, errors.ActorDiedError):
    """An actor did not answer. `actor_id` is known where the process that asks has a handle of it."""

    actor_id: str | None = None
    actor_init_failed = False
    preempted = False

    @property
    def error_msg(self) -> str:
        return str(self)


class ActorDiedError(RayActorError):
    """The actor ended before it answered, or its constructor failed."""


class ActorUnavailableError(ActorDiedError):
    """The call met a crash, and may have run. The actor may come back, and later calls wait for that.

    Unlike Ray's, it is also an `ActorDiedError`.
    """


class UserCodeException(RayError):
    """A function of a dataset has raised an exception. The error is also a `RayTaskError` of that class."""


class AsyncioActorExit(RayError):
    """What `exit_actor` raises in an `async` actor. The actor ends even if this is caught."""


class PendingCallsLimitExceeded(RayError):
    """The handle has `max_pending_calls` unfinished calls."""


class ActorAlreadyExistsError(RayError, ValueError):
    """Another actor has this name."""


class ActorUnschedulableError(RayError, errors.UnschedulableError):
    """The node or the placement group of an actor cannot run it."""


class TaskUnschedulableError(RayError, errors.UnschedulableError):
    """The node or the placement group of a task cannot run it."""


class TaskCancelledError(RayError, errors.TaskCancelledError):
    """The task, or one whose result it needed, was cancelled."""


class WorkerCrashedError(RayError, errors.WorkerCrashedError):
    """Every attempt of a task ended with its process or node."""


class NodeDiedError(RayError):
    """Never raised: the death of a node gives `WorkerCrashedError`."""


class OutOfMemoryError(RayError):
    """Never raised: a process that the kernel has killed gives `WorkerCrashedError`."""


class GetTimeoutError(RayError, errors.GetTimeoutError):
    """A result did not arrive in time."""


class ObjectLostError(RayError, errors.ObjectLostError):
    """A value was lost and cannot be computed again."""


class OwnerDiedError(ObjectLostError):
    """Never raised: the death of an owner's node gives `ObjectLostError`."""


class ObjectReconstructionFailedError(ObjectLostError):
    """Never raised: a value that cannot be computed again gives `ObjectLostError`."""


class ObjectFetchTimedOutError(ObjectLostError):
    """Never raised: a value that cannot be fetched gives `ObjectLostError`."""


class OutOfDiskError(RayError):
    """Never raised: a full disk gives `ObjectStoreFullError`."""


class LocalRayletDiedError(RayError):
    """Never raised: the end of the program's own node gives `RaySystemError`."""


class OufOfBandObjectRefSerializationException(RayError):
    """A reference was captured or pickled, although the program has forbidden that. Ray spells it so."""


class ObjectStoreFullError(RayError, errors.ObjectStoreError):
    """A value could not be stored or read."""


class RuntimeEnvSetupError(RayError, errors.EnvError):
    """A runtime environment cannot be packed or installed."""


class RaySystemError(RayError):
    """Any other failure of the runtime, such as a lost connection to the node."""


class _ConstructorFailed(Exception):
    """Tells the exception of a constructor, which all calls of the actor raise, from that of a method."""


# The node ends the error of a call so unless its actor is known to have ended.
_MAY_COME_BACK = "; the actor may come back"
_EQUIVALENTS: dict[type, type[RayError]] = {
    errors.ActorDiedError: ActorDiedError,
    errors.EnvError: RuntimeEnvSetupError,
    errors.GetTimeoutError: GetTimeoutError,
    errors.ObjectLostError: ObjectLostError,
    errors.ObjectStoreError: ObjectStoreFullError,
    errors.TaskCancelledError: TaskCancelledError,
    errors.WorkerCrashedError: WorkerCrashedError,
    errors.MobulaError: RaySystemError,
}


def _translated(error: Exception, name: str, *, is_task: bool = True) -> Exception:
    """Returns what Ray raises instead of an exception of `mobula.get`."""
    remote = error.__cause__
    if isinstance(remote, errors.RemoteTraceback):
        if isinstance(error, _ConstructorFailed):
            died = ActorDiedError(f"the actor died because its constructor failed {remote}")
            died.actor_init_failed = True
            return died
        error.__cause__ = None
        return _task_error(name, str(remote), error.cause if isinstance(error, RayTaskError) else error)
    if type(error) is errors.UnschedulableError:
        return (TaskUnschedulableError if is_task else ActorUnschedulableError)(*error.args)
    if type(error) not in _EQUIVALENTS:
        return error
    kind = ActorUnavailableError if str(error).endswith(_MAY_COME_BACK) else _EQUIVALENTS[type(error)]
    own = kind(_reworded(str(error)))
    # For Ray, these are exceptions in the task: it was interrupted, or could not read an argument.
    if isinstance(own, TaskCancelledError) or (is_task and isinstance(own, ActorDiedError)):
        return _task_error(name, f"{type(own).__name__} in {name}: {own}", own)
    return own


def _reworded(message: str) -> str:
    """Programs look for the names of Ray's functions in the cause of an actor's end."""
    message = re.sub(r"was killed(?= during|$)", "was killed by `ray.kill`", message)
    return message.replace("`exit_actor`", "`exit_actor()`")


def _task_error(function_name: str, traceback_str: str, cause: BaseException) -> RayTaskError:
    return RayTaskError(function_name, traceback_str, cause).as_instanceof_cause()


@lru_cache(maxsize=256)
def _derived(cause: Any) -> Any:
    return type(f"RayTaskError({cause.__name__})", (RayTaskError, cause), {"__module__": __name__})


def _copy_attributes(source: BaseException, target: BaseException) -> None:
    """Some, such as `errno`, are not in the dictionary of an exception."""
    vars(target).update(vars(source))
    for kind in type(source).__mro__:
        for name, member in vars(kind).items():
            if isinstance(member, (MemberDescriptorType, GetSetDescriptorType)) and not name.startswith("__"):
                with suppress(AttributeError, TypeError):
                    setattr(target, name, getattr(source, name))
