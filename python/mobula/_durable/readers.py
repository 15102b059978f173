"""Rebuilds the values of a program from stored values, as their annotations say."""

from __future__ import annotations

import collections
import collections.abc
import dataclasses
import datetime
import sys
import typing
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import cache, lru_cache, partial
from pathlib import Path, PurePath
from types import GenericAlias, SimpleNamespace
from typing import Any, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from .attributes import Unstated
from .classes import UNIONS, hints_of, is_model, keys_of, name_of, names_of, past_of, subclasses_of
from .comparison import SETS
from .models import model_reader
from .names import Named, as_named, bare, has_names
from .reading import Mismatch, Reader, Reading, Record, other_class, read_at
from .unions import union_reader

__all__ = ["Mismatch", "is_model", "name_of", "reader_of"]

Convert = Callable[[Any], Any]

MAPPINGS = (dict, collections.OrderedDict, collections.Counter)
COLLECTIONS: dict[Any, type] = {
    **{kind: kind for kind in (list, set, frozenset, collections.deque)},
    **dict.fromkeys([collections.abc.Sequence, collections.abc.Collection, collections.abc.Iterable], list),
    collections.abc.Set: set,
}

_being_checked: set[type] = set()


def reader_of(kind: Any) -> Reader:
    """Returns the function that rebuilds a value of this type. Raises `TypeError` if there is none."""
    try:
        hash(kind)
    except TypeError:
        return _make_reader(kind)
    # Unions are equal whatever the order of their options is, but their readers are not.
    return _cached_reader(kind, "" if type(kind) is type else repr(kind))


@lru_cache(maxsize=1024)
def _cached_reader(kind: Any, _text: str) -> Reader:
    return _make_reader(kind)


def _make_reader(kind: Any) -> Reader:
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if kind is Any or kind is object or isinstance(kind, typing.TypeVar):
        return _any
    if kind is Unstated:
        return _as_stored
    if kind is None or kind is type(None):
        return _literal((None,))
    if origin is typing.Annotated:
        return reader_of(arguments[0])
    if origin is typing.Literal:
        return _literal(arguments)
    if origin in UNIONS:
        return union_reader([(option, reader_of(option)) for option in arguments])
    # A `NewType`, and an alias, which may refer to itself.
    if hasattr(kind, "__supertype__"):
        return reader_of(kind.__supertype__)
    if type(origin).__name__ == "TypeAliasType":
        return lambda stored, reading: _aliased(origin)(stored, reading)
    if isinstance(origin, type) and (reader := _class_reader(origin, arguments)):
        names_of(origin)
        return reader
    remedy = "use plain values, a dataclass or a pydantic model"
    raise TypeError(f"a {name_of(kind)} cannot be stored in a journal: {remedy}")


def _class_reader(kind: type, arguments: tuple[Any, ...]) -> Reader | None:
    if kind in FORMS:
        return _scalar(kind, *FORMS[kind])
    if kind in COLLECTIONS:
        return _collection(COLLECTIONS[kind], reader_of(arguments[0] if arguments else Any))
    if kind is tuple:
        return _tuple(arguments)
    if kind in MAPPINGS or kind in (collections.abc.Mapping, collections.abc.MutableMapping):
        keys, values = map(reader_of, [*arguments, Any, Any][:2])
        return _mapping(kind if kind in MAPPINGS else dict, keys, values)
    if issubclass(kind, Enum):
        return _enum(kind)
    if issubclass(kind, PurePath):
        return _scalar(kind, (str,), kind)
    if is_model(kind):
        return model_reader(kind, reader_of)
    if dataclasses.is_dataclass(kind):
        return _dataclass(kind, arguments)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return _named_tuple(kind)
    if issubclass(kind, dict) and hasattr(kind, "__total__"):
        return _typed_dict(kind)
    return None


def _any(stored: Any, reading: Reading) -> Any:
    if reading.is_exact and has_names(stored):
        raise Mismatch("is no plain value")
    return bare(stored) if reading.rules.has_names else stored


def _as_stored(stored: Any, reading: Reading) -> Any:
    """Reads a value as the standard class whose name it has."""
    name = stored.name if type(stored) is Named else type(stored).__name__
    if stored is not None and name not in STANDARD:
        raise Mismatch(f"is of type {name}, which needs an annotation")
    return stored if stored is None else reader_of(STANDARD[name])(stored, reading)


@lru_cache(maxsize=1024)
def _aliased(alias: Any) -> Reader:
    """The value of an alias may have the names of types as text, including its own."""
    holder: Any = SimpleNamespace(__annotations__={"value": alias.__value__})
    module = vars(sys.modules.get(alias.__module__, sys))
    try:
        return reader_of(get_type_hints(holder, module, {alias.__name__: alias})["value"])
    except NameError as error:
        raise TypeError(f"{alias.__name__} refers to an unknown type ({error})") from None


