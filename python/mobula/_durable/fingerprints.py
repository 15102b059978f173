"""The hash of the arguments of a step, by which a replay notices that they have changed.

Hashes are stored, so they must be the same in every process and every later version. They ignore what a
harmless edit changes: the names of classes and fields, and fields that have their default or are empty.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from pathlib import PurePath
from typing import Any
from uuid import UUID

from .readers import is_model

NUMBERS = (int, float, bool, type(None))
WITH_TEXT = (date, time, timedelta, Decimal, UUID, PurePath)
#: Stands for an object that cannot be compared, such as a client.
OPAQUE = b"?"
EMPTY = (b"None", b"[]", b"{}")


def fingerprint(arguments: Iterable[Any]) -> int | None:
    """Returns None for arguments that contain themselves."""
    try:
        form = b",".join([_form(it) for it in arguments])
    except RecursionError:
        return None
    return int.from_bytes(blake2b(form, digest_size=8).digest(), "little") >> 1


def _form(value: Any) -> bytes:
    if type(value) in NUMBERS:
        return (b"%x" if type(value) is int else b"%a") % (value,)
    if isinstance(value, Enum):
        return _form(value.value)
    if isinstance(value, str):
        value = value.encode(errors="surrogatepass")
    if isinstance(value, (bytes, bytearray)):
        return b"%d:%b" % (len(value), bytes(value))
    if isinstance(value, (list, tuple, deque)):
        return b"[%b]" % b",".join([_form(it) for it in value])
    if isinstance(value, dict):
        return b"{%b}" % b",".join(sorted([_form(key) + b"=" + _form(it) for key, it in value.items()]))
    if isinstance(value, (set, frozenset)):
        return b"{%b}" % b",".join(sorted([_form(it) for it in value]))
    if isinstance(value, WITH_TEXT):
        return _form(str(value))
    if (defaults := _defaults(type(value))) is None:
        return OPAQUE
    fields = [(_form(getattr(value, name, None)), _form(default)) for name, default in defaults.items()]
    return b"(%b)" % b",".join([form for form, default in fields if form != default and form not in EMPTY])


def _defaults(kind: Any) -> Mapping[str, Any] | None:
    """The fields of a dataclass or a model, with their constant defaults."""
    if is_model(kind):
        return {name: field.default for name, field in kind.model_fields.items()}
    if dataclasses.is_dataclass(kind):
        return {field.name: field.default for field in dataclasses.fields(kind)}
    return None
