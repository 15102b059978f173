"""Reads pydantic's models.

pydantic builds a model with all that is in it, but knows neither the names of classes nor renamed fields. So
the stored value is prepared for it, and what it has built is then held against the stored value.
"""

from __future__ import annotations

import json
import typing
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from enum import Enum
from typing import Any, get_args, get_origin

from .classes import (
    PLAIN,
    SCALARS,
    fields_of,
    is_model,
    is_plain_type,
    is_record,
    is_root_model,
    keys_of,
    name_of,
    names_of,
    past_of,
)
from .model_types import Members, classes_in, field_types, members_in, options_of, stored_names
from .names import EXTRA, Named, as_named, bare, named_parts
from .reading import Doubt, Mismatch, Reader, Reading, other_class
from .waivers import Failure, waive_for

ReaderOf = Callable[[Any], Reader]


def model_reader(kind: Any, reader_of: ReaderOf) -> Reader:
    past_of(kind)

    def read(stored: Any, reading: Reading) -> Any:
        reading.content(stored, kind)
        inner = Reading(reading.rules)
        stored = _Preparation(inner, reader_of).prepared(kind, stored)
        model, waived = _validated(kind, stored, inner)
        _Review(inner, reader_of, waived).record(model, stored)
        reading.adopt(inner)
        return reading.restored(model, stored)

    return read


def _validated(kind: Any, stored: Any, reading: Reading) -> tuple[Any, Collection[Failure]]:
    """Returns the model, and the checks that it has not passed."""
    try:
        text = json.dumps(bare(stored))
        try:
            return kind.model_validate_json(text), ()
        except Exception:
            if (waiver := reading.waiver(stored)) is None:
                raise
        reading.has_waived = True
        return waiver.model(kind, text), waiver.used
    except TypeError:
        raise Mismatch(f"has bytes, which a {kind.__name__} stores as text") from None
    except ValueError as error:
        first = typing.cast(Any, error).errors(include_url=False, include_input=False)[0]
        path = "".join(f"[{it}]" if isinstance(it, int) else f".{it}" for it in first["loc"] if it != "")
        raise Mismatch(f"is refused by {kind.__name__}: {first['msg']}", path) from None


class _Preparation:
    """Follows the annotations to give stored fields their present names, and to find ambiguous values."""

    def __init__(self, reading: Reading, reader_of: ReaderOf) -> None:
        self.reading, self.reader_of = reading, reader_of

    def prepared(self, kind: Any, stored: Any) -> Any:
        if not classes_in(kind):
            return stored
        options = options_of(kind)
        # In a mere dict, `__class__` is a key like any other.
        may_be_named = type(stored) is Named or len(options) > 1 or is_record(options[0])
        named = as_named(stored) if may_be_named else None
        content = stored if named is None else named.content
        option = options[0] if len(options) == 1 else self._option(options, named, content)
        content = self._parts(option, content)
        return content if named is None else named.holding(content)

    def _parts(self, kind: Any, content: Any) -> Any:
        origin, arguments = get_origin(kind) or kind, get_args(kind)
        if is_root_model(origin):
            return self.prepared(field_types(origin)["root"], content)
        if type(content) is dict and (is_record(origin) or hasattr(origin, "__total__")):
            content = past_of(origin).updated(content) if is_record(origin) else content
            kinds = field_types(origin)
            return {key: self._at(f".{key}", kinds.get(key), it) for key, it in content.items()}
        if type(content) is dict and len(arguments) == 2:
            return {key: self._at(f"[{bare(key)!r}]", arguments[1], it) for key, it in content.items()}
        if type(content) is list:
            items = list(field_types(origin).values() if hasattr(origin, "_fields") else arguments)
            if items and (len(items) == 1 or items[-1] is Ellipsis):
                items = items[:1] * len(content)
            if len(items) == len(content):
                return [self._at(f"[{at}]", item, it) for at, (item, it) in enumerate(zip(items, content))]
        return content

    def _at(self, path: str, kind: Any, stored: Any) -> Any:
        try:
            return self.prepared(kind, stored)
        except Mismatch as error:
            raise error.within(path) from None

    def _option(self, options: list[Any], named: Named | None, content: Any) -> Any:
        """Returns the member of a union that the value is, or None if only pydantic can tell."""
        if named is not None:
            options = [it for it in options if named.name in stored_names(it)]
        elif self.reading.rules.has_names and not self.reading.rules.is_sent:
            options = [it for it in options if not is_record(it)]
        options = [it for it in options if _may_be(it, content)]
        if len(options) < 2:
            return next(iter(options), None)
        trial = Reading(self.reading.rules)
        try:
            value = self.reader_of(typing.Union[tuple(options)])(named or content, trial)  # noqa: UP007
        except Doubt:
            raise
        except (Mismatch, TypeError):
            return None
        self.reading.doubts += trial.doubts
        return type(value) if type(value) in options else None


