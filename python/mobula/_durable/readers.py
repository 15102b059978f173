"""Rebuilds the values of a program from stored ones, as their annotations say."""

from __future__ import annotations

import collections
import collections.abc
import dataclasses
import datetime
import json
import sys
import types
import typing
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from typing import Any, Callable, get_args, get_origin, get_type_hints
from uuid import UUID

Reader = Callable[[Any], Any]

UNIONS = (typing.Union, getattr(types, "UnionType", typing.Union))
MAPPINGS = (dict, collections.OrderedDict, collections.Counter)
COLLECTIONS: dict[Any, Callable[[list[Any]], Any]] = {
    **{kind: kind for kind in (list, set, frozenset, collections.deque)},
    **dict.fromkeys([collections.abc.Sequence, collections.abc.Collection, collections.abc.Iterable], list),
    collections.abc.Set: set,
}

_being_checked: set[type] = set()


class Mismatch(Exception):
    """A stored value does not fit its annotation. The value is left out, since it may be secret."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(f"{path.lstrip('.') or 'it'} {problem}")
        self.problem, self.path = problem, path


def reader_of(kind: Any) -> Reader:
    """Returns the function that rebuilds a value of this type. Raises `TypeError` if there is none."""
    try:
        hash(kind)
    except TypeError:
        return _make_reader(kind)
    # Unions are equal whatever the order of their options is, but their readers are not.
    return _cached_reader(kind, repr(kind))


def is_model(kind: Any) -> bool:
    """Whether this is a class of pydantic, which can only be so if the program has imported that."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return base is not None and isinstance(kind, type) and not get_origin(kind) and issubclass(kind, base)


def name_of(kind: Any) -> str:
    return kind.__name__ if isinstance(kind, type) and not get_origin(kind) else str(kind)


@lru_cache(maxsize=1024)
def _cached_reader(kind: Any, _text: str) -> Reader:
    return _make_reader(kind)


def _make_reader(kind: Any) -> Reader:
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if kind is Any or kind is object or isinstance(kind, typing.TypeVar):
        return lambda value: value
    if kind is None or kind is type(None):
        return _literal((None,))
    if origin is typing.Annotated:
        return reader_of(arguments[0])
    if origin is typing.Literal:
        return _literal(arguments)
    if origin in UNIONS:
        return _union(arguments)
    # A `NewType`, and an alias, which may refer to itself.
    if hasattr(kind, "__supertype__"):
        return reader_of(kind.__supertype__)
    if type(origin).__name__ == "TypeAliasType":
        return lambda value: reader_of(origin.__value__)(value)
    if isinstance(origin, type) and (reader := _class_reader(origin, arguments)):
        return reader
    remedy = "use plain values, a dataclass or a pydantic model"
    raise TypeError(f"a {name_of(kind)} cannot be stored in a journal: {remedy}")


def _class_reader(kind: type, arguments: tuple[Any, ...]) -> Reader | None:
    if kind in SCALARS:
        return _scalar(kind, *SCALARS[kind])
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
        return _model(kind)
    if dataclasses.is_dataclass(kind):
        return _dataclass(kind)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return _named_tuple(kind)
    if issubclass(kind, dict) and hasattr(kind, "__total__"):
        return _typed_dict(kind)
    return None


def _at(path: str, reader: Reader, value: Any) -> Any:
    try:
        return reader(value)
    except Mismatch as error:
        raise Mismatch(error.problem, path + error.path) from None


def _expect(value: Any, forms: tuple[type, ...], wanted: str) -> Any:
    if type(value) not in forms:
        found = "None" if value is None else f"of type {type(value).__name__}"
        raise Mismatch(f"is {found} instead of {wanted}")
    return value


def _scalar(kind: type, forms: tuple[type, ...], convert: Reader) -> Reader:
    def read(value: Any) -> Any:
        _expect(value, forms, kind.__name__)
        try:
            return convert(value)
        except (ArithmeticError, KeyError, TypeError, ValueError):
            raise Mismatch(f"is no valid {kind.__name__}") from None

    return read


def _literal(choices: tuple[Any, ...]) -> Reader:
    def read(value: Any) -> Any:
        for choice in choices:
            stored = choice.value if isinstance(choice, Enum) else choice
            if type(stored) is type(value) and stored == value:
                return choice
        raise Mismatch(f"is not {' or '.join(map(repr, choices))}")

    return read


def _enum(kind: Any) -> Reader:
    # The value of a member may be a tuple, which is stored as a list.
    return _scalar(kind, (str, int, float, bool, bytes, list), lambda it: kind(_frozen(it)))


def _frozen(value: Any) -> Any:
    return tuple(map(_frozen, value)) if type(value) is list else value


def _union(options: tuple[Any, ...]) -> Reader:
    readers = [(option, reader_of(option)) for option in options]

    def read(value: Any) -> Any:
        errors = []
        for _, reader in sorted(readers, key=lambda it: not _is_exact(value, it[0])):
            try:
                return reader(value)
            except Mismatch as error:
                errors.append(error)
        # The option that came furthest was probably meant.
        furthest = max(errors, key=lambda error: len(error.path))
        raise furthest if furthest.path else Mismatch(f"is no {' or '.join(map(name_of, options))}")

    return read


