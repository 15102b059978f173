"""Generates types and their values for two releases of a program.

A `Shape` stands for a type, and a value is a function of a `Release`, which has its own classes.
"""

import dataclasses
import datetime as dt
import enum
import sys
import types
from collections import deque
from collections.abc import Callable, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, Optional, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
from hypothesis import strategies as st
from typing_extensions import TypedDict


class Colour(enum.Enum):
    RED = "red"
    ONE = 1


class Mood(str, enum.Enum):
    RED = "red"


class Harbour(dt.tzinfo):
    """A zone that has no stored form."""

    def utcoffset(self, _):
        return dt.timedelta(hours=3)

    def dst(self, _):
        return None

    def __repr__(self):
        return "Harbour()"


class Release:
    """The newer release has changed some classes, and lists the members of unions in reverse."""

    def __init__(self, is_newer):
        self.is_newer, self.classes = is_newer, {}
        #: Whether values are built as they would come from the older release.
        self.reads_older = False
        #: Whether the validators that it has added refuse every value.
        self.is_checking = False
        self.module = types.ModuleType("generated_release")

    def deploy(self):
        """Lets its classes be found by their names."""
        sys.modules[self.module.__name__] = self.module

    def define(self, cls):
        cls.__module__ = self.module.__name__
        setattr(self.module, cls.__name__, cls)
        return cls


class Shape(NamedTuple):
    text: str
    kind: Callable[[Release], Any]
    values: st.SearchStrategy

    def __repr__(self):
        return self.text


def leaf(kind, values):
    return Shape(str(kind), lambda _: kind, values.map(lambda value: lambda _: value))


# Many of these texts are also the stored forms of other types.
TEXTS = st.sampled_from(["red", "2026-01-02", "1.5", "01:02:00", "__class__"]) | st.text(max_size=4)
INTEGERS = st.integers(-(2**63), 2**63 - 1) | st.integers(0, 2)
ZONES = st.sampled_from(
    [
        ZoneInfo("Europe/Berlin"),
        None,
        dt.timezone.utc,
        ZoneInfo("UTC"),
        ZoneInfo("America/New_York"),
        dt.timezone(dt.timedelta(hours=-5)),
        dt.timezone(dt.timedelta(hours=1), "CET"),
        dt.timezone(dt.timedelta(), "UTC"),
        Harbour(),
    ]
)
# In Berlin, the first of these occurs twice, and the second never.
CHANGES = st.sampled_from([dt.datetime(2027, 10, 31, 2, 30), dt.datetime(2027, 3, 28, 2, 30)])


def local(times):
    return st.builds(
        lambda it, zone, fold: it.replace(tzinfo=zone, fold=fold), times, ZONES, st.integers(0, 1)
    )


