"""Lets references and handles be pickled outside of tasks and `put`, such as with `ray.cloudpickle`.

Nobody can count the copies of such a pickle. So its value gets a name, and is kept until the program ends.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from typing import Any

from .. import api
from .._runtime import pickling
from .._runtime.driver import current
from .._runtime.frames import Request
from .exceptions import ObjectLostError

PREFIX = "pinned by mobula.ray:"

pins_handles: ContextVar[bool] = ContextVar("pins_handles", default=False)


@contextmanager
def pinning_handles() -> Iterator[None]:
    """Lets the handles of actors into standalone pickles, such as the calls of Serve."""
    token = pins_handles.set(True)
    try:
        yield
    finally:
        pins_handles.reset(token)


def is_needed_for_handles() -> bool:
    return not pickling.carries_handles() or (pins_handles.get() and pickling.rules.get().is_standalone)


def reduced(value: api.ActorHandle | api.ObjectRef[Any]) -> tuple[Any, ...]:
    """Returns the result of `__reduce__` for a reference or a handle."""
    return _found, (_pin(current().identity, value),)


@lru_cache(maxsize=1024)
def _pin(session: bytes, value: api.ActorHandle | api.ObjectRef[Any]) -> str:
    # The rules of the surrounding pickle could lead here again.
    token = pickling.rules.set(pickling.Rules())
    try:
        name, stored = PREFIX + os.urandom(16).hex(), api.put(value)._handle
    finally:
        pickling.rules.reset(token)
    # A name lasts as long as its actors. The stored value stands in for one, and never ends.
    stored.session.ask(Request.NAME, json.dumps([name, []]).encode(), [stored, stored]).answer()
    return name


def _found(name: str) -> Any:
    try:
        return api.lookup(name)
    except LookupError:
        raise ObjectLostError("the program that has pickled this reference or handle has ended") from None
