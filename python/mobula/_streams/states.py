"""Turns the state of a key into plain JSON values and back, as its annotations say.

This is a stored format. A value that would not come back as it was raises `Mismatch`. Workflows find that out
by reading each value again, which is too slow for checkpoints, so only rare types are left to their readers.
The rules for unions and for fields that have changed are those of workflows and entities.
"""

from __future__ import annotations

import dataclasses
import json
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from copy import deepcopy
from functools import partial
from typing import Any, NamedTuple, get_args, get_origin

from .._durable.classes import (
    PLAIN,
    UNIONS,
    declared_attributes,
    hints_of,
    is_model,
    is_record,
    name_of,
    past_of,
)
from .._durable.comparison import SETS, RoundTrip, is_same
from .._durable.kept import Kept
from .._durable.names import VALUE, bare, table_of, with_names, with_table
from .._durable.readers import reader_of
from .._durable.reading import Mismatch, Reader, Reading, Rules
from .._durable.values import report_doubts, report_losses
from .._runtime.annotations import annotations_of
from .._serving.answers import to_json
from .closing import Closing, Session, Tumbling
from .setting import current
from .windows import Decayed, Sliding

#: The key under which a value with unions has the table of its classes.
NAMES = "__classes__"
#: The key beside a stored window that says up to when it has missed events.
MISSED = "missed"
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


class StateCodec:
    """Stores the states of one type, one at a time. Raises `TypeError` if the type has no stored form."""

    def __init__(self, kind: type) -> None:
        #: The dataclasses that have a codec, so that one can refer to itself.
        self.begun: dict[type, Codec] = {}
        # These two belong to the state that is being loaded or dumped.
        self.reading = Reading(Rules())
        self.kept: Kept | None = None
        self._visited: set[int] = set()
        #: How often a state had one mutable object in two places, which comes back as two.
        self.shared_objects = 0
        self._codec = _codec(kind, self)

    def dump(self, value: Any, kept: Kept | None = None) -> Any:
        """`kept` is from the `load_state` that has returned the value."""
        self.kept = kept
        if kept is not None:
            kept.follow(value)
        self._visited.clear()
        return self._codec.dump(value)

    def visit(self, mutable: object) -> None:
        self.shared_objects += id(mutable) in self._visited
        self._visited.add(id(mutable))

    def load(self, stored: Any) -> Any:
        return self.load_state(stored)[0]

    def load_state(self, stored: Any) -> tuple[Any, Kept | None]:
        """Also returns the stored fields that the code does not know."""
        self.reading = Reading(Rules(is_accepted=True))
        state = self._codec.load(stored)
        report_doubts(self.reading.doubts)
        return state, Kept.of(self.reading.records)


def codec_of(kind: type) -> StateCodec:
    return StateCodec(kind)


def without_names(stored: Any) -> Any:
    """Returns a stored state as it is shown to people."""
    if type(stored) is not dict:
        return list(map(without_names, stored)) if type(stored) is list else stored
    fields = {key: without_names(it) for key, it in stored.items() if key != NAMES}
    return fields.get(VALUE, fields) if NAMES in stored else fields


def annotations_in(kinds: Iterable[Any], found: dict[type, dict[str, Any]]) -> dict[type, dict[str, Any]]:
    """Resolves the annotations of all classes in these types. Texts refer to names that only a script has."""
    for kind in kinds:
        annotations_in(get_args(kind), found)
        for base in getattr(get_origin(kind) or kind, "__mro__", ()):
            # Mobula's own annotations need no help.
            is_own = not base.__module__.startswith("mobula.") and not is_model(base)
            if is_own and base not in found and annotations_of(base):
                hints = hints_of(base)
                found[base] = {name: hints[name] for name in base.__annotations__}
                annotations_in(hints.values(), found)
    return found


