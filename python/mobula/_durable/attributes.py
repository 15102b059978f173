"""The attributes of a dataclass or a model that are no fields, such as the private attributes of pydantic.

The rule: what the constructor derives follows the fields, and any other attribute is kept. Where it is
unclear which of the two an attribute is, a warning names it, and its class can declare the answer.
`origins.py` tells them apart.

A kept attribute is a stored value of its own, in Base64 because the state of a stream is JSON.
"""

from __future__ import annotations

import sys
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property, lru_cache
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, get_type_hints

from .._runtime.annotations import annotations_of
from .classes import SCALARS, declared_attributes, fields_of, is_model, keys_of
from .names import COLLECTIONS


class Unstated:
    """The type of an attribute without an annotation, which is read as the standard class that it was."""


def attributes_of(record: Any) -> dict[str, Any]:
    """Leaves out cached properties, and what the `__getstate__` of the class leaves out."""
    kind: Any = type(record)
    held, keys = getattr(record, "__dict__", {}), keys_of(kind)
    found = {name: held[name] for name in held if name not in keys}
    found.update({name: getattr(record, name) for name in _slots_of(kind) if hasattr(record, name)})
    if is_model(kind):
        found.update(record.__pydantic_private__ or {})
    if not found:
        return found
    pickled = _pickled_names(record)
    return {name: it for name, it in found.items() if _may_hold(kind, name) and name in (pickled or found)}


def stored_attribute(record: Any, name: str, value: Any, parts: set[int]) -> str | None:
    """None if it would not come back whole.

    That is also so if it refers to one of the `parts` of the stored value, since it would get a copy.
    """
    # An attribute is a value, and values have attributes, so the two modules need each other.
    from .values import encode_whole

    kind: Any = type(record)
    with suppress(Exception):
        if not _refers_to(value, parts):
            return b64encode(encode_whole(value, _type_of(kind, name))).decode()
    return None


def restore_attributes(record: Any, stored: Mapping[str, str], doubts: list[str]) -> None:
    """An attribute that no longer fits the class stays as the constructor has left it."""
    from .values import decode

    kind: Any = type(record)
    for name in filter(lambda it: _may_hold(kind, it) and declared_attributes(kind).get(it, True), stored):
        try:
            value = decode(b64decode(stored[name]), _type_of(kind, name), doubts.append)
            if is_model(kind) and name in kind.__private_attributes__:
                record.__pydantic_private__[name] = value
            else:
                object.__setattr__(record, name, value)
        except Exception:
            doubts.append(f"has the attribute `{name}`, which no longer fits {kind.__name__} and is left out")


def _may_hold(kind: Any, name: str) -> bool:
    is_cached = isinstance(getattr(kind, name, None), cached_property)
    return not is_cached and not name.startswith("__") and name not in keys_of(kind)


def _pickled_names(record: Any) -> set[Any]:
    """The keys in the state that pickle would store. There are none if that has a form of its own."""
    try:
        state = record.__reduce_ex__(2)[2]
    except Exception:
        return set()
    parts = list(state) if type(state) is tuple else [state]
    if is_model(type(record)) and type(state) is dict:
        parts += state.values()
    return {name for part in parts if type(part) is dict for name in part}


@lru_cache(maxsize=1024)
def _slots_of(kind: type) -> list[str]:
    slots = [
        name for it in kind.__mro__ for name, slot in vars(it).items() if type(slot) is MemberDescriptorType
    ]
    return [name for name in slots if not name.startswith("__") and name not in keys_of(kind)]


@lru_cache(maxsize=1024)
def _type_of(kind: type, name: str) -> Any:
    for base in kind.__mro__:
        if name in (annotations := annotations_of(base)):
            # The other annotations may name what is only imported for type checkers.
            holder: Any = SimpleNamespace(__annotations__={name: annotations[name]})
            stated = get_type_hints(holder, vars(sys.modules.get(base.__module__, sys)))[name]
            return Unstated if stated is Any else stated
    return Unstated


def _refers_to(value: Any, parts: set[int]) -> bool:
    if type(value) in SCALARS:
        return False
    inner = fields_of(value) or value
    items = inner.values() if isinstance(inner, Mapping) else inner if isinstance(inner, COLLECTIONS) else ()
    return id(value) in parts or any(_refers_to(it, parts) for it in items)