class _Review:
    """Follows a model to correct the members of its unions, restore details and find unread fields."""

    def __init__(self, reading: Reading, reader_of: ReaderOf, waived: Collection[Failure]) -> None:
        self.reading, self.reader_of, self.waived = reading, reader_of, waived

    def record(self, record: Any, stored: Any) -> None:
        if self.waived:
            waive_for(record, self.waived)
        kind: Any = type(record)
        content = stored.content if type(stored) is Named else stored
        is_instance = self.reading.rules.has_names and type(stored) is Named
        parts = {"root": content} if is_root_model(kind) else content
        if type(parts) is not dict:
            return
        for name, value in (fields_of(record) or {}).items():
            if (key := keys_of(kind)[name]) in parts or (key := name) in parts:
                members = members_in(field_types(kind).get(key))
                reviewed = self._at(f".{name}", value, parts[key], members, is_instance)
                if reviewed is not value:
                    object.__setattr__(record, name, reviewed)
        if is_root_model(kind):
            return
        unknown, missing, is_converted = _differences(record, parts, is_instance)
        self.reading.note(record, stored, {} if is_converted else unknown, missing)
        if is_converted and is_instance and unknown and missing:
            # Nothing shows which of the unknown fields the validator has read.
            has, lacks = (", ".join(f"`{it}`" for it in fields) for fields in (unknown, missing))
            problem = f"has {has}, which {kind.__name__} may not convert, and lacks {lacks}"
            self.reading.doubts.append(f"{problem}: let its validator fill in every field that is missing")

    def _at(self, path: str, value: Any, stored: Any, members: Members, is_named: bool) -> Any:
        """`is_named` says that a part without a name was a plain value."""
        try:
            if (member := self._other_member(value, stored, members, is_named)) is not None:
                return self._read_as(member, stored)
            if type(value) in SCALARS:
                return value
            return self.reading.restored(self._parts(value, stored, members, is_named), stored)
        except Mismatch as error:
            raise error.within(path) from None

    def _other_member(self, value: Any, stored: Any, members: Members, is_named: bool) -> Any:
        """Returns the member that was stored if pydantic has built another one, and otherwise None."""
        kind: Any = type(value)
        if members and not self.reading.needs_names:
            self.reading.needs_names = not all(map(is_plain_type, members.values()))
        if type(stored) is not Named:
            is_other = is_named and kind is not type(stored) and type(stored).__name__ in members
            return members[type(stored).__name__] if is_other else None
        if stored.name in members:
            stored.mark_as_member()
            return None if stored.name in names_of(kind) else members[stored.name]
        if stored.name not in names_of(kind) and kind not in PLAIN:
            if is_record(kind) and len({it for it in members.values() if is_record(it)}) > 1:
                raise other_class(stored.name, kind.__name__)
            self.reading.check_other_name(stored, kind)
        if kind is dict:
            self.reading.note_dict(stored, members.values())
        return None

    def _read_as(self, kind: Any, stored: Any) -> Any:
        with suppress(TypeError):
            return self.reader_of(kind)(stored, self.reading)
        raise Mismatch(f"is of type {name_of(kind)}, and would come back as another member of its union")

    def _parts(self, value: Any, stored: Any, members: Members, is_named: bool) -> Any:
        content = stored.content if type(stored) is Named else stored
        if is_record(type(value)):
            self.record(value, stored)
        elif isinstance(value, dict) and type(content) is dict and len(value) == len(content):
            for key, key_in_place in zip(list(value), content):
                part = content[key if key in content else key_in_place]
                value[key] = self._at(f"[{key!r}]", value[key], part, members, is_named)
            if any(type(key) is Named and key.details for key in content):
                entries = [
                    (self.reading.restored(key, it), value.pop(key)) for key, it in zip(list(value), content)
                ]
                value.update(entries)
        elif isinstance(value, (set, frozenset)) and type(content) is list:
            return self._set(value, content, members, is_named)
        elif isinstance(value, (list, tuple, deque)) and type(content) is list and len(value) == len(content):
            pairs = enumerate(zip(value, content))
            items = [self._at(f"[{at}]", it, part, members, is_named) for at, (it, part) in pairs]
            if any(it is not before for it, before in zip(items, value)):
                return getattr(value, "_make", type(value))(items)
        return value

    def _set(self, value: Any, content: list[Any], members: Members, is_named: bool) -> Any:
        """A set has lost the order of its stored items, so records and named members are read again."""
        if any(it.details for it in named_parts(content)) and (paired := _in_order(value, content)):
            return type(value)(self._at(".(an item)", it, part, members, is_named) for it, part in paired)
        kinds, items = {type(it) for it in value}, []
        for part in content:
            name = part.name if type(part) is Named else type(part).__name__ if is_named else None
            if name is not None and name in members:
                self._other_member(None, part, members, is_named)
                items.append(self._read_as(members[name], part))
            elif len(kinds) == 1 and is_record(*kinds):
                items.append(self._read_as(next(iter(kinds)), part))
            else:
                return value
        again = self.reading.as_set(type(value), items)
        # A validator of the model may have changed the set.
        return again if members or again == value else value


