"""Compares a value with what was read from its stored form, by all that pickle would see in it."""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, time, timezone
from enum import Enum, auto
from functools import cached_property, partial
from itertools import count, repeat
from pathlib import PurePath
from typing import Any
from uuid import UUID

from .attributes import attributes_of, stored_attribute
from .classes import PLAIN, SCALARS, TRANSIENT, declared_attributes, fields_of, is_model, is_record
from .details import unset_keys
from .names import add_attributes
from .origins import CHANGED, Nature, changed_names, nature_of, report
from .reading import Mismatch, Reader, Reading, Rules

SEQUENCES = (list, tuple, deque)
SETS = (set, frozenset)
#: An object of exactly these classes holds nothing but its items.
CONTAINERS = frozenset((list, dict, tuple, *SETS))
ABSENT = object()
COPIED = (
    "is the same object as an earlier part, and would come back as a copy: keep it once, or copy it yourself"
)

#: The form and the key of a path, and what two containers have there.
Part = tuple[str, Any, Any, Any]


class Use(Enum):
    """What a value is written for, which decides about its attributes."""

    VALUE = auto()
    #: The state of an entity, in which an attribute that a method has changed needs no warning.
    STATE = auto()
    #: An argument or a signal. Release 0.5.0 knows a repeat by its bytes, so it gets no marks of changes.
    SENT = auto()
    #: The same, where only the receiver states a type, which may be a base of the value's class.
    UNTYPED = auto()
    #: Its writer compares the result with the value, so no attribute may follow the fields.
    TRIAL = auto()
    #: Only for the hash that release 0.5.0 gave to a call. It stored whatever would be lost.
    RELEASE_5 = auto()


class RoundTrip:
    """Reads a value from its stored form, to which it adds the attributes that would be lost.

    Raises `Mismatch` if the value would not even be equal.
    """

    def __init__(
        self, value: Any, stored: Any, read: Reader, rules: Rules, may_add: bool = True, use: Use = Use.VALUE
    ) -> None:
        self.reading = Reading(rules)
        self.rebuilt = read(stored, self.reading)
        self.has_same_types = True
        #: What an equal value would lack.
        self.losses: list[Mismatch] = []
        #: The stored attributes by the ids of their records.
        self.attributes: dict[int, dict[str, str]] = {}
        #: Each record that has attributes, with what it was read back as.
        self.holders: list[tuple[Any, Any]] = []
        # A record may hold anything, such as a client, which is not worth pickling.
        if type(value) in PLAIN and not self.reading.records and _pickle_alike(value, self.rebuilt):
            return
        self._minds_copies, self._read_again = may_add, partial(read, stored, Reading(rules))
        self._derived: set[tuple[int, str]] = set()
        comparison = self._compare(value)
        for record, rebuilt in self.holders if may_add else ():
            self._choose_attributes(record, rebuilt, comparison, use)
        if self.attributes:
            add_attributes(stored, self.attributes)
            self.reading = Reading(rules)
            self.rebuilt = read(stored, self.reading)
        if self.attributes or self._derived:
            self._compare(value)

    def _choose_attributes(self, record: Any, rebuilt: Any, comparison: _Comparison, use: Use) -> None:
        kind: Any = type(record)
        declared = {} if use is Use.RELEASE_5 else declared_attributes(kind)
        attributes, differing, stored = attributes_of(record), comparison.differing.get(id(record), []), {}
        # A changed attribute may equal what the constructor gives, and must not pass for a derived one later.
        same = {name: it for name, it in attributes.items() if name not in differing and name not in declared}
        changed = changed_names(record, same) if use in (Use.VALUE, Use.STATE) else []
        for name in {**attributes, **dict.fromkeys(differing)}:
            if not declared.get(name, name in differing):
                continue
            nature = None
            if name not in declared and use is not Use.RELEASE_5:
                nature = nature_of(record, rebuilt, name, partial(self._is_steady, rebuilt, name))
            if nature is Nature.DERIVED and use is not Use.TRIAL:
                self._derived.add((id(record), name))
                report(kind.__name__, name, is_derived=True)
            elif name in attributes and (
                text := stored_attribute(record, name, attributes[name], comparison.parts)
            ):
                stored[name] = text
                if nature is Nature.CHANGED and use is Use.STATE:
                    changed.append(name)
                elif nature is not None:
                    report(kind.__name__, name, is_derived=False)
        if changed:
            stored[CHANGED] = " ".join(changed)
        if stored:
            self.attributes[id(record)] = stored

    def _is_steady(self, rebuilt: Any, name: str) -> bool:
        return self._unsteady is not None and name not in self._unsteady.get(id(rebuilt), ())

    @cached_property
    def _unsteady(self) -> dict[int, list[str]] | None:
        """The attributes that a second reading gives other values. None if not even the fields are equal."""
        comparison = _Comparison()
        try:
            comparison.compare(self.rebuilt, self._read_again())
        except Mismatch:
            return None
        return comparison.differing

    def _compare(self, value: Any) -> _Comparison:
        comparison = _Comparison(self._minds_copies, self._derived)
        self.has_same_types, self.losses = comparison.compare(value, self.rebuilt), comparison.losses
        self.holders = comparison.holders
        return comparison