def _is_exact(value: Any, kind: Any) -> bool:
    if type(value) is dict and is_model(kind):
        return value.keys() == {field.alias or name for name, field in kind.model_fields.items()}
    if type(value) is dict and dataclasses.is_dataclass(kind):
        return value.keys() == {field.name for field in dataclasses.fields(kind)}
    return type(value) is kind


def _collection(make: Callable[[list[Any]], Any], item: Reader) -> Reader:
    def read(value: Any) -> Any:
        items = enumerate(_expect(value, (list, tuple), "a list"))
        items_read = [_at(f"[{index}]", item, it) for index, it in items]
        return make([_frozen(it) for it in items_read] if make in (set, frozenset) else items_read)

    return read


def _tuple(arguments: tuple[Any, ...]) -> Reader:
    if not arguments or arguments[-1] is Ellipsis:
        return _collection(tuple, reader_of(arguments[0] if arguments else Any))
    readers = [reader_of(argument) for argument in arguments]

    def read(value: Any) -> Any:
        if len(_expect(value, (list, tuple), "a tuple")) != len(readers):
            raise Mismatch(f"has {len(value)} items instead of {len(readers)}")
        return tuple(_at(f"[{index}]", readers[index], it) for index, it in enumerate(value))

    return read


def _mapping(make: Callable[[dict[Any, Any]], Any], keys: Reader, values: Reader) -> Reader:
    def read(value: Any) -> Any:
        items = _expect(value, (dict,), "a dict").items()
        return make({_at(".(a key)", keys, key): _at(f"[{key!r}]", values, it) for key, it in items})

    return read


@lru_cache(maxsize=1024)
def _fields_of(kind: type) -> dict[str, Reader]:
    try:
        hints = get_type_hints(kind)
    except NameError as error:
        raise TypeError(f"{kind.__name__} has a field of an unknown type ({error})") from None
    names = [field.name for field in dataclasses.fields(kind)] if dataclasses.is_dataclass(kind) else hints
    return {name: reader_of(hints[name]) for name in names}


def _check_fields(kind: type) -> None:
    """Refuses a class before a value of it exists. It may refer to itself."""
    if kind not in _being_checked:
        _being_checked.add(kind)
        try:
            _fields_of(kind)
        finally:
            _being_checked.discard(kind)


def _read_fields(kind: type, value: Any) -> dict[str, Any]:
    """Leaves out the fields that the class no longer has."""
    stored, readers = _expect(value, (dict,), kind.__name__), _fields_of(kind)
    return {name: _at(f".{name}", readers[name], it) for name, it in stored.items() if name in readers}


def _dataclass(kind: Any) -> Reader:
    _check_fields(kind)
    later = [field.name for field in dataclasses.fields(kind) if not field.init]

    def read(value: Any) -> Any:
        fields = _read_fields(kind, value)
        try:
            made = kind(**{name: it for name, it in fields.items() if name not in later})
        except (TypeError, ValueError) as error:
            raise Mismatch(f"is no valid {kind.__name__}: {error}") from None
        for name in fields.keys() & later:
            object.__setattr__(made, name, fields[name])
        return made

    return read


def _named_tuple(kind: Any) -> Reader:
    _check_fields(kind)

    def read(value: Any) -> Any:
        if len(_expect(value, (list, tuple), kind.__name__)) > len(kind._fields):
            raise Mismatch(f"has more items than {kind.__name__}")
        stored = dict(zip(kind._fields, value))
        try:
            return kind(**{**stored, **_read_fields(kind, stored)})
        except TypeError as error:
            raise Mismatch(f"is no valid {kind.__name__}: {error}") from None

    return read


def _typed_dict(kind: type) -> Reader:
    _check_fields(kind)

    def read(value: Any) -> Any:
        fields = _read_fields(kind, value)
        return {**value, **fields}

    return read


def _model(kind: Any) -> Reader:
    def read(value: Any) -> Any:
        try:
            return kind.model_validate_json(json.dumps(value))
        except TypeError:
            raise Mismatch(f"has bytes, which a {kind.__name__} stores as text") from None
        except ValueError as error:
            first = typing.cast(Any, error).errors(include_url=False, include_input=False)[0]
            path = "".join(f"[{it}]" if isinstance(it, int) else f".{it}" for it in first["loc"])
            raise Mismatch(f"is refused by {kind.__name__}: {first['msg']}", path) from None

    return read


def _moment(text: str) -> datetime.datetime:
    # Rust and JSON write UTC with a letter, which Python reads only from 3.11 on.
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00"))


def _duration(value: dict[str, int]) -> datetime.timedelta:
    return datetime.timedelta(seconds=value["secs"], microseconds=value["nanos"] // 1_000)


# The stored forms of each type, and what converts them. Rust writes a `Vec<u8>` as a list.
SCALARS: dict[type, tuple[tuple[type, ...], Reader]] = {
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