def _codec(kind: Any, owner: StateCodec) -> Codec:
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if kind is Any:
        return Codec(_dump_untyped, lambda value: value)
    if origin in SCALARS:
        return Codec(partial(_scalar, kind), partial(_scalar, kind))
    if origin in WINDOWS:
        return _window(kind, None)
    if origin in UNIONS and len(arguments) == 2 and type(None) in arguments:
        return _optional(_codec(arguments[arguments[0] is type(None)], owner))
    if origin is tuple and arguments and arguments[-1] is not Ellipsis:
        return _tuple([_codec(it, owner) for it in arguments])
    first, second, *_ = *arguments, Any, Any
    if origin in (list, tuple, set, frozenset, deque):
        return _collection(origin, _codec(first, owner), owner)
    if origin in (dict, OrderedDict, Counter, defaultdict):
        return _mapping(
            origin, _codec(first, owner), _codec(second, owner), get_origin(second) or second, owner
        )
    if isinstance(origin, type) and dataclasses.is_dataclass(origin):
        return owner.begun.get(origin) or _dataclass(origin, owner)
    return _other(kind, owner)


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
        if isinstance(value, Closing) and value._missed_until is not None:
            return {kind.__name__: data, MISSED: value._missed_until}
        return {kind.__name__: data}

    def load(stored: Any) -> Any:
        if type(stored) is not dict or kind.__name__ not in stored:
            raise Mismatch(f"is no {kind.__name__}")
        length, *rest = stored[kind.__name__]
        window = kind.load([abs(length), *rest], default if length < 0 else None)
        if isinstance(window, Closing):
            window._missed_until = stored.get(MISSED)
        return window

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


def _collection(kind: Any, item: Codec, owner: StateCodec) -> Codec:
    def dump(value: Any) -> Any:
        items = list(map(item.dump, _exactly(kind, value)))
        if kind not in (tuple, frozenset):
            owner.visit(value)
        return {"items": items, "maxlen": value.maxlen} if kind is deque else items

    def load(stored: Any) -> Any:
        if kind is deque:
            return deque(map(item.load, _exactly(dict, stored)["items"]), stored["maxlen"])
        items = list(map(item.load, _exactly(list, stored)))
        return owner.reading.as_set(kind, items) if kind in SETS else kind(items)

    return Codec(dump, load)


def _mapping(kind: Any, keys: Codec, values: Codec, factory: Any, owner: StateCodec) -> Codec:
    """It is an object if all keys are text, and otherwise a list of pairs."""

    def dump(value: Any) -> Any:
        pairs = [(keys.dump(key), values.dump(it)) for key, it in _exactly(kind, value).items()]
        owner.visit(value)
        if kind is defaultdict and value.default_factory is not factory:
            raise Mismatch("has a defaultdict whose factory is not the declared type of its values")
        return dict(pairs) if all(type(key) is str for key, _ in pairs) else pairs

    def load(stored: Any) -> Any:
        pairs = stored.items() if type(stored) is dict else _exactly(list, stored)
        loaded = [(keys.load(key), values.load(it)) for key, it in pairs]
        owner.reading.as_set(set, [key for key, _ in loaded])
        return defaultdict(factory, loaded) if kind is defaultdict else kind(dict(loaded))

    return Codec(dump, load)


def _dataclass(kind: Any, owner: StateCodec) -> Codec:
    codecs: dict[str, Codec] = {}
    past = past_of(kind)
    parameters = {field.name for field in dataclasses.fields(kind) if field.init}
    transient = [name for name, is_stored in declared_attributes(kind).items() if not is_stored]
    known = {*transient, *(field.name for field in dataclasses.fields(kind))}

    def dump(value: Any) -> Any:
        attributes, stored = getattr(_exactly(kind, value), "__dict__", codecs), {}
        if not attributes.keys() <= known:
            raise Mismatch(f"is no field of {kind.__name__}", f".{min(attributes.keys() - known)}")
        try:
            for name, codec in codecs.items():
                stored[name] = codec.dump(getattr(value, name))
        except Mismatch as error:
            raise error.within(f".{name}") from None
        if not kind.__dataclass_params__.frozen:
            owner.visit(value)
        if owner.kept is not None:
            owner.kept.add_to(stored, value)
            if current.called_until is not None:
                stored.update({name: _marked(stored[name]) for name in stored.keys() - codecs.keys()})
        return stored

    def load(stored: Any) -> Any:
        if _has_names(stored):
            # Another release has declared a union here.
            return _read(reader_of(kind), owner, stored, keeps_table=False)
        stored = past.updated(_exactly(dict, stored))
        names, fields = stored.keys() & codecs.keys(), {}
        try:
            for name in names:
                fields[name] = codecs[name].load(stored[name])
        except Mismatch as error:
            raise error.within(f".{name}") from None
        arguments = {name: fields[name] for name in names & parameters}
        if hasattr(kind, "__post_init__"):
            # It gets copies, since it must not change the fields a second time.
            arguments = deepcopy(arguments)
        value = owner.reading.constructed(kind, arguments, stored)
        for name in names if hasattr(kind, "__post_init__") else names - parameters:
            object.__setattr__(value, name, fields[name])
        owner.reading.note_fields(value, stored, stored, codecs)
        return value

    owner.begun[kind], hints = Codec(dump, load), hints_of(kind)
    for field in dataclasses.fields(kind):
        hint, make = hints[field.name], field.default_factory
        codecs[field.name] = (
            _window(hint, make()) if hint in WINDOWS and callable(make) else _codec(hint, owner)
        )
    return owner.begun[kind]