def is_same(first: Any, second: Any) -> bool:
    """Whether two values are equal, and so are the types of all their parts."""
    try:
        return _Comparison().compare(first, second)
    except Mismatch:
        return False


def has_lost_nothing(value: Any, rebuilt: Any) -> bool:
    """Like `is_same`, and they must also hold the same besides that, such as attributes and time zones."""
    comparison = _Comparison()
    try:
        return comparison.compare(value, rebuilt) and not comparison.losses
    except Mismatch:
        return False


class _Comparison:
    def __init__(self, minds_copies: bool = False, derived: Collection[tuple[int, str]] = ()) -> None:
        #: Whether it is a loss if an object that occurs twice comes back as two.
        self._minds_copies = minds_copies
        self.losses: list[Mismatch] = []
        self.holders: list[tuple[Any, Any]] = []
        #: The attributes that differ, by the ids of their records. Attributes that are `derived` are no loss.
        self.differing: dict[int, list[str]] = {}
        self._derived = derived
        #: The ids of the parts of the value that can be changed in place.
        self.parts: set[int] = set()
        # An attribute may refer to what is being compared. Holding the objects keeps their ids apart.
        self._pairs: dict[tuple[int, int], tuple[Any, Any]] = {}

    def compare(self, value: Any, rebuilt: Any) -> bool:
        """Returns whether all parts have kept their types. Raises `Mismatch` at the first that is not equal.

        A plain part may become what its annotation asks for, such as a dict a model. Whatever else
        distinguishes two equal parts is a loss.
        """
        kind, known = type(value), len(self.losses)
        is_same_type = kind is type(rebuilt)
        if (parts := _parts(value, rebuilt)) is not None:
            is_copied = id(value) in self.parts and (id(value), id(rebuilt)) not in self._pairs
            if is_copied and self._minds_copies and not _is_frozen(kind):
                self.losses.append(Mismatch(COPIED))
            self._pairs[id(value), id(rebuilt)] = value, rebuilt
            if not isinstance(value, (tuple, frozenset)):
                self.parts.add(id(value))
            is_same_type &= self._compare_parts(parts)
        elif not _is_richer(value, rebuilt) and not _is_equal(value, rebuilt):
            raise Mismatch("would come back with another value" if is_same_type else _retyped(value, rebuilt))
        if kind in PLAIN:
            return is_same_type
        if kind is not type(rebuilt):
            self.losses.append(Mismatch(_retyped(value, rebuilt)))
        elif is_record(kind):
            self._compare_rest(value, rebuilt)
        elif kind not in CONTAINERS and is_same_type and len(self.losses) == known:
            if value is not rebuilt and not self._has_same_state(value, rebuilt):
                self.losses.append(Mismatch(_changed(value)))
        return is_same_type

    def _compare_parts(self, parts: Iterable[Part]) -> bool:
        are_same_types, losses = True, self.losses
        for form, key, part, again in parts:
            if type(part) in SCALARS and type(part) is type(again) and part == again:
                continue
            known = len(losses)
            try:
                are_same_types &= self.compare(part, again)
            except Mismatch as error:
                raise error.within(form.format(key)) from None
            if len(losses) > known:
                losses[known:] = [it.within(form.format(key)) for it in losses[known:]]
        return are_same_types

    def _compare_rest(self, record: Any, rebuilt: Any) -> None:
        """Compares what a record holds besides the values of its fields."""
        if unset_keys(record) != unset_keys(rebuilt):
            self.losses.append(Mismatch("would forget which of its fields were set"))
        attributes, again = attributes_of(record), attributes_of(rebuilt)
        kind: Any = type(record)
        declared = declared_attributes(kind)
        if attributes or again:
            self.holders.append((record, rebuilt))
        for name in {**attributes, **again}:
            # An attribute may be any object, whose `==` may raise anything.
            with suppress(Exception):
                if self._holds_same(attributes.get(name, ABSENT), again.get(name, ABSENT)):
                    continue
            self.differing.setdefault(id(record), []).append(name)
            if declared.get(name, (id(record), name) not in self._derived):
                remedy = f"give it a type that can be stored, or list it in `{TRANSIENT}`"
                self.losses.append(Mismatch(f"is no field, and would not come back: {remedy}", f".{name}"))

    def _holds_same(self, first: Any, second: Any) -> bool:
        """Whether pickle would see no difference between two objects of any class."""
        if first is second:
            return True
        first, second = _standard(first), _standard(second)
        kind, pair = type(first), (id(first), id(second))
        if pair in self._pairs:
            return True
        if kind is not type(second):
            return False
        if kind in SCALARS:
            return _is_equal(first, second)
        self._pairs[pair] = first, second
        if kind not in CONTAINERS:
            is_alike = self._has_same_state(first, second)
        elif kind in SETS:
            items = {it: it for it in second}
            is_alike = first == second and all(self._holds_same(it, items[it]) for it in first)
        else:
            ours, theirs = (first.items(), second.items()) if kind is dict else (first, second)
            is_alike = len(first) == len(second) and all(map(self._holds_same, ours, theirs))
        if not is_alike:
            del self._pairs[pair]
        return is_alike

    def _has_same_state(self, first: Any, second: Any) -> bool:
        try:
            return self._holds_same(_state(first), _state(second))
        except Exception:
            # Not even pickle can look into it.
            return _is_equal(first, second)


