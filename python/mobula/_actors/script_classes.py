"""Keeps the classes of a script the same within the state of an actor, and within its stored answers.

They are pickled by value, and each run of the script has its own. The members of an enumeration or the
instances of a data class that one run has stored would not equal those of the next. A state therefore names
them, and uses its own copy only in a process that has received no class of that name.
"""

from __future__ import annotations

import pickle
import sys
from functools import lru_cache
from typing import Any
from weakref import WeakSet

# The classes that this process has received by value, oldest first. cloudpickle has no public way to them.
from cloudpickle.cloudpickle import _DYNAMIC_CLASS_TRACKER_BY_CLASS as RECEIVED
from cloudpickle.cloudpickle import _DYNAMIC_CLASS_TRACKER_BY_ID as BY_ID

from .._runtime import by_value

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
    return reduced and (_of_caller, (RECEIVED.get(value), *reduced[1]))


def _of_caller(id: str | None, name: str, pickled: bytes) -> type:
    """Prefers the very class, which a caller of the same run has, since two classes can have one name."""
    for cls in BY_ID.get(id), getattr(sys.modules["__main__"], name, None):
        if isinstance(cls, type) and cls.__module__ == "__main__" and cls not in foreign:
            return cls
    return _named(name, pickled)


@lru_cache(256)
def _by_value(cls: type) -> bytes:
    return by_value.dumps(cls)


def _named(name: str, pickled: bytes) -> type:
    received: list[type] = [ref() for ref in RECEIVED.keyrefs()]
    for cls in reversed(received):
        if cls is not None and (cls.__module__, cls.__name__) == ("__main__", name) and cls not in foreign:
            return cls
    loaded: type = pickle.loads(pickled)
    foreign.update(set(RECEIVED) - set(received))
    return loaded