def _marked(unknown: Any) -> Any:
    """Tells the windows in a field that this code does not know up to when they have missed events."""
    if isinstance(unknown, list):
        return list(map(_marked, unknown))
    if not isinstance(unknown, dict):
        return unknown
    if unknown.keys() - {MISSED} in ({Tumbling.__name__}, {Session.__name__}):
        return {**unknown, MISSED: current.called_until}
    return {key: _marked(it) for key, it in unknown.items()}


def _other(kind: Any, owner: StateCodec) -> Codec:
    read = reader_of(kind)

    def dump(value: Any) -> Any:
        try:
            plain = json.loads(json.dumps(value, default=_plainer))
        except (TypeError, ValueError) as error:
            raise Mismatch(f"has no form in JSON ({error})") from None
        named = with_names(value, plain, owner.kept)
        trip = RoundTrip(value, named, read, Rules(has_names=True))
        if _exactly(type(trip.rebuilt), value) != trip.rebuilt and value == value and not trip.has_same_types:
            raise Mismatch("has a value that would come back changed")
        if trip.losses:
            report_losses(f"a {name_of(kind)} in the state of a stream", trip.losses)
        # An unknown field may be a union, in which even the lack of a name tells a dict from a record.
        is_kept = owner.kept is not None and (
            owner.kept.needs_table(value) or not table_of(named).keys().isdisjoint(("members", "details"))
        )
        if not (trip.reading.needs_names or is_kept) or (
            type(value) not in PLAIN and _is_clear(read, named, value)
        ):
            return bare(named)
        # Among the fields of a record, the names are ignored by releases that do not know them.
        is_flat = is_record(type(value)) and type(plain) is dict
        return {**(bare(named) if is_flat else {VALUE: bare(named)}), NAMES: table_of(named)}

    return Codec(dump, partial(_read, read, owner, keeps_table=True))


def _read(read: Reader, owner: StateCodec, stored: Any, keeps_table: bool) -> Any:
    """`keeps_table` says whether the caller can write a table of classes in the same place again."""
    if not _has_names(stored):
        return read(stored, owner.reading)
    fields = {key: it for key, it in stored.items() if key != NAMES}
    reading = Reading(Rules(has_names=True, is_accepted=True))
    value = read(with_table(fields.get(VALUE, fields), stored[NAMES]), reading)
    reading.records = [it._replace(has_table=keeps_table) for it in reading.records]
    owner.reading.adopt(reading)
    return value


def _has_names(stored: Any) -> bool:
    return type(stored) is dict and NAMES in stored


def _is_clear(read: Reader, named: Any, value: Any) -> bool:
    """Whether this is a scalar without details that only one member of its union takes."""
    if type(plain := bare(named)) in (dict, list) or "details" in table_of(named):
        return False
    try:
        return is_same(value, read(plain, Reading(Rules(is_sent=True, is_new=True))))
    except Mismatch:
        return False


def _plainer(value: Any) -> Any:
    if is_model(type(value)):
        return value.model_dump(mode="json", round_trip=True)
    return list(value) if type(value) is bytes else to_json(value)
