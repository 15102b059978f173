"""Takes the state out of an actor, and puts it into the instance of a later run.

A saved state is a pickled value, followed by the numbers of the references in it and their count. Only
references that the constructor has received can be saved, since every run receives these again.

Notes can stand before those numbers: JSON, its size, and `MARK`. They are the checksums of a declared actor's
arguments, or the module of a keyed actor. Earlier releases read past them.
"""

from __future__ import annotations

import inspect
import json
import pickle
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from functools import lru_cache, partial
from io import BytesIO
from struct import pack, unpack_from
from typing import Any, NoReturn, TypeVar

from .._runtime import pickling
from .._runtime.errors import SerializationError
from .._runtime.frames import Buffer
from .._runtime.session import Handle
from . import script_classes

Method = TypeVar("Method", bound=Callable[..., Any])

MARK = b"\0mobula arguments"
# The attributes by which methods are marked.
STORED = "__mobula_stored__"
READ_ONLY = "__mobula_read_only__"

#: While a call of a key runs, this has the number of that call.
key_call: ContextVar[list[int]] = ContextVar("key_call")
_restoring: ContextVar[Any] = ContextVar("restoring")


def stored(method: Method) -> Method:
    """Makes a method of an actor answer only once the state that it leaves is stored.

        @mobula.actor
        class Counter:
            count = 0

            @mobula.stored
            def add(self, n):
                self.count += n

    What a caller has seen answered then survives any crash. The actor also stores what its other methods
    change, unless it has `checkpoint=True`. A call raises `SerializationError` if the state cannot be
    pickled.
    """
    if (
        not inspect.isfunction(method)
        or inspect.isgeneratorfunction(method)
        or inspect.isasyncgenfunction(method)
    ):
        raise TypeError(f"`mobula.stored` takes a method that is no generator, not {method!r}")
    return _marked(method, STORED)


def read_only(method: Method) -> Method:
    """Declares that a method of an actor does not change the state.

        @mobula.read_only
        def price(self, item):
            return self.prices[item]

    An actor that stores every change pickles its state after each other call, to find out whether it has
    changed. This saves that time, so the method must not show what a task or a thread of the actor changes.
    Raises `TypeError` for anything but a function, and for a stored method.
    """
    if not inspect.isfunction(method):
        raise TypeError(f"`mobula.read_only` takes a method, not {method!r}")
    return _marked(method, READ_ONLY)


def _marked(method: Method, mark: str) -> Method:
    vars(method)[mark] = True
    if is_stored(method) and is_read_only(method):
        raise TypeError(f"`{method.__name__}` cannot be both `mobula.stored` and `mobula.read_only`")
    return method


