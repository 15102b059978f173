"""What the codec knows about the classes of a program, and what they declare about their past."""

from __future__ import annotations

import dataclasses
import sys
import types
import typing
from collections.abc import Mapping
from functools import lru_cache, reduce
from pathlib import PurePath
from typing import Any, NamedTuple, get_args, get_origin, get_type_hints

UNIONS = (typing.Union, types.UnionType)
SCALARS = frozenset((type(None), bool, int, float, str, bytes))
PLAIN = SCALARS | {list, dict}
STORED, TRANSIENT = "__stored_attributes__", "__transient_attributes__"


class Past(NamedTuple):
    """The `__renamed_fields__` and `__retired_fields__` of a class."""

    renamed: Mapping[str, str]
    retired: frozenset[str]

    def updated(self, stored: dict[Any, Any]) -> dict[Any, Any]:
        """Returns the stored fields under their present names, and without those that are retired.

        A field whose present name is stored too keeps its former one, so that neither value is lost.
        """
        if not self.renamed and not self.retired:
            return stored
        renamed = {old: new for old, new in self.renamed.items() if new not in stored}
        former = {renamed[name]: it for name, it in stored.items() if name in renamed}
        gone = self.retired | renamed.keys()
        return {**former, **{name: it for name, it in stored.items() if name not in gone}}


def is_model(kind: Any) -> bool:
    """Whether this is a class of pydantic."""
    return isinstance(kind, type) and _is_model(kind)


def is_record(kind: Any) -> bool:
    """Whether this is a dataclass or a pydantic model."""
    return isinstance(kind, type) and _is_record(kind)


def is_plain_type(kind: Any) -> bool:
    """Whether this type reads every stored value as it is."""
    origin = get_origin(kind) or kind
    if origin is typing.Literal:
        return all(type(it) in SCALARS for it in get_args(kind))
    # A float also takes a whole number, and bytes take a list.
    return origin in (Any, *UNIONS, *PLAIN - {float, bytes}) and all(map(is_plain_type, get_args(kind)))


def is_root_model(kind: Any) -> bool:
    return bool(getattr(kind, "__pydantic_root_model__", False))


def name_of(kind: Any) -> str:
    """The name of a type in a message."""
    return kind.__name__ if isinstance(kind, type) and not get_origin(kind) else str(kind)


def stored_name(kind: type) -> str:
    # The class of a path depends on the operating system.
    return "Path" if issubclass(kind, PurePath) else kind.__name__


@lru_cache(maxsize=1024)
def names_of(kind: type) -> frozenset[str]:
    """The names under which values of this class may have been stored."""
    return _texts(kind, "__former_names__", vars(kind).get("__former_names__", ())) | {stored_name(kind)}


@lru_cache(maxsize=1024)
def first_name_of(kind: type) -> str:
    """The oldest name that a class declares."""
    former = vars(kind).get("__former_names__", ())
    return str(next(iter(sorted(former) if isinstance(former, (set, frozenset)) else former), kind.__name__))


def fields_of(value: Any) -> dict[str, Any] | None:
    """The fields of a dataclass or a model, and None for any other value."""
    kind: Any = type(value)
    if not _is_record(kind):
        return None
    if is_model(kind):
        return {name: it for name, it in vars(value).items() if name in keys_of(kind)}
    return {name: getattr(value, name) for name in keys_of(kind)}


@lru_cache(maxsize=1024)
def keys_of(kind: Any) -> dict[str, str]:
    """The fields of a dataclass or a model, each with the key under which it is stored."""
    if is_model(kind):
        # Generated aliases may be missing until the model is complete.
        kind.model_rebuild(raise_errors=False)
        return {name: it.serialization_alias or it.alias or name for name, it in kind.model_fields.items()}
    return {field.name: field.name for field in dataclasses.fields(kind)}


