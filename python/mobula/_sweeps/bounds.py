"""Describes what parameters are drawn from, so that a sweep continues only trials of its own space."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import date, timedelta
from enum import Enum
from numbers import Number, Real
from pathlib import PurePath
from typing import Any, NamedTuple

# A longer description is cut, and gets a checksum.
TEXT_MAX = 100


class Bounds(NamedTuple):
    #: Is stored with each trial, and is the same in every program that has these bounds.
    text: str
    #: Whether a value is within them. It judges the trials that were stored without a text.
    contains: Callable[[Any], bool]


def interval(kind: str, low: float, high: float) -> Bounds:
    # The logarithm and its inverse can round a value to just outside.
    least, most = min(low, high), max(low, high)
    margin = 1e-12 * max(abs(least), abs(most))
    return Bounds(
        f"{kind}({_text(low)}, {_text(high)})",
        lambda value: isinstance(value, Real) and least - margin <= float(value) <= most + margin,
    )


def choices(values: Iterable[Any]) -> Bounds:
    """Their order does not count, since that of a set differs between programs."""
    if isinstance(values, range):
        return Bounds(repr(values), lambda value: isinstance(value, int) and value in values)
    texts = set(map(_text, values))
    return Bounds(_cut(f"[{', '.join(sorted(texts))}]"), lambda value: _text(value) in texts)


def described(value: Any) -> str:
    """Returns a short text that is the same in every program that has this value."""
    return _cut(_text(value))


def difference(earlier: Mapping[str, str], now: Mapping[str, str]) -> str | None:
    """Describes the first parameter whose texts differ."""
    for name in sorted(earlier.keys() | now.keys()):
        if earlier.get(name) != now.get(name):
            return f"{name} from {earlier.get(name, 'no bounds')}, and not from {now.get(name, 'none')}"
    return None


def _cut(text: str) -> str:
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}... ({zlib.crc32(text.encode()):08x})"


def _text(value: Any) -> str:
    """Other objects are known only by their names or types, since their `repr` may have an address."""
    if value is None or isinstance(value, bool):
        return repr(value)
    if isinstance(value, (str, PurePath, Enum)):
        return ascii(str(value))
    if isinstance(value, Real):
        return repr(float(value)).removesuffix(".0")
    if isinstance(value, (Number, bytes, range, date, timedelta)):
        return repr(value)
    if isinstance(value, (set, frozenset)):
        return f"{{{', '.join(sorted(map(_text, value)))}}}"
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(_text, value))}]"
    if isinstance(value, dict):
        return f"{{{', '.join(sorted(f'{_text(name)}: {_text(it)}' for name, it in value.items()))}}}"
    if is_dataclass(value) and not isinstance(value, type):
        parts = {it.name: getattr(value, it.name, None) for it in fields(value) if it.compare}
        return type(value).__name__ + _text(parts)
    if type(value).__module__ == "numpy" and hasattr(value, "tobytes"):
        if value.dtype.hasobject or value.size <= TEXT_MAX:
            return _text(value.tolist())
        return f"array{value.shape} ({zlib.crc32(value.tobytes()):08x})"
    name = getattr(value, "__name__", None)
    return name if isinstance(name, str) else type(value).__name__