def _expect(value: Any, forms: tuple[type, ...], wanted: str) -> Any:
    if type(value) not in forms:
        # A root model holds a value that has a name of its own.
        if type(value) is Named:
            return _expect(value.content, forms, wanted)
        found = "None" if value is None else f"of type {type(value).__name__}"
        raise Mismatch(f"is {found} instead of {wanted}")
    return value


def _scalar(kind: type, forms: tuple[type, ...], convert: Convert) -> Reader:
    def read(stored: Any, reading: Reading) -> Any:
        if type(stored) is kind:
            return stored
        value = _expect(reading.content(stored, kind), forms, kind.__name__)
        try:
            return reading.restored(convert(value), stored)
        except (ArithmeticError, KeyError, TypeError, ValueError):
            raise Mismatch(f"is no valid {kind.__name__}") from None

    return read


def _literal(choices: tuple[Any, ...]) -> Reader:
    def read(stored: Any, reading: Reading) -> Any:
        named = as_named(stored)
        value = stored if named is None else named.content
        for choice in choices:
            form = choice.value if isinstance(choice, Enum) else choice
            if type(form) is type(value) and form == value:
                try:
                    reading.content(stored, type(choice))
                except Mismatch:
                    continue
                return choice
        raise Mismatch(f"is not {' or '.join(map(repr, choices))}")

    return read


def _enum(kind: Any) -> Reader:
    # The value of a member may be a tuple, which is stored as a list.
    return _scalar(kind, (str, int, float, bool, bytes, list), lambda it: kind(_frozen(it)))


def _frozen(value: Any) -> Any:
    return tuple(map(_frozen, value)) if type(value) is list else value


def _collection(kind: type, item: Reader) -> Reader:
    def read(stored: Any, reading: Reading) -> Any:
        items: list[Any] = []
        parts = _expect(reading.content(stored, kind), (list, tuple), "a list")
        try:
            for it in parts:
                items.append(item(it, reading))
        except Mismatch as error:
            raise error.within(f"[{len(items)}]") from None
        try:
            made = reading.as_set(kind, list(map(_frozen, items))) if kind in SETS else kind(items)
        except TypeError as error:
            raise Mismatch(f"is no valid {kind.__name__}: {error}") from None
        return reading.restored(made, stored)

    return read


def _tuple(arguments: tuple[Any, ...]) -> Reader:
    if not arguments or arguments[-1] is Ellipsis:
        return _collection(tuple, reader_of(arguments[0] if arguments else Any))
    readers = [reader_of(argument) for argument in arguments]

    def read(stored: Any, reading: Reading) -> Any:
        parts = _expect(reading.content(stored, tuple), (list, tuple), "a tuple")
        if len(parts) != len(readers):
            raise Mismatch(f"has {len(parts)} items instead of {len(readers)}")
        return tuple(read_at(f"[{index}]", readers[index], it, reading) for index, it in enumerate(parts))

    return read


def _entries(stored: Any, reading: Reading, kind: type, wanted: str) -> dict[Any, Any]:
    """Unless it competes in a union, a dict takes the fields of any class, and `__class__` as a mere key."""
    entries: dict[Any, Any] = _expect(
        reading.content(stored, kind) if reading.is_exact else stored, (dict,), wanted
    )
    return entries


def _mapping(kind: type, keys: Reader, values: Reader) -> Reader:
    def read(stored: Any, reading: Reading) -> Any:
        entries = {}
        for key, it in _entries(stored, reading, kind, "a dict").items():
            rebuilt_key = read_at(".(a key)", keys, key, reading)
            try:
                entries[_frozen(rebuilt_key)] = values(it, reading)
            except Mismatch as error:
                raise error.within(f"[{bare(key)!r}]") from None
        return kind(entries)

    return read


@lru_cache(maxsize=1024)
def _readers_of_fields(kind: type) -> dict[str, Reader]:
    hints = hints_of(kind)
    return {
        name: reader_of(hints[name]) for name in (keys_of(kind) if dataclasses.is_dataclass(kind) else hints)
    }


def _readers_with_types(kind: Any, types: tuple[Any, ...]) -> dict[str, Reader]:
    """The same for a generic dataclass. Whatever its `types` are, a type variable also takes plain values."""
    readers, bound = dict(_readers_of_fields(kind)), dict(zip(getattr(kind, "__parameters__", ()), types))
    for name in readers if bound else ():
        with suppress(KeyError, TypeError):
            holder: Any = GenericAlias(list, hints_of(kind)[name])
            filled = holder[tuple(Union[bound[it], Any] for it in holder.__parameters__)]  # noqa: UP007
            readers[name] = reader_of(*get_args(filled))
    return readers


def _check_fields(kind: type) -> None:
    """Refuses a class before a value of it exists. It may refer to itself."""
    if kind not in _being_checked:
        _being_checked.add(kind)
        try:
            _readers_of_fields(kind)
        finally:
            _being_checked.discard(kind)