@lru_cache(maxsize=1024)
def hints_of(kind: Any) -> dict[str, Any]:
    """The annotations of a class. Raises `TypeError` if one names what does not exist."""
    try:
        return get_type_hints(kind)
    except NameError as error:
        remedy = "define or import it at the top of the module"
        raise TypeError(f"{kind.__name__} has a field of an unknown type ({error}): {remedy}") from None


@lru_cache(maxsize=1024)
def past_of(kind: Any) -> Past:
    """Raises `TypeError` if the class declares something that could not act."""
    renamed, keys = getattr(kind, "__renamed_fields__", {}), keys_of(kind)
    retired = _texts(kind, "__retired_fields__", getattr(kind, "__retired_fields__", ()))
    if not isinstance(renamed, Mapping):
        raise TypeError(f'`{kind.__name__}.__renamed_fields__` must be a dict such as {{"old": "new"}}')
    for new in renamed.values():
        if new not in keys:
            raise TypeError(f"`{kind.__name__}.__renamed_fields__` leads to {new!r}, which is no field")
    for old in retired | renamed.keys():
        if old in keys.values():
            raise TypeError(f"{kind.__name__} still has the field `{old}`, so it is not renamed or retired")
    return Past({old: keys[new] for old, new in renamed.items()}, retired)


@lru_cache(maxsize=1024)
def declared_attributes(kind: Any) -> dict[str, bool]:
    """Whether each attribute is stored, as far as the class and its bases say so.

    Raises `TypeError` if they declare something that could not act.
    """
    declared: dict[str, bool] = {}
    for base in reversed(kind.__mro__):
        stored, transient = (_texts(base, it, vars(base).get(it, ())) for it in (STORED, TRANSIENT))
        for name in stored & transient:
            raise TypeError(f"{base.__name__} has `{name}` in both `{STORED}` and `{TRANSIENT}`")
        declared.update({name: name in stored for name in stored | transient})
    for name in declared.keys() & keys_of(kind).keys():
        raise TypeError(f"`{name}` is a field of {kind.__name__}, so it is always stored: do not list it")
    return declared


def class_beside(kind: type, name: str) -> type | None:
    """The dataclass or model with this name in the module of another class."""
    other = vars(sys.modules.get(kind.__module__, sys)).get(name)
    return other if is_record(other) else None


@lru_cache(maxsize=1024)
def has_fields_of_base(kind: Any) -> bool:
    """Whether this is a dataclass that adds no fields to one of its bases."""
    return any(keys_of(it) == keys_of(kind) for it in kind.__mro__[1:] if hasattr(it, "__dataclass_fields__"))


def subclasses_of(kind: type) -> list[type]:
    """The subclasses at any depth that the imported modules have under their names."""
    direct: list[type] = type.__subclasses__(kind)
    found = [it for it in direct if getattr(sys.modules.get(it.__module__), it.__name__, None) is it]
    return found + [it for base in direct for it in subclasses_of(base)]


@lru_cache(maxsize=1024)
def _is_model(kind: Any) -> bool:
    # A program that has a model has imported pydantic.
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return base is not None and not get_origin(kind) and issubclass(kind, base)


@lru_cache(maxsize=1024)
def _is_record(kind: Any) -> bool:
    return not get_origin(kind) and (dataclasses.is_dataclass(kind) or is_model(kind))


def _texts(kind: type, attribute: str, names: Any) -> frozenset[str]:
    if not isinstance(names, (set, frozenset, tuple, list)) or not all(type(it) is str for it in names):
        raise TypeError(f'`{kind.__name__}.{attribute}` must be a tuple of names such as ("old",)')
    return frozenset(names)


def path_of(kind: type) -> str:
    """The name of a class with that of its module, for `class_at`."""
    return f"{kind.__module__}:{kind.__qualname__}"


def class_at(path: str) -> type:
    """Raises unless this process has the class. It imports nothing, since the path comes from the journal."""
    module, _, name = path.partition(":")
    found = reduce(getattr, name.split("."), sys.modules[module])
    if not isinstance(found, type):
        raise TypeError(f"{path} is no class")
    return found