def _pickle_alike(value: Any, rebuilt: Any) -> bool:
    """A quick proof that nothing is lost. It also fails if equal parts are shared differently."""
    try:
        return pickle.dumps(value) == pickle.dumps(rebuilt)
    except Exception:
        return False


def _parts(value: Any, rebuilt: Any) -> Iterable[Part] | None:
    """Pairs the parts of two containers."""
    parts: list[Part]
    if isinstance(value, SEQUENCES) and isinstance(rebuilt, SEQUENCES) and len(value) == len(rebuilt):
        if not hasattr(value, "_fields") or hasattr(rebuilt, "_fields"):
            return zip(repeat("[{}]"), count(), value, rebuilt)
    elif isinstance(value, SETS) and isinstance(rebuilt, SETS) and value == rebuilt:
        items = {it: it for it in rebuilt}
        return [(".(an item)", None, it, items[it]) for it in value]
    elif type(value) is type(rebuilt) and (fields := fields_of(value)) is not None:
        parts = [(".{}", name, it, getattr(rebuilt, name)) for name, it in fields.items()]
        if extra := getattr(value, "__pydantic_extra__", None):
            parts.append(("", None, extra, rebuilt.__pydantic_extra__))
        return parts
    elif isinstance(value, Mapping) and isinstance(rebuilt, Mapping) and len(value) == len(rebuilt):
        keys, parts = {key: key for key in rebuilt}, []
        for (key, it), key_in_place in zip(value.items(), rebuilt):
            # Models store their fields in an order of their own.
            again = keys.get(key, key_in_place)
            parts += (".(a key)", None, key, again), ("[{!r}]", key, it, rebuilt[again])
        return parts
    return None


def _is_frozen(kind: Any) -> bool:
    if is_model(kind):
        return bool(kind.model_config.get("frozen"))
    return is_record(kind) and kind.__dataclass_params__.frozen


def _is_equal(value: Any, rebuilt: Any) -> bool:
    try:
        # Only NaN differs from itself.
        if value == rebuilt or (value != value and rebuilt != rebuilt):
            return True
        # Python calls a local time that occurs twice unequal to every time in another zone.
        is_aware = isinstance(value, datetime) and isinstance(rebuilt, datetime) and value.tzinfo is not None
        return is_aware and not value - rebuilt
    except (ArithmeticError, TypeError, ValueError):
        return False


def _is_richer(value: Any, rebuilt: Any) -> bool:
    # A number of more than 64 bits is stored as 16 bytes, which a UUID would take.
    is_wide = type(value) is int and value.bit_length() > 64
    return type(value) in PLAIN and type(rebuilt) not in PLAIN and not is_wide


def _state(value: Any) -> Any:
    """What pickle would store of an object."""
    if isinstance(value, (PurePath, UUID)):
        # These also remember how they were made, which is no part of their value.
        return str(value)
    return [list(it) if isinstance(it, Iterator) else it for it in value.__reduce_ex__(4)]


def _standard(value: Any) -> Any:
    """pydantic has a class of its own for fixed offsets, which stands for that of Python."""
    return timezone(value.utcoffset(None)) if type(value).__name__ == "TzInfo" else value


def _retyped(value: Any, rebuilt: Any) -> str:
    names = f"is of type {type(value).__name__}, and would come back as {type(rebuilt).__name__}"
    return f"{names}: state its type in an annotation, or if that is not yours to change, pass plain values"


def _changed(value: Any) -> str:
    if isinstance(value, (datetime, time)):
        return "would come back with an offset in place of its time zone: use a `zoneinfo.ZoneInfo`"
    return f"would come back as an equal {type(value).__name__} that holds something else"
