"""Stores the exception of a step, and makes one of the same class for the code of its workflow.

The record is MessagePack with the names of the `classes`, the `args`, the `attributes` and `is_fatal`.
Nothing is unpickled or imported, and no constructor of an exception runs.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from typing import Any

from . import values
from .classes import class_at, path_of
from .errors import Fatal, StepFailed, described, leaves

#: The size of each argument and attribute that is kept, and the number of each.
PART_BYTES_MAX = 16 << 10
PARTS_MAX = 32
#: Exceptions of the standard library keep these outside their `__dict__`.
BUILT_IN_ATTRIBUTES = ("errno", "strerror", "filename", "name")
#: What the empty record stands for, which the node makes.
REFUSED_BY_ENTITY: dict[str, Any] = {
    "is_fatal": True,
    "classes": ["builtins:Exception"],
    "args": [],
    "attributes": {},
}


def record_of(error: BaseException) -> bytes | None:
    """Returns None for an exception that would not act as an ordinary error in a coroutine."""
    is_fatal, cause = type(error) is Fatal, error.__cause__
    # This is how adapters end the retries for an error of a provider.
    if is_fatal and cause is not None and str(error).startswith(described(cause)):
        error = cause
    is_ordinary = isinstance(error, Exception) and not isinstance(error, (StopIteration, StopAsyncIteration))
    if not is_ordinary or leaves(error)[0] is not error:
        return None
    attributes = {name: it for name in BUILT_IN_ATTRIBUTES if (it := _attribute(error, name)) is not None}
    attributes.update(vars(error))
    record = {
        "is_fatal": is_fatal,
        "classes": [path for kind in type(error).__mro__ if (path := _path_to(kind))],
        "args": [_stored(it) for it in error.args[:PARTS_MAX]],
        "attributes": {name: _stored(it) for name, it in list(attributes.items())[:PARTS_MAX]},
    }
    return values.packed(record)


def step_failure(
    text: str, step: str, is_unknown: bool, record: bytes | None, also: tuple[type, ...] = ()
) -> StepFailed:
    """Returns a `StepFailed` that also has the recorded classes which this process knows."""
    if record is None:
        return StepFailed(text, step, is_unknown)
    stored = values.unpacked(record) if record else REFUSED_BY_ENTITY
    known = [kind for path in stored["classes"] if (kind := _class_or_none(path))]
    for first in range(len(known)):
        # Some classes cannot be extended, or cannot be made without their arguments.
        with suppress(Exception):
            kind = _extended((*known[first:], *also), stored["is_fatal"])
            error = kind.__new__(kind)
            _restore(error, stored)
            vars(error).update(step=step, is_unknown=is_unknown, _text=text)
            return error
    return StepFailed(text, step, is_unknown)


def lost_class(record: bytes | None) -> str | None:
    """Returns a recorded class that its module no longer has, so that an `except` may not match it again."""
    paths = values.unpacked(record)["classes"] if record else ()
    return next((it for it in paths if it.partition(":")[0] in sys.modules and not _class_or_none(it)), None)


def _path_to(kind: type) -> str | None:
    """A class can claim the name of another. A class that was made in a function has no path."""
    if _class_or_none(path_of(kind)) is kind:
        return path_of(kind)
    members = getattr(sys.modules.get(kind.__module__), "__dict__", {})
    return next((f"{kind.__module__}:{name}" for name, it in list(members.items()) if it is kind), None)


def _class_or_none(path: str) -> type | None:
    try:
        return class_at(path)
    except (LookupError, AttributeError, TypeError):
        return None


@cache
def _extended(kinds: tuple[type, ...], is_fatal: bool) -> type[StepFailed]:
    kind = kinds[0]
    wanted = (*((StepFailed, Fatal) if is_fatal else (StepFailed,)), *kinds)
    bases = tuple(dict.fromkeys(it for it in wanted if not any(it in other.__mro__[1:] for other in wanted)))
    methods = {
        "__module__": StepFailed.__module__,
        "__str__": lambda error: error._text,
        "__repr__": lambda error: f"StepFailed({error._text!r})",
        "__reduce__": lambda error: (StepFailed, (error._text, error.step, error.is_unknown)),
    }
    return type(kind.__name__ if issubclass(kind, StepFailed) else StepFailed.__name__, bases, methods)


def _restore(error: Exception, stored: dict[str, Any]) -> None:
    """A part that cannot be stored or read is None."""
    object.__setattr__(error, "args", tuple(_loaded(it) for it in stored["args"]))
    for name, part in stored["attributes"].items():
        with suppress(AttributeError, TypeError):
            object.__setattr__(error, name, _loaded(part))


def _attribute(error: BaseException, name: str) -> Any:
    return getattr(error, name, None) if isinstance(error, (OSError, ImportError)) else None


def _stored(value: Any) -> list[Any] | None:
    kind = None if type(value) in (list, tuple, dict, type(None)) else type(value)
    with suppress(Exception):
        return [kind and path_of(kind), values.encode(value, kind or Any, "it", PART_BYTES_MAX)]
    return None


def _loaded(part: list[Any] | None) -> Any:
    with suppress(Exception):
        return part and values.decode(bytes(part[1]), class_at(part[0]) if part[0] else Any)
    return None
