"""Compares a value with what was read from its stored form."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Any

from .classes import PLAIN, SCALARS, fields_of
from .reading import Mismatch

SEQUENCES = (list, tuple, deque)
SETS = (set, frozenset)


def compare(value: Any, rebuilt: Any) -> bool:
    """Returns whether all parts have kept their types. Raises `Mismatch` at the first that has not survived.

    A part may change its type if it stays equal, as 1 does as a float. A plain one may also become what its
    annotation asks for, such as a dict a model.
    """
    kind = type(value)
    is_same_type = kind is type(rebuilt)
    if is_same_type and kind in SCALARS and value == rebuilt:
        return True
    if (parts := _parts(value, rebuilt)) is not None:
        for form, key, part, rebuilt_part in parts:
            try:
                is_same_type &= compare(part, rebuilt_part)
            except Mismatch as error:
                raise error.within(form.format(key)) from None
        return is_same_type
    # A number of more than 64 bits is stored as 16 bytes, which a UUID would take.
    is_wide = kind is int and value.bit_length() > 64
    is_richer = kind in PLAIN and type(rebuilt) not in PLAIN and not is_wide
    if is_richer or _is_equal(value, rebuilt):
        return is_same_type
    if is_same_type:
        raise Mismatch("would come back with another value")
    names = f"is of type {kind.__name__}, and would come back as {type(rebuilt).__name__}"
    raise Mismatch(f"{names}: state its type in an annotation")


def is_same(first: Any, second: Any) -> bool:
    """Whether two values are equal, and so are the types of all their parts."""
    try:
        return compare(first, second)
    except Mismatch:
        return False


def _parts(value: Any, rebuilt: Any) -> list[tuple[str, Any, Any, Any]] | None:
    """Pairs the parts of two containers, each with the form and the key of its path."""
    parts: list[tuple[str, Any, Any, Any]]
    if isinstance(value, SEQUENCES) and isinstance(rebuilt, SEQUENCES) and len(value) == len(rebuilt):
        if not hasattr(value, "_fields") or hasattr(rebuilt, "_fields"):
            return [("[{}]", index, it, again) for index, (it, again) in enumerate(zip(value, rebuilt))]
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


def _is_equal(value: Any, rebuilt: Any) -> bool:
    try:
        # Only NaN differs from itself.
        return bool(value == rebuilt or (value != value and rebuilt != rebuilt))
    except (ArithmeticError, TypeError, ValueError):
        return False
