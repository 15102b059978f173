"""Finds the user's own functions that a function or a class may call."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from . import sources


def own_functions(root: Any, is_skipped: Callable[[Any], bool] = lambda _: False) -> list[FunctionType]:
    """Follows names, closures, decorators and the classes of objects, but not the items of containers."""
    own, pending = {"__main__", *sources.snapshot()}, [root]
    seen: dict[int, Any] = {}
    functions = []
    while pending:
        value = pending.pop()
        if id(value) in seen or is_skipped(value):
            continue
        seen[id(value)] = value
        if type(value) is FunctionType and value.__globals__.get("__name__") in own:
            functions.append(value)
            pending += _globals_of(value, own)
        pending += _parts(value, own)
    return functions


@lru_cache(1024)
def names_in(code: CodeType, *operations: str) -> tuple[str, ...]:
    """Returns the names that these instructions have in the code, or in the code within it."""
    names = [it.argval for it in dis.get_instructions(code) if it.opname in operations]
    for inner in code.co_consts:
        names += names_in(inner, *operations) if isinstance(inner, CodeType) else ()
    return tuple(dict.fromkeys(names))


def read_globals(function: FunctionType) -> list[str]:
    return [
        it for it in names_in(function.__code__, "LOAD_GLOBAL", "LOAD_NAME") if it in function.__globals__
    ]


def _globals_of(function: FunctionType, own: set[str]) -> Iterator[Any]:
    for name in read_globals(function):
        yield (value := function.__globals__.get(name))
        if type(value) is ModuleType and value.__name__ in own:
            yield from map(vars(value).get, names_in(function.__code__, "LOAD_ATTR", "LOAD_METHOD"))


def _parts(value: Any, own: set[str]) -> Iterator[Any]:
    # `isinstance` and `getattr` would run the code of a proxy.
    kind = type(value)
    if kind is FunctionType:
        for cell in value.__closure__ or ():
            with suppress(ValueError):
                yield cell.cell_contents
    elif issubclass(kind, type):
        yield from (*vars(value).values(), *value.__bases__) if value.__module__ in own else ()
    elif kind is partial:
        yield from (value.func, *value.args, *value.keywords.values())
    elif kind in (MethodType, staticmethod, classmethod):
        yield from (value.__func__, getattr(value, "__self__", None))
    elif kind is property:
        yield value.fget
    else:
        yield from (kind, inspect.getattr_static(value, "__wrapped__", None))
