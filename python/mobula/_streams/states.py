"""Turns the state of a key into plain JSON values and back, as its annotations say.

This is a stored format. A value that would not come back as it was raises `Mismatch`. Workflows find that out
by reading each value again, which is too slow for checkpoints, so only rare types are left to their readers.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable
from functools import partial
from typing import Any, Callable, NamedTuple, get_args, get_origin, get_type_hints

from .._durable.readers import UNIONS, Mismatch, is_model, name_of, reader_of
from .._serving.answers import to_json
from .windows import Decayed, Session, Sliding, Tumbling

WINDOWS = (Sliding, Tumbling, Session, Decayed)
SCALARS: dict[Any, tuple[type, ...]] = {
    str: (str,),
    bool: (bool,),
    int: (int, bool),
    float: (float, int, bool),
    Any: (str, float, int, bool, type(None)),
}


class Codec(NamedTuple):
    dump: Callable[[Any], Any]
    load: Callable[[Any], Any]


def codec_of(kind: Any, begun: dict[type, Codec] | None = None) -> Codec:
    """Raises `TypeError` if the type has no stored form. `begun` lets a class refer to itself."""
    origin, arguments, begun = get_origin(kind) or kind, get_args(kind), begun or {}
    if kind is Any:
        return Codec(_dump_untyped, lambda value: value)
    if origin in SCALARS:
        return Codec(partial(_scalar, kind), partial(_scalar, kind))
    if origin in WINDOWS:
        return _window(kind, None)
    if origin in UNIONS and len(arguments) == 2 and type(None) in arguments:
        return _optional(codec_of(arguments[arguments[0] is type(None)], begun))
    if origin is tuple and arguments and arguments[-1] is not Ellipsis:
        return _tuple([codec_of(it, begun) for it in arguments])
    first, second, *_ = *arguments, Any, Any
    if origin in (list, tuple, set, frozenset, deque):
        return _collection(origin, codec_of(first, begun))
    if origin in (dict, OrderedDict, Counter, defaultdict):
        return _mapping(origin, codec_of(first, begun), codec_of(second, begun), get_origin(second) or second)
    if isinstance(origin, type) and dataclasses.is_dataclass(origin):
        return begun.get(origin) or _dataclass(origin, begun)
    return _other(kind)


def annotations_in(kinds: Iterable[Any], found: dict[type, dict[str, Any]]) -> dict[type, dict[str, Any]]:
    """Resolves the annotations of all classes in these types. Texts refer to names that only a script has."""
    for kind in kinds:
        annotations_in(get_args(kind), found)
        for base in getattr(get_origin(kind) or kind, "__mro__", ()):
            is_own = base not in WINDOWS and not is_model(base)
            if is_own and base not in found and getattr(base, "__annotations__", None):
                hints = _hints(base)
                found[base] = {name: hints[name] for name in base.__annotations__}
                annotations_in(hints.values(), found)
    return found


def _hints(kind: type) -> dict[str, Any]:
    # Python 3.9 insists on the module of a class, which a pickle may not have imported.
    has_modules = all(base.__module__ in sys.modules for base in kind.__mro__)
    try:
        return get_type_hints(kind, None if has_modules else {})
    except NameError as error:
        remedy = "define or import it at the top of the module"
        raise TypeError(f"{kind.__name__} has a field of an unknown type ({error}): {remedy}") from None


def _exactly(kind: Any, value: Any) -> Any:
    if type(value) is not kind:
        declared = "a plain JSON value" if kind is Any else name_of(kind)
        raise Mismatch(f"has a value of type {type(value).__name__} in place of {declared}")
    return value


def _scalar(kind: Any, value: Any) -> Any:
    if type(value) in SCALARS[kind]:
        return value
    is_of_numpy = type(value).__module__ == "numpy" and getattr(value, "shape", None) == ()
    if is_of_numpy and value.dtype.kind in "biufU" and type(value.item()) in SCALARS[kind]:
        return value.item()
    return _exactly(kind, value)


def _dump_untyped(value: Any) -> Any:
    if type(value) is list:
        return list(map(_dump_untyped, value))
    if type(value) is dict:
        return {_scalar(str, key): _dump_untyped(it) for key, it in value.items()}
    return _scalar(Any, value)


def _window(kind: Any, default: Any) -> Codec:
    """A window that has the length of its field's default follows that through deploys."""
    span = None if default is None else default.dump()[0]

    def dump(value: Any) -> Any:
        data = _exactly(kind, value).dump()
        if data[0] == span:
            data[0] = -data[0]
        return {kind.__name__: data}

    def load(stored: Any) -> Any:
        if type(stored) is not dict or kind.__name__ not in stored:
            raise Mismatch(f"is no {kind.__name__}")
        length, *rest = stored[kind.__name__]
        return kind.load([abs(length), *rest], default if length < 0 else None)

    return Codec(dump, load)


