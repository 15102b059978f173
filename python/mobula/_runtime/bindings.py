"""Notices that a name means something else than it did when the code that uses it was pickled."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import CellType, FunctionType, ModuleType
from typing import Any, Union

from . import pickling
from .notes import note
from .reach import names_in, own_functions, read_globals
from .version import Digests, is_imported

Scope = Union[dict[str, Any], "_Cell"]
#: A name, where it is, and the value that it has had.
Binding = tuple[str, Scope, Any]


def bindings_of(target: Any) -> list[Binding]:
    """Leaves out the names that the code assigns itself, since each process has its own state in them."""
    functions = own_functions(target, _is_sent_by_name)
    assigned = {name for it in functions for name in names_in(it.__code__, "STORE_GLOBAL")}
    for it in functions:
        assigned.update(set(names_in(it.__code__, "STORE_DEREF")).intersection(it.__code__.co_freevars))
    scopes = {(name, id(scope)): scope for it in functions for name, scope in _scopes(it)}
    return _present([(name, scope, None) for (name, _), scope in scopes.items() if name not in assigned])


def is_rebound(bindings: Sequence[Binding]) -> bool:
    """Each call asks this, so it compares only identities."""
    try:
        for name, scope, value in bindings:
            if scope[name] is not value:
                return True
    except (KeyError, ValueError):
        return True
    return False


def checked(bindings: Sequence[Binding], user: str) -> list[Binding]:
    """Reports the first name that has a different value. Returns what remains to be watched."""
    for name, scope, old in bindings:
        # A name that was deleted to free its memory is no mistake.
        with suppress(KeyError, ValueError):
            if (new := scope[name]) is not old and not _is_equivalent(old, new):
                what = f"`{name}` has changed since the first remote call of {user}"
                note(f"{what}, whose workers keep the old value: pass it as an argument, or redefine {user}")
                return []
    return _present(bindings)


class _Cell:
    """A variable of a closure, which is read like a global."""

    def __init__(self, cell: CellType) -> None:
        self.cell = cell

    def __getitem__(self, _name: str) -> Any:
        return self.cell.cell_contents


def _scopes(function: FunctionType) -> Iterator[tuple[str, Scope]]:
    for name in read_globals(function):
        yield name, function.__globals__
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        yield name, _Cell(cell)


def _present(bindings: Sequence[Binding]) -> list[Binding]:
    present = []
    for name, scope, _ in bindings:
        with suppress(KeyError, ValueError):
            if type(value := scope[name]) is not ModuleType:
                present.append((name, scope, value))
    return present


def _is_sent_by_name(value: Any) -> bool:
    kind = type(value)
    return kind is ModuleType or (issubclass(kind, (type, FunctionType)) and is_imported(value))


def _is_equivalent(old: Any, new: Any) -> bool:
    """A cell of a notebook that runs again makes equal values, and workers follow a reloaded module."""
    try:
        if _is_sent_by_name(new):
            return bool((old.__module__, old.__qualname__) == (new.__module__, new.__qualname__))
        # A digest does not tell references apart.
        before, now = ((Digests().of(it), list(pickling.dumps(it, "a value")[1])) for it in (old, new))
        return before == now
    except Exception:
        return False
