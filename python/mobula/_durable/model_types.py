"""Finds the classes and the unions in the annotations of pydantic's models."""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, get_args, get_origin

from .._runtime.hints import T
from .classes import UNIONS, hints_of, is_model, is_record, keys_of, names_of

#: Types by the names under which their values are stored.
Members = Mapping[str, Any]


def _cached(function: Callable[[Any], T]) -> Callable[[Any], T]:
    """An annotation need not be hashable, so it is remembered by its identity."""
    results: dict[int, tuple[Any, T]] = {}

    def cached(kind: Any) -> T:
        if id(kind) not in results:
            results[id(kind)] = kind, function(kind)
        return results[id(kind)][1]

    return cached


@lru_cache(maxsize=1024)
def field_types(kind: Any) -> dict[str, Any]:
    """The types of the fields by their stored keys."""
    if not is_model(kind):
        with suppress(TypeError):
            return hints_of(kind)
        return {}
    keys = keys_of(kind)
    fields = {name: it for name, it in kind.model_fields.items() if not _has_own_choice(it)}
    return {key: it.annotation for name, it in fields.items() for key in (name, keys[name])}


@_cached
def options_of(kind: Any) -> list[Any]:
    """The members of a union besides None, or else the type itself."""
    if get_origin(kind) is typing.Annotated:
        is_chosen = any(callable(getattr(it, "discriminator", None)) for it in kind.__metadata__)
        return [Any] if is_chosen else options_of(get_args(kind)[0])
    if type(kind).__name__ == "TypeAliasType":
        return options_of(kind.__value__)
    if get_origin(kind) in UNIONS:
        return [option for it in get_args(kind) if it is not type(None) for option in options_of(it)]
    return [kind]


@_cached
def members_in(kind: Any) -> Members:
    """The types inside the unions of an annotation."""
    members: dict[str, Any] = {}
    for it, is_member in _types_in(kind, False, []):
        for name in stored_names(it) if is_member else ():
            members[name] = typing.Union[members.get(name, it), it]  # noqa: UP007 (`|` refuses a text.)
    return members


def stored_names(kind: Any) -> frozenset[str]:
    origin = get_origin(kind) or kind
    if not isinstance(origin, type):
        return frozenset()
    return names_of(dict if hasattr(origin, "__total__") else origin)


@_cached
def classes_in(kind: Any) -> Members:
    """The records and the members of unions in an annotation."""
    return {
        str(it): it
        for it, is_member in _types_in(kind, False, [])
        if is_member or is_record(get_origin(it) or it)
    }


def _has_own_choice(field: Any) -> bool:
    """Whether a function of the program chooses the member of this union."""
    holders = [field.discriminator, *field.metadata, *getattr(field.annotation, "__metadata__", ())]
    return any(callable(getattr(it, "discriminator", None)) for it in holders)


def _types_in(kind: Any, is_member: bool, seen: list[Any]) -> Iterator[tuple[Any, bool]]:
    """Yields the types in an annotation, each with whether it is inside a union. It stops at records."""
    options = options_of(kind)
    is_member |= len(options) > 1
    for option in options:
        origin = get_origin(option) or option
        if origin is typing.Literal:
            yield from ((type(it), is_member) for it in get_args(option))
        elif isinstance(origin, type) and origin is not Any and (option, is_member) not in seen:
            seen.append((option, is_member))
            yield option, is_member
            has_fields = hasattr(origin, "__total__") or hasattr(origin, "_fields")
            for it in field_types(origin).values() if has_fields else get_args(option):
                yield from _types_in(it, is_member, seen)
