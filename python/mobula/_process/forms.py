"""The forms that Python's values have in messages. `docs/reference/actors.md` of Mobula lists them."""

from __future__ import annotations

import collections.abc  # noqa: F401  (`FORMS` finds it among the loaded modules)
import os
import sys
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from .._text import shown
from . import arrays
from .values import Err, Ok, Unsendable

Form = Callable[[Any], Any]


def plain(value: Any) -> Any:
    """What stands in a message for a value that MessagePack has no form for: a value that is plainer. Many
    bytes are a `memoryview`.

    Raises `Unsendable` if nothing does.
    """
    kind: Any = type(value)
    try:
        return form_of(kind)(value)
    except Unsendable:
        raise
    except Exception as error:
        text = f"{type(value).__qualname__} cannot be sent: {shown(value)}"
        raise Unsendable(f"{text}: {error}" if str(error) else text) from None


@lru_cache(maxsize=256)
def form_of(kind: type) -> Form:
    """What makes a value of this type plainer."""
    for module, name, form in FORMS:
        # A type can only be derived from one whose module is loaded.
        base = getattr(sys.modules.get(module), name, None)
        if isinstance(base, type) and issubclass(kind, base):
            return form
    return fields if hasattr(kind, "__dataclass_fields__") else unknown


def fields(value: Any) -> dict[str, Any]:
    """The fields of a dataclass."""
    from dataclasses import fields

    return {field.name: getattr(value, field.name) for field in fields(value)}


def unknown(value: Any) -> None:
    raise TypeError


def refusal(error: Unsendable) -> None:
    raise error


def instead(advice: str) -> Form:
    """Refuses a value with advice on what to send instead."""

    def refuse(value: Any) -> None:
        raise TypeError(f"send {advice}")

    return refuse


def time(value: Any) -> str | None:
    """A date, a time or both, in the form of ISO 8601. Only what stands for a missing one differs from
    itself.
    """
    text: str = value.isoformat()
    return text if value == value else None


def duration(value: Any) -> dict[str, int]:
    seconds = value.days * 86_400 + value.seconds
    # The durations of pandas are finer.
    return arrays.duration(seconds * 10**9 + value.microseconds * 1_000 + getattr(value, "nanoseconds", 0))


# The first that fits is taken.
FORMS: tuple[tuple[str, str, Form], ...] = (
    (Ok.__module__, "Ok", lambda value: {"Ok": value.value}),
    (Err.__module__, "Err", lambda value: {"Err": value.value}),
    (Unsendable.__module__, "Unsendable", refusal),
    ("enum", "Enum", lambda value: value.value),
    ("numpy.ma", "MaskedArray", arrays.unmasked),
    ("numpy", "ndarray", arrays.described),
    ("numpy", "generic", arrays.scalar),
    ("torch", "Tensor", lambda value: value.numpy(force=True)),
    ("builtins", "str", str.__str__),
    ("builtins", "int", int.__int__),
    ("builtins", "float", float.__float__),
    ("builtins", "bytes", lambda value: bytes(memoryview(value))),
    ("builtins", "bytearray", memoryview),
    ("mmap", "mmap", memoryview),
    ("array", "array", arrays.of_standard_library),
    ("builtins", "tuple", tuple),
    ("builtins", "list", list),
    ("builtins", "range", list),
    ("collections", "deque", list),
    ("collections.abc", "Mapping", dict),
    ("collections.abc", "Set", list),
    ("collections.abc", "ValuesView", list),
    ("datetime", "date", time),
    ("datetime", "time", time),
    ("datetime", "timedelta", duration),
    ("decimal", "Decimal", str),
    ("uuid", "UUID", lambda value: value.bytes),
    ("os", "PathLike", os.fspath),
    ("pandas.api.typing", "NAType", lambda value: None),
    ("pandas", "DataFrame", instead('its `to_dict("list")`')),
    ("pandas", "Series", instead("its `to_numpy()`, or its `to_dict()`")),
    ("pandas", "Index", instead("its `to_numpy()`")),
)
