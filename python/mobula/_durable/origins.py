"""Tells derived attributes from the others, by what their record held when it was read.

`attributes.py` has the rule. It is unclear in three cases. An attribute that is not what the constructor
gives may be out of date or a secret, and is stored. An attribute that the constructor gives may depend on
more than the fields, such as the clock, and is derived again. An attribute that follows the fields may be
meant to keep the first value of a field.

Two entries belong to the stored format. Among the stored attributes of a record, "__changed__" has the names
of the attributes that the program has changed. Such a name has no stored value while the constructor gives
the same. In the table of `names.py`, "derived" has a checksum for each `Class.attribute` that is left to the
constructor. It is short, since the attribute may be a secret.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import lru_cache
from typing import Any

from .attributes import attributes_of
from .classes import STORED, TRANSIENT, declared_attributes, fields_of, first_name_of, is_record
from .fingerprints import digest

CHANGED = "__changed__"
CHECKSUMS = 1 << 16
#: Takes the place of the digest of an attribute that a record does not have.
ABSENT = -1

Digests = dict[str, "int | None"]


class Nature(Enum):
    #: Only the fields have changed since the constructor derived it.
    DERIVED = auto()
    #: The program has changed it, and nothing shows that the constructor derives it.
    CHANGED = auto()
    UNCLEAR = auto()


@dataclass
class _Origin:
    """The digests of a record as it was read."""

    fields: int | None = None
    attributes: Digests = field(default_factory=dict)
    #: What the constructor had given to the attributes that stored attributes have replaced.
    replaced: Digests = field(default_factory=dict)
    changed: list[str] = field(default_factory=list)


_origins: dict[int, tuple[weakref.ref[Any], _Origin]] = {}


def nature_of(record: Any, rebuilt: Any, name: str, is_steady: Callable[[], bool]) -> Nature:
    """Judges an attribute that is not the same in the record that was `rebuilt` from the present fields.

    `is_steady` says whether the constructor gives it the same value twice, unlike a random id.
    """
    if id(record) not in _origins or (present := _digest_of(record, name)) is None:
        return Nature.UNCLEAR
    origin = _origins[id(record)][1]
    was = origin.attributes.get(name, ABSENT)
    if _digest_of(rebuilt, name) == origin.replaced.get(name, was) or not is_steady():
        return Nature.CHANGED if present != was or name in origin.changed else Nature.UNCLEAR
    is_untouched = present == was and name not in origin.replaced and name not in origin.changed
    has_other_fields = digest(fields_of(record), repr) != origin.fields
    return Nature.DERIVED if is_untouched and has_other_fields else Nature.UNCLEAR


def changed_names(record: Any, attributes: Mapping[str, Any]) -> list[str]:
    """The names of the attributes that the program has changed, since the record was read or before."""
    if id(record) not in _origins:
        return []
    origin = _origins[id(record)][1]
    return [
        name
        for name, it in attributes.items()
        if name in origin.changed
        or name in origin.replaced
        or digest(it) != origin.attributes.get(name, ABSENT)
    ]


def note_stored(record: Any, stored: Mapping[str, str]) -> None:
    """Notes a record that is about to get its stored attributes."""
    replaced = {name: _digest_of(record, name) for name in stored}
    _set_origin(record, _Origin(replaced=replaced, changed=stored.get(CHANGED, "").split()))


def note_read(records: Iterable[Any]) -> dict[str, int]:
    """Notes the records of a value that has been read. Returns the checksums of their derived attributes."""
    checksums: dict[str, int] = {}
    for record in records:
        kind: Any = type(record)
        if not is_record(kind) or not (attributes := attributes_of(record)):
            continue
        origin = _origins[id(record)][1] if id(record) in _origins else _Origin()
        declared = declared_attributes(kind)
        origin.attributes = {name: digest(it) for name, it in attributes.items() if name not in declared}
        for name in sorted(origin.attributes.keys() - origin.replaced.keys()):
            origin.fields = origin.fields or digest(fields_of(record), repr)
            key = f"{first_name_of(kind)}.{name}"
            checksums[key] = (checksums.get(key, 0) + (origin.attributes[name] or 0)) % CHECKSUMS
        _set_origin(record, origin)
    return checksums


def pass_origin(record: Any, copy: Any) -> None:
    if id(record) in _origins:
        _set_origin(copy, _origins[id(record)][1])


def doubts_about(written: Mapping[str, int], read: Mapping[str, int], has_waived: bool) -> list[str]:
    """Compares checksums. Where one is missing, a failed check may have cut the constructor short."""
    keys = written.keys() | read.keys() if has_waived else written.keys() & read.keys()
    remedy = f"list it in `{STORED}` to keep it, or in `{TRANSIENT}` if it may change"
    return [
        f"has `{key}`, which the constructor may not have derived as it did before: {remedy}"
        for key in sorted(keys)
        if written.get(key) != read.get(key)
    ]


@lru_cache(maxsize=2048)
def report(kind: str, name: str, *, is_derived: bool) -> None:
    """Logs once that an attribute is derived anew, or that it is stored."""
    if is_derived:
        what = "and gets another value, since the constructor derives it from fields that have changed"
        remedy = f"`{TRANSIENT}` if that is right, or in `{STORED}` to keep its value"
    else:
        what = "but is stored, since it is not what the constructor gives"
        remedy = f"`{STORED}` to keep it, or in `{TRANSIENT}` if it is a secret or has to follow the fields"
    log = logging.getLogger("mobula.workflows")
    log.warning("`%s.%s` is no field, %s: list it in %s", kind, name, what, remedy)


def _digest_of(record: Any, name: str) -> int | None:
    attributes = attributes_of(record)
    return digest(attributes[name]) if name in attributes else ABSENT


def _set_origin(record: Any, origin: _Origin) -> None:
    key = id(record)
    # A class with slots may allow no weak references.
    with suppress(TypeError):
        _origins[key] = weakref.ref(record, lambda _: _origins.pop(key, None)), origin
