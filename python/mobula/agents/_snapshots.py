"""Copies the context of an agent, finds what a tool has changed in the copy, and makes those changes again.

A change is a dict in JSON, and a stored format. Its "path" leads from the context to a list, dict, set or
object. For a list it says which items are replaced, and for the others which "key" has a new "value" or none.
"""

from __future__ import annotations

import base64
import copy
import copyreg
import dataclasses
import sys
import zlib
from collections import deque
from collections.abc import Iterator
from datetime import date, time, timedelta
from enum import Enum
from functools import reduce
from numbers import Number
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any, NamedTuple
from uuid import UUID

from .._durable import values
from .._durable.classes import class_at, is_model, is_record, past_of, path_of
from .._durable.limits import RESULT_BYTES_MAX

Change = dict[str, Any]
Path = tuple[Any, ...]

SCALARS = (type(None), bool, int, float, str)
IMMUTABLE = (type(None), Number, str, bytes, frozenset, Enum, date, time, timedelta, UUID, PurePath)
CONTAINERS = (list, deque, tuple, dict, set)
BY_NAME = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
# The objects of these packages are agents and clients, even where they are dataclasses.
LIBRARIES = {
    *sys.stdlib_module_names,
    *("agents", "anthropic", "anyio", "fastmcp", "httpx", "httpx2", "mcp", "mobula", "openai", "pydantic_ai"),
} - {"__main__"}
MISSING: Any = object()


def working_copy(context: Any) -> Any:
    """Copies the data in a context, and shares everything else, such as clients."""
    return _copied(context, {}, _is_copied_as_context(context))


class Snapshot:
    """The parts that each list, dict, set and object in a context has at one moment."""

    def __init__(self, context: Any) -> None:
        self._nodes = {id(it.value): it for it in _nodes_of(context, _is_copied_as_context(context))}

    def has_changed(self) -> bool:
        """Whether a working copy from that moment would be out of date."""
        nodes = (it for it in self._nodes.values() if not it.is_shared)
        return any(any(_changes_of(it, _parts(it.value))) for it in nodes)

    def changes(
        self, later: Snapshot, unstored: dict[str, Any], prefix: str
    ) -> tuple[list[Change], list[str]]:
        """Returns what has changed until `later`, and the places of the changes that a replay cannot make.

        A value without a stored form goes to `unstored`, under a key that begins with `prefix`.
        """
        writer, changes, lost = _Writer(self._nodes, later._nodes, unstored, prefix), [], []
        for key, node in self._nodes.items():
            # The workflow may still hold a part that has left the context.
            parts = later._nodes[key].parts if key in later._nodes else _parts(node.value, node.is_shared)
            for change in _changes_of(node, parts):
                before = len(unstored)
                if not node.is_shared:
                    changes.append(writer.change(node.path, change))
                if node.is_shared or len(unstored) > before:
                    lost.append(_place(node.path, change))
        return changes, lost


def apply(changes: list[Change], context: Any, unstored: dict[str, Any], *, is_replay: bool) -> list[str]:
    """Makes the changes. Returns the places that were not as the tool had found them."""
    reader, ready, conflicts = _Reader(context, unstored), [], []
    # All paths describe the context as it was before the first change.
    for stored in changes:
        try:
            ready.append(reader.change(stored))
        except _Unstored:
            continue
        except Exception:
            conflicts.append(_place(stored["path"], stored))
    for path, target, change in ready:
        fits = _splice(target, change, is_replay) if "items" in change else _assign(target, change)
        if not fits:
            conflicts.append(_place(path, change))
    return conflicts


class _Node(NamedTuple):
    value: Any
    path: Path
    parts: Any
    #: It is in an object that is not copied, so its changes can only be reported.
    is_shared: bool


class _Unstored(Exception):
    """The value existed only in the process that ran the tool, or its field is retired."""