def _optional(inner: Codec) -> Codec:
    return Codec(
        lambda it: None if it is None else inner.dump(it), lambda it: None if it is None else inner.load(it)
    )


def _tuple(codecs: list[Codec]) -> Codec:
    def pairs(items: Any) -> Iterable[tuple[Codec, Any]]:
        if len(items) != len(codecs):
            raise Mismatch(f"has a tuple of {len(items)} items in place of {len(codecs)}")
        return zip(codecs, items)

    return Codec(
        lambda value: [codec.dump(it) for codec, it in pairs(_exactly(tuple, value))],
        lambda stored: tuple([codec.load(it) for codec, it in pairs(_exactly(list, stored))]),
    )


def _collection(kind: Any, item: Codec) -> Codec:
    def dump(value: Any) -> Any:
        items = list(map(item.dump, _exactly(kind, value)))
        return {"items": items, "maxlen": value.maxlen} if kind is deque else items

    def load(stored: Any) -> Any:
        if kind is deque:
            return deque(map(item.load, _exactly(dict, stored)["items"]), stored["maxlen"])
        return kind(map(item.load, _exactly(list, stored)))

    return Codec(dump, load)


def _mapping(kind: Any, keys: Codec, values: Codec, factory: Any) -> Codec:
    """It is an object if all keys are text, and otherwise a list of pairs."""

    def dump(value: Any) -> Any:
        pairs = [(keys.dump(key), values.dump(it)) for key, it in _exactly(kind, value).items()]
        if kind is defaultdict and value.default_factory is not factory:
            raise Mismatch("has a defaultdict whose factory is not the declared type of its values")
        return dict(pairs) if all(type(key) is str for key, _ in pairs) else pairs

    def load(stored: Any) -> Any:
        pairs = stored.items() if type(stored) is dict else _exactly(list, stored)
        loaded = {keys.load(key): values.load(it) for key, it in pairs}
        return defaultdict(factory, loaded) if kind is defaultdict else kind(loaded)

    return Codec(dump, load)


def _dataclass(kind: Any, begun: dict[type, Codec]) -> Codec:
    codecs: dict[str, Codec] = {}
    parameters = {field.name for field in dataclasses.fields(kind) if field.init}

    def dump(value: Any) -> Any:
        attributes, stored = getattr(_exactly(kind, value), "__dict__", codecs), {}
        if not attributes.keys() <= codecs.keys():
            raise Mismatch(f"is no field of {kind.__name__}", f".{min(attributes.keys() - codecs.keys())}")
        try:
            for name, codec in codecs.items():
                stored[name] = codec.dump(getattr(value, name))
        except Mismatch as error:
            raise Mismatch(error.problem, f".{name}{error.path}") from None
        return stored

    def load(stored: Any) -> Any:
        names, fields = _exactly(dict, stored).keys() & codecs.keys(), {}
        try:
            for name in names:
                fields[name] = codecs[name].load(stored[name])
        except Mismatch as error:
            raise Mismatch(error.problem, f".{name}{error.path}") from None
        value = kind(**{name: fields[name] for name in names & parameters})
        # `__post_init__` must not change them a second time.
        for name in names if hasattr(kind, "__post_init__") else names - parameters:
            object.__setattr__(value, name, codecs[name].load(stored[name]))
        return value

    begun[kind], hints = Codec(dump, load), _hints(kind)
    for field in dataclasses.fields(kind):
        hint, make = hints[field.name], field.default_factory
        codecs[field.name] = (
            _window(hint, make()) if hint in WINDOWS and callable(make) else codec_of(hint, begun)
        )
    return begun[kind]


def _other(kind: Any) -> Codec:
    load = reader_of(kind)

    def dump(value: Any) -> Any:
        stored = list(value) if type(value) is bytes else json.loads(json.dumps(value, default=to_json))
        if _exactly(type(rebuilt := load(stored)), value) != rebuilt and value == value:
            raise Mismatch("has a value that would come back changed")
        return stored

    return Codec(dump, load)
