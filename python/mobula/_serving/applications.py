"""Sends an ASGI application from a script to its replicas."""

from __future__ import annotations

import inspect
import pickle
import sys
import threading
from collections.abc import Callable
from math import inf
from typing import Any

from .._runtime import pickling
from .._runtime.annotations import signature_of
from .._runtime.errors import SerializationError

LOCKS = {type(threading.Lock()): threading.Lock, type(threading.RLock()): threading.RLock}


class Sent:
    """Is unpickled as the value that it was made of.

    A FastAPI application has parts that plain pickling cannot restore. `reduce` can replace further parts.
    """

    def __init__(self, value: Any, name: str, reduce: Callable[[Any], Any] = lambda _: None) -> None:
        rules = pickling.Rules(inf, reduce=lambda part: reduce(part) or _reduce(part), is_standalone=True)
        token = pickling.rules.set(rules)
        try:
            parts, handles = pickling.dumps(value, name)
        finally:
            pickling.rules.reset(token)
        if handles:
            remedy = "give the actor a name, and look that up in the replica"
            raise SerializationError(f"cannot send {name} with a reference or an actor's handle: {remedy}")
        self.data = bytes(parts[0])

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (self.data,)


def is_application(target: Callable[..., object]) -> bool:
    function = target if inspect.isroutine(target) else type(target).__call__
    return inspect.iscoroutinefunction(function) and len(signature_of(target).parameters) == 3


def _reduce(value: Any) -> Any:
    if type(value) in LOCKS:
        return LOCKS[type(value)], ()
    if isinstance(value, getattr(sys.modules.get("starlette.datastructures"), "State", ())):
        # Without its attributes, it recurses for good when pickle asks it for `__setstate__`.
        return type(value), (), vars(value), None, None, _set_attributes
    return None


def _set_attributes(target: Any, attributes: dict[str, Any]) -> None:
    vars(target).update(attributes)