class _Writer:
    """Gives values their form in JSON, in which an object that is in two places stays one object."""

    def __init__(
        self, old: dict[int, _Node], new: dict[int, _Node], unstored: dict[str, Any], prefix: str
    ) -> None:
        self._old, self._now, self._unstored, self._prefix = old, new, unstored, prefix
        self._numbers: dict[int, int] = {}

    def change(self, path: Path, change: Change) -> Change:
        forms: Change = {name: self._form(change[name]) for name in ("key", "value") if name in change}
        if "items" in change:
            forms["items"] = [self._form(it) for it in change["items"]]
        return {"path": [self._form(it) for it in path], **change, **forms}

    def _form(self, value: Any) -> Any:
        if type(value) in SCALARS:
            return value
        if (node := self._old.get(id(value))) is not None and not isinstance(value, tuple):
            return {"at": [self._form(it) for it in node.path]}
        if isinstance(value, (tuple, *IMMUTABLE)):
            return self._new(value)
        if id(value) in self._numbers:
            return {"again": self._numbers[id(value)]}
        number = self._numbers[id(value)] = len(self._numbers)
        return {"number": number, **self._new(value)}

    def _new(self, value: Any) -> dict[str, Any]:
        kind = type(value)
        # Another tool may have changed the value since the snapshot, which the next record will have.
        parts = self._now[id(value)].parts if id(value) in self._now else value
        if kind is dict:
            return {"dict": [[self._form(key), self._form(it)] for key, it in parts.items()]}
        if kind in BY_NAME.values():
            return {"type": kind.__name__, "items": [self._form(it) for it in parts]}
        name = path_of(kind)
        try:
            data = values.encode(value, class_at(name), "the value", RESULT_BYTES_MAX)
        except Exception:
            key = f"{self._prefix}.{len(self._unstored)}"
            self._unstored[key] = value
            return {"unstored": key}
        return {"class": name, "data": base64.b64encode(data).decode()}


class _Reader:
    def __init__(self, context: Any, unstored: dict[str, Any]) -> None:
        self._context, self._unstored = context, unstored
        self._objects: dict[int, Any] = {}

    def change(self, stored: Change) -> tuple[Path, Any, Change]:
        read: Change = {name: self._value(stored[name]) for name in ("key", "value") if name in stored}
        if "items" in stored:
            read["items"] = [self._value(it) for it in stored["items"]]
        path = tuple(self._value(it) for it in stored["path"])
        target = reduce(_part, path, self._context)
        if "key" in read:
            read["key"] = _present_key(target, read["key"])
        if isinstance(target, IMMUTABLE) or isinstance(target, (list, deque)) != ("items" in stored):
            raise TypeError("the context has another shape")
        return path, target, {**stored, **read}

    def _value(self, form: Any) -> Any:
        if not isinstance(form, dict):
            return form
        if "at" in form:
            return reduce(_part, map(self._value, form["at"]), self._context)
        if "again" in form:
            return self._objects[form["again"]]
        value = self._new(form)
        if "number" in form:
            self._objects[form["number"]] = value
        return value

    def _new(self, form: dict[str, Any]) -> Any:
        if "dict" in form:
            return {self._value(key): self._value(it) for key, it in form["dict"]}
        if "type" in form:
            return BY_NAME[form["type"]](self._value(it) for it in form["items"])
        if "class" in form:
            return values.decode(base64.b64decode(form["data"]), class_at(form["class"]))
        if form["unstored"] not in self._unstored:
            raise _Unstored
        return self._unstored[form["unstored"]]


def _is_own(value: Any) -> bool:
    return type(value).__module__.partition(".")[0] not in LIBRARIES and not isinstance(value, type)


def _is_data(value: Any) -> bool:
    if isinstance(value, (*CONTAINERS, SimpleNamespace)):
        return True
    return _is_own(value) and (dataclasses.is_dataclass(type(value)) or is_model(type(value)))


def _is_copied_as_context(context: Any) -> bool:
    """An instance of a plain class may be a client or a pool, unless it holds nothing but data."""
    if isinstance(context, IMMUTABLE) or _is_data(context):
        return _is_data(context)
    parts = (part for node in _nodes_of(context, True) for _, part in _entries(node.parts))
    return _is_own(context) and all(isinstance(it, IMMUTABLE) or _is_data(it) for it in parts)


def _nodes_of(context: Any, is_copied: bool) -> Iterator[_Node]:
    seen: set[int] = set()
    waiting: deque[tuple[Any, Path, bool]] = deque([(context, (), not is_copied)])
    while waiting:
        value, path, is_shared = waiting.popleft()
        if id(value) in seen or isinstance(value, IMMUTABLE) or not (_is_data(value) or _is_own(value)):
            continue
        seen.add(id(value))
        node = _Node(value, path, _parts(value, is_shared), is_shared)
        yield node
        for key, part in _entries(node.parts):
            if type(part) not in SCALARS:
                waiting.append((part, (*path, key), is_shared or not _is_data(part)))


