"""Keeps the stored fields that the code does not know, which may be those of a later release.

They belong to the object that was read with them, wherever the code moves it, and go when it goes.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import Any

from .classes import fields_of
from .details import Details
from .names import bare, objects_in
from .reading import Mismatch, Record


class Kept:
    """The unknown fields of one stored state."""

    def __init__(self, records: list[Record]) -> None:
        # Holding the objects keeps their ids from being used again.
        self._records = {id(it.value): it for it in records}
        self._names = {name for it in records for name in it.unknown}
        for record in records:
            if record.unknown:
                _unshare_texts(record.value)

    @staticmethod
    def of(records: list[Record]) -> Kept | None:
        """None if the code knows every field."""
        return Kept(records) if any(it.unknown for it in records) else None

    def after(self, records: list[Record]) -> Kept | None:
        """Returns these fields for the objects that have been read again from the new stored form."""
        return Kept.of([it if it.unknown.keys() <= self._names else Record(it.value, {}) for it in records])

    def follow(self, state: Any) -> None:
        """Passes the fields of each object that has left the state to the copy that has replaced it.

        Raises `Mismatch` if several objects could be that copy.
        """
        present = {id(it): it for it in objects_in(state)}
        gone = [it for key, it in self._records.items() if it.unknown and key not in present]
        new = [it for key, it in present.items() if key not in self._records]
        records = {key: self._records.get(key) or Record(it, {}) for key, it in present.items()}
        holders = _holders_of_values(new) if gone else {}
        for original, unknown, details, has_table in gone:
            copies = _copies_of(original, holders) or _only_successor(original, gone, new)
            if len(copies) > 1 or (copies and records[id(copies[0])].unknown):
                raise _unclear(original, unknown)
            for copy in copies:
                records[id(copy)] = Record(copy, unknown, details, has_table)
        self._records = records

    def needs_table(self, value: Any) -> bool:
        """Whether any object in this value has unknown fields that came with a table of classes."""
        records = (self._records.get(id(it)) for it in objects_in(value))
        return any(record.unknown and record.has_table for record in records if record)

    def add_to(self, stored: dict[Any, Any], value: Any) -> None:
        """Adds the unknown fields of an object to its stored form."""
        record = self._records.get(id(value))
        for key, it in record.unknown.items() if record else ():
            # A `TypedDict` holds such keys itself, but without the names of their classes.
            if type(value) is not dict or (key in value and value[key] == bare(it)):
                stored[key] = it

    def with_details(self, details: Details, value: Any) -> Details:
        """Returns the details of an object together with the details of its unknown fields."""
        record = self._records.get(id(value))
        if record is None or not record.details:
            return details
        unset = sorted([*details.get("unset", ()), *record.details["unset"]])
        return {key: it for key, it in {**details, **record.details, "unset": unset}.items() if it}


def _own_values(record: Any) -> list[tuple[str, int]]:
    """The fields whose values only a copy of the object can share with it, with their ids."""
    return [(name, id(it)) for name, it in (fields_of(record) or {}).items() if not _is_shared(it)]


def _is_shared(value: Any) -> bool:
    """Whether Python has only one object for this value."""
    if type(value) is int:
        return -5 <= value <= 256
    if type(value) in (str, bytes):
        return len(value) < 2
    is_empty = type(value) in (tuple, frozenset) and not value
    return is_empty or value is None or isinstance(value, (bool, Enum))


def _unshare_texts(record: Any) -> None:
    """pydantic uses one object for equal texts, which would make strangers look like copies."""
    for name, it in (fields_of(record) or {}).items():
        if type(it) is str:
            object.__setattr__(record, name, it[:1] + it[1:])


def _holders_of_values(records: list[Any]) -> dict[tuple[str, int], list[Any]]:
    holders: dict[tuple[str, int], list[Any]] = {}
    for record in records:
        for value in _own_values(record):
            holders.setdefault(value, []).append(record)
    return holders


def _copies_of(original: Any, holders: dict[tuple[str, int], list[Any]]) -> list[Any]:
    """The new objects of its class that have taken over the most values, as `dataclasses.replace` does."""
    found = [
        it for value in _own_values(original) for it in holders.get(value, ()) if type(it) is type(original)
    ]
    counts = Counter(map(id, found))
    most = max(counts.values(), default=0)
    return list({id(it): it for it in found if counts[id(it)] == most}.values())


def _only_successor(original: Any, gone: list[Record], new: list[Any]) -> list[Any]:
    """An object of small numbers and flags leaves no trace in its copy, so it needs a single successor."""
    kind = type(original)
    if kind is dict or _own_values(original) or sum(type(it.value) is kind for it in gone) > 1:
        return []
    successors = [it for it in new if type(it) is kind]
    return successors if len(successors) == 1 else []


def _unclear(original: Any, unknown: dict[Any, Any]) -> Mismatch:
    name, field = type(original).__name__, next(iter(unknown))
    problem = f"has split or merged a {name} with the stored field `{field}`, which this code does not know"
    return Mismatch(f'{problem}: declare the field, or give {name} `__retired_fields__ = ("{field}",)`')
