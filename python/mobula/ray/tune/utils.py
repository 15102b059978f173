"""Converts between nested dictionaries and flat ones, whose keys are paths."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._missing import getattr_of, refuse

__getattr__ = getattr_of(__name__)
#: In Ray this is a package, so its modules are looked for, and `_extras` has the modules that exist.
__path__: list[str] = []


def flatten_dict(
    dt: Mapping[Any, Any], delimiter: str = "/", prevent_delimiter: bool = False, flatten_list: bool = False
) -> dict[Any, Any]:
    """With `prevent_delimiter`, raises `ValueError` for a key that would look like a path."""
    refuse("flatten_dict", {"flatten_list": flatten_list})
    flat = {}
    for name, value in dt.items():
        if prevent_delimiter and delimiter in str(name):
            raise ValueError(f"the key {name!r} has the delimiter {delimiter!r}: rename it")
        if isinstance(value, dict):
            parts = flatten_dict(value, delimiter, prevent_delimiter)
            flat.update({f"{name}{delimiter}{inner}": part for inner, part in parts.items()})
        else:
            flat[name] = value
    return flat


def unflatten_dict(dt: Mapping[str, Any], delimiter: str = "/") -> dict[str, Any]:
    """Undoes `flatten_dict`."""
    nested: dict[str, Any] = {}
    for path, value in dt.items():
        *parents, name = path.split(delimiter)
        inner = nested
        for parent in parents:
            inner = inner.setdefault(parent, {})
        inner[name] = value
    return nested
