"""The exceptions of tasks and actors."""

from __future__ import annotations

from .._errors import MobulaError as MobulaError


class TaskError(MobulaError):
    """A task raised an exception that cannot be rebuilt here. The message has its type and text."""


class WorkerCrashedError(MobulaError):
    """Every attempt of a task ended with its process or node. The message lists the causes."""


class ActorDiedError(MobulaError):
    """The actor ended before it answered."""


class UnschedulableError(MobulaError):
    """No node can run the task, or this program may not ask for it."""


class ObjectLostError(MobulaError):
    """A value was lost with its node and cannot be computed again."""


class ObjectStoreError(MobulaError):
    """A value could not be stored or read."""


class TaskCancelledError(MobulaError):
    """The task, or one whose result it needed, was cancelled."""


class VersionError(MobulaError):
    """Driver and worker have different versions of Python or of a package."""


class EnvError(MobulaError):
    """An environment cannot be packed or installed. The message has the output of `uv`."""


class TopicError(MobulaError):
    """A message was not published, a subscription was refused, or a subscriber has missed messages."""


class GetTimeoutError(MobulaError, TimeoutError):
    """A result did not arrive in time. Its task keeps running."""


class SerializationError(MobulaError, TypeError):
    """A value cannot be pickled. The message has the path to the offending part."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception that a task raised: where and how that happened."""


class EndOfStream(Exception):
    """The generator behind a stream has no more items."""


class ActorExit(BaseException):
    """Ends the actor that raises it. Like `SystemExit`, it passes `except Exception`."""


def from_node(data: bytes | memoryview) -> MobulaError:
    """Parses an error of the node: the name of a class, a space and the message."""
    name, _, message = bytes(data).decode(errors="replace").partition(" ")
    classes = {error.__name__: error for error in MobulaError.__subclasses__()}
    return classes.get(name, MobulaError)(message)