def with_marks_of(method: object, function: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that calls `function`, and is stored or read-only if `method` is."""
    marked = partial(function)
    vars(marked).update({STORED: is_stored(method), READ_ONLY: is_read_only(method)})
    return marked


def is_stored(method: object) -> bool:
    return getattr(method, STORED, False) is True


def is_read_only(method: object) -> bool:
    return getattr(method, READ_ONLY, False) is True


def has_stored_methods(cls: type) -> bool:
    return any(is_stored(method) for _, method in inspect.getmembers(cls, callable))


def names(instance: Any) -> list[str]:
    """Returns the names of its attributes."""
    return list(attributes(instance))


def has_getstate(cls: type) -> bool:
    return getattr(cls, "__getstate__", None) is not getattr(object, "__getstate__", None)


def attributes(instance: Any) -> dict[str, Any]:
    cls: Any = type(instance)
    slots = {name: getattr(instance, name) for name in _slots(cls) if hasattr(instance, name)}
    return {**getattr(instance, "__dict__", {}), **slots}


def shown(instance: Any) -> Any:
    """Returns the result of `__getstate__`, or else the attributes."""
    return instance.__getstate__() if has_getstate(type(instance)) else attributes(instance)


def save(
    instance: Any,
    constructed: Iterable[str],
    given: Sequence[Handle] = (),
    notes: Mapping[str, Any] | None = None,
) -> list[Buffer]:
    """Pickles the result of `__getstate__`, or else the attributes.

    The constructor has set the attributes `constructed`, and has received the references `given`.
    """
    cls = type(instance)
    if isinstance(instance, (dict, list, set)) and not hasattr(cls, "__setstate__"):
        raise SerializationError(
            f"the items of {cls.__name__} are no attributes: define `__getstate__` and `__setstate__`"
        )
    if has_getstate(cls):
        value = instance.__getstate__()
    elif hasattr(cls, "__setstate__"):
        value = attributes(instance)
    else:
        value = {**dict.fromkeys(constructed, _Deleted), **attributes(instance)}

    def reduce(part: Any) -> Any:
        return (_instance, ()) if part is instance else script_classes.reduce(part)

    token = pickling.rules.set(pickling.Rules(reduce=reduce))
    try:
        parts, handles = pickling.dumps(value, f"the state of {cls.__name__}")
    finally:
        pickling.rules.reset(token)
    if any(handle not in given for handle in handles):
        raise SerializationError(
            f"cannot store the state of {cls.__name__}: it has an `ObjectRef` or an actor's handle that "
            "would not survive a restart. Pass that to the constructor, detach the other actor, or leave it "
            "out with `__getstate__`"
        )
    if notes:
        text = json.dumps(notes).encode()
        parts = [*parts, text + pack("<I", len(text)) + MARK]
    return [*parts, pack(f"<{len(handles) + 1}I", *map(given.index, handles), len(handles))]


def snapshot(instance: Any) -> bytes | None:
    """Pickles attributes of built-in types much faster than `save` does. Returns None for other states."""
    cls: Any = type(instance)
    if has_getstate(cls) or _slots(cls):
        return None
    file = BytesIO()
    try:
        _PlainPickler(file).dump(vars(instance))
    except (TypeError, RecursionError):
        return None
    return file.getvalue()


def restore(instance: Any, saved: Buffer, given: Sequence[Handle] = ()) -> None:
    """Applies the result of `save` to an instance that has just been constructed."""
    (count,) = unpack_from("<I", saved, len(saved) - 4)
    handles = [given[index] for index in unpack_from(f"<{count}I", saved, len(saved) - 4 * (count + 1))]
    token = _restoring.set(instance)
    try:
        value = pickling.loads((saved, handles), copy=True)
    finally:
        _restoring.reset(token)
    if hasattr(type(instance), "__setstate__"):
        instance.__setstate__(value)
    elif isinstance(value, dict):
        for name, attribute in value.items():
            if attribute is not _Deleted:
                object.__setattr__(instance, name, attribute)
            elif name in names(instance):
                object.__delattr__(instance, name)
    elif value is not None:
        raise TypeError(f"`__getstate__` of {type(instance).__name__} returns no dict: add `__setstate__`")


def notes_in(saved: Buffer) -> dict[str, Any]:
    """Returns the `notes` that were passed to `save`."""
    (count,) = unpack_from("<I", saved, len(saved) - 4)
    rest = memoryview(saved)[: -4 * (count + 1)]
    if rest[-len(MARK) :] != MARK:
        return {}
    end = len(rest) - len(MARK) - 4
    return dict(json.loads(bytes(rest[end - unpack_from("<I", rest, end)[0] : end])))


class _PlainPickler(pickle.Pickler):
    def reducer_override(self, value: object) -> NoReturn:
        raise TypeError


class _Deleted:
    """Marks an attribute that the actor has deleted, unlike an attribute that a later version of its class
    adds.
    """


def _instance() -> Any:
    """Takes the place of the actor itself, where its state refers to it."""
    return _restoring.get()


@lru_cache(256)
def _slots(cls: type) -> list[str]:
    return [name for name, _ in inspect.getmembers(cls, inspect.ismemberdescriptor)]