def _in_order(items: Collection[Any], content: list[Any]) -> list[tuple[Any, Any]]:
    """Pairs the items of a set with their stored forms. The result is empty unless each has its own."""
    from pydantic_core import to_jsonable_python

    with suppress(KeyError, ValueError):
        by_form = {repr(to_jsonable_python(it)): it for it in items}
        return [(by_form.pop(repr(bare(part))), part) for part in content]
    return []


def _differences(
    record: Any, stored: dict[Any, Any], is_named: bool
) -> tuple[dict[Any, Any], list[str], bool]:
    """Returns the unread fields, the fields that got defaults, and whether a validator has filled any."""
    kind: Any = type(record)
    keys = keys_of(kind)
    if stored.keys() == set(keys.values()):
        return {}, [], False
    if not is_model(kind):
        return (*unmatched_fields(kind, stored), False)
    given = record.model_fields_set & keys.keys()
    sources = {name: {name, keys[name], *_aliases(kind, name)} for name in given}
    is_converted = any(stored.keys().isdisjoint(it) for it in sources.values())
    computed = kind.__pydantic_decorators__.computed_fields
    known = {*keys.values(), *computed}.union(*sources.values())
    unknown = {key: it for key, it in stored.items() if key not in known}
    if record.__pydantic_extra__ is not None:
        unknown = {key: it for key, it in unknown.items() if is_named and getattr(it, "name", "") != EXTRA}
    missing = [name for name, it in kind.model_fields.items() if name not in given and not it.exclude]
    return unknown, [name for name in missing if keys[name] not in stored], is_converted


def unmatched_fields(kind: Any, stored: dict[Any, Any]) -> tuple[dict[Any, Any], list[str]]:
    """Returns the stored fields that a class knows by no name or alias, and its fields that are missing."""
    sources = {name: (name, key, *_aliases(kind, name)) for name, key in keys_of(kind).items()}
    known = {key for it in sources.values() for key in it}
    missing = [name for name, it in sources.items() if stored.keys().isdisjoint(it)]
    return {key: it for key, it in stored.items() if key not in known}, missing


def _aliases(kind: Any, name: str) -> list[Any]:
    """The keys that pydantic reads a field from, besides its name."""
    fields = kind.model_fields if is_model(kind) else getattr(kind, "__pydantic_fields__", {})
    alias = getattr(fields.get(name), "validation_alias", None)
    return [getattr(it, "path", [it])[0] for it in getattr(alias, "choices", [alias]) if it is not None]


def _may_be(kind: Any, content: Any) -> bool:
    """Rules out most members of a union without the cost of reading them."""
    origin = get_origin(kind) or kind
    if not isinstance(origin, type) or is_root_model(origin):
        return is_root_model(origin)
    if type(content) is list:
        return bool(get_args(kind)) or hasattr(origin, "_fields")
    if type(content) is not dict:
        return issubclass(origin, Enum)
    if not is_record(origin):
        return issubclass(origin, Mapping)
    literals = {
        key: get_args(it) for key, it in field_types(origin).items() if get_origin(it) is typing.Literal
    }
    return all(
        bare(content[key]) in [getattr(it, "value", it) for it in literals[key]]
        for key in content.keys() & literals.keys()
    )