def _read_fields(
    kind: type, stored: dict[Any, Any], reading: Reading, readers: dict[str, Reader] | None = None
) -> dict[str, Any]:
    """Leaves out the fields that the class does not have."""
    readers, fields, was_exact = readers or _readers_of_fields(kind), {}, reading.is_exact
    # Once a class has chosen the member of a union, its fields may have changed like any others.
    reading.is_exact = was_exact and issubclass(kind, dict)
    try:
        for name, it in stored.items():
            if name in readers:
                fields[name] = readers[name](it, reading)
    except Mismatch as error:
        raise error.within(f".{name}") from None
    reading.is_exact = was_exact
    return fields


def _dataclass(kind: Any, types: tuple[Any, ...]) -> Reader:
    _check_fields(kind)
    past, keys = past_of(kind), keys_of(kind)
    later = [field.name for field in dataclasses.fields(kind) if not field.init]
    readers = cache(partial(_readers_with_types, kind, types))

    def read(stored: Any, reading: Reading) -> Any:
        if (
            type(stored) is Named
            and stored.name not in names_of(kind)
            and (variant := _variant(kind, stored, reading))
        ):
            return reader_of(variant)(stored, reading)
        content = past.updated(_expect(reading.content(stored, kind), (dict,), kind.__name__))
        fields = _read_fields(kind, content, reading, readers())
        arguments = {name: it for name, it in fields.items() if name not in later} if later else fields
        try:
            made = reading.constructed(kind, arguments, stored)
        except (TypeError, ValueError) as error:
            raise Mismatch(f"is no valid {kind.__name__}: {error}") from None
        for name in later:
            if name in fields:
                object.__setattr__(made, name, fields[name])
        reading.note_fields(made, stored, content, keys)
        return reading.restored(made, stored)

    return read


def _variant(kind: Any, stored: Named, reading: Reading) -> type | None:
    """The subclass that was or is being written in place of a dataclass, whose fields it had at that time."""
    if not stored.origin and "is_variant" not in stored.details:
        return None
    subclasses = subclasses_of(kind)
    alike = [it for it in subclasses if keys_of(it) == keys_of(kind)]
    named = {it for it in subclasses if stored.name in names_of(it)}
    found = named.intersection(alike) or (set() if stored.origin else named)
    if not found and alike and not (stored.origin or reading.rules.is_sent or reading.is_exact):
        # One of them may be the class under its new name.
        raise other_class(stored.name, kind.__name__)
    if len(found) != 1:
        return None
    stored.details = {**stored.details, "is_variant": True}
    return found.pop()


def _named_tuple(kind: Any) -> Reader:
    _check_fields(kind)

    def read(stored: Any, reading: Reading) -> Any:
        parts = _expect(reading.content(stored, kind), (list, tuple), kind.__name__)
        if len(parts) > len(kind._fields):
            raise Mismatch(f"has more items than {kind.__name__}")
        content = dict(zip(kind._fields, parts))
        fields = _read_fields(kind, content, reading)
        try:
            return kind(
                **{name: fields[name] if name in fields else bare(it) for name, it in content.items()}
            )
        except TypeError as error:
            raise Mismatch(f"is no valid {kind.__name__}: {error}") from None

    return read


def _typed_dict(kind: type) -> Reader:
    _check_fields(kind)

    def read(stored: Any, reading: Reading) -> Any:
        content = _entries(stored, reading, dict, kind.__name__)
        fields = _read_fields(kind, content, reading)
        unknown = {key: it for key, it in content.items() if key not in fields}
        made = {bare(key): fields[key] if key in fields else _any(it, reading) for key, it in content.items()}
        reading.records.append(Record(made, unknown))
        return made

    return read


def _moment(text: str) -> datetime.datetime:
    # Rust and JSON write UTC with a letter, which Python reads only from 3.11 on.
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00"))


def _duration(value: dict[str, int]) -> datetime.timedelta:
    return datetime.timedelta(seconds=value["secs"], microseconds=value["nanos"] // 1_000)


# The stored forms of each type, and what converts them. Rust writes a `Vec<u8>` as a list.
FORMS: dict[type, tuple[tuple[type, ...], Convert]] = {
    bool: ((bool,), bool),
    int: ((int,), int),
    float: ((float, int), float),
    str: ((str,), str),
    bytes: ((bytes, list), bytes),
    datetime.datetime: ((str,), _moment),
    datetime.date: ((str,), datetime.date.fromisoformat),
    datetime.time: ((str,), datetime.time.fromisoformat),
    datetime.timedelta: ((dict,), _duration),
    Decimal: ((str, int), Decimal),
    UUID: ((bytes, str), lambda value: UUID(bytes=value) if type(value) is bytes else UUID(value)),
}
#: The types that need no annotation in an attribute, by their stored names.
STANDARD: dict[str, Any] = {
    **{kind.__name__: kind for kind in (*FORMS, Path)},
    **{kind.__name__: GenericAlias(kind, Unstated) for kind in (list, *SETS, collections.deque)},
    **{kind.__name__: GenericAlias(kind, (Unstated, Unstated)) for kind in MAPPINGS},
    "tuple": tuple[Unstated, ...],
}
