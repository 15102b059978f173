"""Keeps the classes of a script the same within the state of an actor, and within its stored answers.

They are pickled by value, and each run of the script has its own. The members of an enumeration or the
instances of a data class that one run has stored would not equal those of the next run. A state therefore
names them, and uses its own copy only in a process that has received no class of that name.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Iterator
from enum import Enum
from functools import cache, lru_cache
from typing import Any
from weakref import WeakSet

# The classes that this process has received by value, oldest first. cloudpickle has no public way to them.
from cloudpickle.cloudpickle import _DYNAMIC_CLASS_TRACKER_BY_CLASS as RECEIVED
from cloudpickle.cloudpickle import _DYNAMIC_CLASS_TRACKER_BY_ID as BY_ID

from .._runtime import by_value
from .._runtime.notes import warn

#: The classes that came from a state, and not from a caller.
foreign: WeakSet[type] = WeakSet()


def reduce(value: Any) -> Any:
    """Returns the result of `__reduce__` for a class of a script, and otherwise None."""
    if isinstance(value, type) and value.__module__ == "__main__":
        cls: Any = value
        return _named, (value.__name__, _by_value(cls))
    return None


def reduce_in_answer(value: Any) -> Any:
    """Like `reduce`, for a value that the script itself may read."""
    reduced = reduce(value)
    return reduced and (_of_caller, (RECEIVED.get(value), *_name_of(value), reduced[1][1]))


def _of_caller(id: str | None, name: str, is_qualified: bool, pickled: bytes) -> type:
    """Prefers the very class, which a caller of the same run has, since two classes can have one name."""
    same: type | None = BY_ID.get(id)
    if same is not None and same not in foreign:
        return same
    classes = _classes_in(sys.modules["__main__"])
    defined = {it for it in classes if name == (it.__qualname__ if is_qualified else it.__name__)}
    if len(defined) > 1:
        _warn_of_namesakes(name)
        return _copy(pickled)
    if defined:
        return defined.pop()
    return _named(name, pickled, "__qualname__" if is_qualified else "__name__")


@cache
def _warn_of_namesakes(name: str) -> None:
    warn(
        f"the script has several classes with the name {name}, so a stored answer gets a copy that equals "
        "none of them: rename one, or move them into a module"
    )


def _name_of(cls: type) -> tuple[str, bool]:
    """Of the classes that are received by value, only enumerations keep the names of their outer classes."""
    return cls.__qualname__, issubclass(cls, Enum) or "." in cls.__qualname__


def _classes_in(scope: Any, prefix: str = "") -> Iterator[type]:
    for name, value in list(vars(scope).items()):
        if isinstance(value, type) and (value.__module__, value.__qualname__) == ("__main__", prefix + name):
            yield value
            yield from _classes_in(value, f"{prefix}{name}.")


@lru_cache(256)
def _by_value(cls: type) -> bytes:
    return by_value.dumps(cls)


def _named(name: str, pickled: bytes, attribute: str = "__name__") -> type:
    received: list[type] = [ref() for ref in RECEIVED.keyrefs()]
    for cls in reversed(received):
        if cls is None or cls in foreign:
            continue
        if (cls.__module__, getattr(cls, attribute)) == ("__main__", name):
            return cls
    return _copy(pickled)


def _copy(pickled: bytes) -> type:
    received = set(RECEIVED)
    loaded: type = pickle.loads(pickled)
    foreign.update(set(RECEIVED) - received)
    return loaded