MOMENT = leaf(dt.datetime, local(CHANGES | st.datetimes(dt.datetime(1900, 1, 1), dt.datetime(2200, 1, 1))))
CLOCK = leaf(dt.time, local(st.times()))
KEYS = [
    MOMENT,
    leaf(int, INTEGERS),
    leaf(str, TEXTS),
    leaf(dt.date, st.dates()),
    leaf(UUID, st.uuids()),
    leaf(Colour, st.sampled_from(Colour)),
    leaf(Mood, st.sampled_from(Mood)),
]
JSON = st.recursive(
    st.none() | INTEGERS | TEXTS,
    lambda it: st.lists(it, max_size=2) | st.dictionaries(TEXTS, it, max_size=2),
    max_leaves=3,
)
LEAVES = [
    *KEYS,
    leaf(bool, st.booleans()),
    leaf(float, st.floats()),
    leaf(bytes, st.binary(max_size=16)),
    leaf(Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
    leaf(dt.datetime, st.datetimes(timezones=st.sampled_from([None, dt.timezone.utc]))),
    CLOCK,
    leaf(dt.timedelta, st.timedeltas(dt.timedelta(), dt.timedelta(days=999))),
    leaf(Path, st.sampled_from([Path("red"), Path("/a/b")])),
    leaf(Literal["red", 1], st.sampled_from(["red", 1])),
    leaf(Any, JSON),
]
#: What a record may hold in an attribute that is no field. Only the last has no stored form.
NOTES = st.sampled_from(
    [
        "seen",
        {(1, "a"), (2, "b")},
        [dt.datetime(2027, 10, 31, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)],
        1j,
    ]
)


def collection(make, item):
    def kind(release):
        return make[item.kind(release), ...] if make is tuple else make[item.kind(release)]

    values = st.lists(item.values, max_size=3).map(
        lambda items: lambda it: make(build(it) for build in items)
    )
    return Shape(f"{make.__name__}[{item}]", kind, values)


def pair(first, second):
    values = st.builds(lambda a, b: lambda it: (a(it), b(it)), first.values, second.values)
    return Shape(f"tuple[{first}, {second}]", lambda it: tuple[first.kind(it), second.kind(it)], values)


def mapping(key, item):
    pairs = st.lists(st.tuples(key.values, item.values), max_size=3)
    values = pairs.map(lambda pairs: lambda it: {key(it): value(it) for key, value in pairs})
    return Shape(f"dict[{key}, {item}]", lambda it: dict[key.kind(it), item.kind(it)], values)


def union(members):
    def kind(release):
        return Union[tuple(it.kind(release) for it in members[:: -1 if release.is_newer else 1])]

    return Shape(f"Union{members}", kind, st.one_of([it.values for it in members]))


def optional(inner):
    return union([inner, leaf(None, st.none())])


def make_class(flavour, name, fields, defaults, attributes):
    if flavour == "named tuple":
        return NamedTuple(name, list(fields.items()))
    if flavour == "typed dict":
        return TypedDict(name, fields)
    namespace = {"__annotations__": fields, "__module__": __name__, **dict.fromkeys(defaults), **attributes}
    if flavour in ("dataclass", "frozen dataclass"):
        return dataclasses.dataclass(frozen=flavour != "dataclass")(type(name, (), namespace))
    config = {
        "model": {},
        "frozen model": {"frozen": True},
        "strict model": {"strict": True, "extra": "forbid"},
    }
    return type(name, (pydantic.BaseModel,), {**namespace, "model_config": config[flavour], "_note": None})


def record(flavour, name, first, second, change, notes):
    """Its field `a` is in both releases. `change` says what becomes of the second one, or of the class."""
    has_defaults = flavour not in ("named tuple", "typed dict")
    change = change if has_defaults else "none"

    def second_name(release):
        names = {"none": "bb", "added": (None, "b"), "renamed": "bc", "declared": "bc", "retyped": "bc"}
        return names.get(change, "bb")[release.is_newer]

    def check(release, made):
        if release.is_checking:
            raise ValueError("it has expired")
        return made

    def subclass(release):
        """The newer release may have renamed it, and may have said so."""
        is_renamed = release.is_newer and change != "subclass"
        own_name = f"{name}{'Renamed' if is_renamed else 'Sub'}"
        if own_name not in release.classes:
            former = (f"{name}Sub",) if is_renamed and change == "declared subclass" else ()
            namespace = {"__former_names__": former, "__module__": __name__}
            release.classes[own_name] = release.define(type(own_name, (kind(release),), namespace))
        return release.classes[own_name]

    def kind(release):
        if name not in release.classes:
            defaults = list(filter(None, [second_name(release)]))
            fields = {"a": first.kind(release), **dict.fromkeys(defaults, Optional[second.kind(release)])}
            is_declared = change == "declared" and release.is_newer
            attributes = {"__renamed_fields__": {"b": "c"}} if is_declared else {}
            if change == "retyped" and release.is_newer:
                fields["c"] = Optional[bool]
            if change == "validated" and release.is_newer and "model" in flavour:
                attributes = {"check": pydantic.model_validator(mode="after")(lambda it: check(release, it))}
            elif change == "validated" and release.is_newer:
                attributes = {"__post_init__": lambda it: check(release, it)}
            release.classes[name] = release.define(make_class(flavour, name, fields, defaults, attributes))
        return release.classes[name]

    def value(a, b, is_unset, note):
        def build(release):
            # The older release cannot have set a field that it lacks.
            is_left_out = has_defaults and (is_unset or (change == "added" and release.reads_older))
            fields = {"a": a(release), None if is_left_out else second_name(release): b(release)}
            cls = subclass(release) if "subclass" in change else kind(release)
            made = getattr(cls, "model_construct", cls)(**{key: it for key, it in fields.items() if key})
            if note is not None and has_defaults:
                (setattr if "model" in flavour else object.__setattr__)(made, "_note", note)
            return made

        return build

    text = f"{flavour} {name}(a: {first}, b: {second}, {change})"
    return Shape(text, kind, st.builds(value, first.values, second.values, st.booleans(), notes))


@st.composite
def shapes(draw, changes=("none",), leaves=LEAVES, notes=None):
    names = (f"Class{number}" for number in range(1_000))
    flavours = ["dataclass", "model", "frozen dataclass", "strict model", "named tuple", "typed dict"]

    notes = st.none() if notes is None else notes

    def pick(options):
        return draw(st.sampled_from(options))

    def records(count, flavours, first, second):
        return [
            record(pick(flavours), next(names), first, second, pick(changes), notes) for _ in range(count)
        ]

    def shape(depth):
        form = (
            pick(["leaf", "record", "twins", "union", "optional", "list", "dict", "set"]) if depth else "leaf"
        )
        if form == "leaf":
            return pick(leaves)
        if form == "set":
            item = pick([union, lambda it: pair(*it)])([pick(KEYS), pick(KEYS)])
            frozen = records(pick([0, 1, 2]), ["frozen dataclass", "frozen model"], item, pick(KEYS))
            return collection(pick([set, frozenset]), union(frozen) if frozen else item)
        inner = shape(depth - 1)
        if form in ("record", "twins"):
            return union(records(1 + (form == "twins"), flavours, inner, shape(depth - 1)))
        if form == "list":
            return collection(pick([list, tuple, deque]), inner)
        if form == "dict":
            return mapping(pick(KEYS), inner)
        return optional(inner) if form == "optional" else union([inner, shape(depth - 1)])

    return shape(pick([3, 2, 1]))


def shown(value):
    """Describes a value with all that its parts hold, so that only the same value is shown alike."""
    name = type(value).__name__
    if isinstance(value, pydantic.BaseModel):
        return name, shown(vars(value)), sorted(value.model_fields_set), shown(value.__pydantic_private__)
    if dataclasses.is_dataclass(value):
        return name, shown(vars(value))
    if isinstance(value, Mapping):
        return name, sorted((repr(shown(key)), shown(it)) for key, it in value.items())
    if isinstance(value, (set, frozenset)):
        return name, sorted(repr(shown(it)) for it in value)
    if isinstance(value, (list, tuple, deque)):
        return name, [shown(it) for it in value]
    if isinstance(value, (dt.datetime, dt.time)):
        # pydantic has a class of its own for fixed offsets.
        zone = dt.timezone(value.utcoffset()) if type(value.tzinfo).__name__ == "TzInfo" else value.tzinfo
        return name, value.isoformat(), value.fold, repr(zone)
    return name, repr(value)