def _parts(value: Any, is_shared: bool = False) -> Any:
    """A list of the items or a dict of the entries. Each is read in one go, since tools run in threads."""
    if isinstance(value, (list, deque, tuple)):
        return list(value)
    if isinstance(value, (dict, set)):
        return dict(value) if isinstance(value, dict) else dict.fromkeys(value, True)
    slots = copyreg._slotnames(type(value))  # type: ignore[attr-defined]
    parts = {**getattr(value, "__dict__", {}), **{it: getattr(value, it, MISSING) for it in slots}}
    # What a shared object keeps to itself is taken for a cache or a connection.
    return {key: it for key, it in parts.items() if it is not MISSING and not (is_shared and key[0] == "_")}


def _entries(parts: Any) -> Any:
    return enumerate(parts) if isinstance(parts, list) else parts.items()


def _part(value: Any, key: Any) -> Any:
    return value[key] if isinstance(value, (list, deque, tuple)) else _parts(value)[_present_key(value, key)]


def _present_key(value: Any, key: Any) -> Any:
    """Follows what the class of a record says about the fields that a deploy has renamed or removed."""
    kind: type = type(value)
    if not is_record(kind):
        return key
    past = past_of(kind)
    if key in past.retired:
        raise _Unstored
    return past.renamed.get(key, key)


def _copied(value: Any, copies: dict[int, Any], is_data: bool) -> Any:
    if not is_data or id(value) in copies:
        return copies.get(id(value), value)

    def part(it: Any) -> Any:
        return it if type(it) in SCALARS else _copied(it, copies, _is_data(it))

    if isinstance(value, tuple):
        items = [part(it) for it in value]
        return value if all(map(_is_same, items, value)) else getattr(value, "_make", tuple)(items)
    result = copies[id(value)] = copy.copy(value)
    if isinstance(value, (list, deque)):
        result.clear()
        result.extend([part(it) for it in list(value)])
    else:
        for key, it in _parts(value).items():
            if (copied := part(it)) is not it:
                _set(result, key, copied)
    return result


def _changes_of(node: _Node, new: Any) -> Iterator[Change]:
    old = node.parts
    if isinstance(old, list):
        start = _common_length(old, new)
        kept = _common_length(old[start:][::-1], new[start:][::-1])
        if not len(old) == len(new) == start:
            items = new[start : len(new) - kept]
            yield {"length": len(old), "start": start, "end": len(old) - kept, "items": items}
        return
    order = [key for key in old if key in new]
    is_reordered = isinstance(node.value, dict) and list(new)[: len(order)] != order
    for key, it in old.items():
        if is_reordered or key not in new:
            yield {"key": key, "was": _digest(it)}
    for key, it in new.items():
        was = MISSING if is_reordered else old.get(key, MISSING)
        if not _is_same(was, it):
            yield {"key": key, "value": it, "was": _digest(was)}


def _splice(target: Any, change: Change, is_replay: bool) -> bool:
    items, start, added = list(target), change["start"], change["items"]
    fits = len(items) == change["length"]
    if start < change["length"]:
        items[start : change["end"]] = added
    # A list that outlives the run still has what the first run has added.
    elif fits or not is_replay or items[start : start + len(added)] != added:
        items += added
    target.clear()
    target.extend(items)
    return bool(fits or start == change["length"])


def _assign(target: Any, change: Change) -> bool:
    key, value = change["key"], change.get("value", MISSING)
    found = _parts(target).get(key, MISSING)
    if value is not MISSING:
        _set(target, key, value)
    elif isinstance(target, set):
        target.discard(key)
    elif isinstance(target, dict):
        target.pop(key, None)
    elif found is not MISSING:
        object.__delattr__(target, key)
    return _digest(found) in (change["was"], _digest(value))


def _set(target: Any, key: Any, value: Any) -> None:
    if isinstance(target, set):
        target.add(key)
    elif isinstance(target, dict):
        target[key] = value
    else:
        object.__setattr__(target, key, value)


def _is_same(old: Any, new: Any) -> bool:
    return old is new or (type(old) is type(new) and type(old) in SCALARS and old == new)


def _common_length(old: list[Any], new: list[Any]) -> int:
    differences = (index for index, pair in enumerate(zip(old, new)) if not _is_same(*pair))
    return next(differences, min(len(old), len(new)))


def _digest(value: Any) -> int:
    """Tells apart the numbers and texts that a change replaces, without storing them."""
    return zlib.crc32(ascii(value if isinstance(value, (Number, str)) else value is MISSING).encode())


def _place(path: Any, change: Change) -> str:
    keys = [*path, change["key"]] if "key" in change else path
    return ".".join(["context", *map(str, keys)])
