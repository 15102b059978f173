"""The hashes of the arguments of a step, by which a replay notices that they have changed.

Hashes are stored, so they must be the same in every process and every later version. They ignore what a
harmless edit changes: fields that have their default or are empty, and a renaming that the class declares.

The node compares the hash of the values. A second hash also covers the names of classes and fields. It is
stored as the name of a patch, so that a history can move to and from releases that know only the first.
"""

from __future__ import annotations

import dataclasses
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from pathlib import PurePath
from typing import Any, NamedTuple
from uuid import UUID

from .classes import fields_of, first_name_of, is_model, keys_of

NUMBERS = (int, float, bool, type(None))
WITH_TEXT = (date, time, timedelta, Decimal, UUID, PurePath)
#: Stands for an object that cannot be compared, such as a client.
OPAQUE = b"?"
EMPTY = (b"None", b"[]", b"{}")
PATCH = "mobula.names "


class Fingerprint(NamedTuple):
    values: int
    #: None if the arguments have no class with fields.
    names: int | None


class RecordedNames:
    """The hashes of names that a history has among its patches."""

    def __init__(self, patches: Iterable[str]) -> None:
        self._patches = {it.rpartition(" ")[0]: it for it in patches if it.startswith(PATCH)}

    @staticmethod
    def patch(step: int, arguments: Fingerprint) -> str:
        return f"{PATCH}{step} {arguments.values:x} {arguments.names:x}"

    def differ(self, step: int, arguments: Fingerprint) -> bool:
        """Whether this step has had the same values under other names."""
        patch = self.patch(step, arguments)
        return self._patches.get(patch.rpartition(" ")[0], patch) != patch


def fingerprint(arguments: Sequence[Any]) -> Fingerprint | None:
    """Returns None for arguments that contain themselves."""
    try:
        bare = _Forms(has_names=False)
        values = bare.hash(arguments)
        return Fingerprint(values, _Forms(has_names=True).hash(arguments) if bare.has_classes else None)
    except RecursionError:
        return None


def digest(value: Any, describe: Callable[[Any], str] | None = None) -> int | None:
    """A hash that ignores nothing but the order in dicts and sets.

    None if the value contains itself, or has a part such as a client and nothing to `describe` that.
    """
    try:
        return _ExactForms(describe).hash([value])
    except Exception:
        return None


class _Forms:
    """Turns values into the bytes that are hashed."""

    __slots__ = ("has_classes", "has_names")

    def __init__(self, has_names: bool) -> None:
        self.has_names, self.has_classes = has_names, False

    def hash(self, arguments: Sequence[Any]) -> int:
        form = b",".join(map(self._form, arguments))
        return int.from_bytes(blake2b(form, digest_size=8).digest(), "little") >> 1

    def _form(self, value: Any) -> bytes:
        if type(value) in NUMBERS:
            return (b"%x" if type(value) is int else b"%a") % (value,)
        if isinstance(value, Enum):
            return self._form(value.value)
        if isinstance(value, str):
            value = value.encode(errors="surrogatepass")
        if isinstance(value, (bytes, bytearray)):
            return b"%d:%b" % (len(value), bytes(value))
        if isinstance(value, (list, tuple, deque)):
            name = self._class(type(value)) if hasattr(value, "_fields") and value else b""
            return b"%b[%b]" % (name, b",".join(map(self._form, value)))
        if isinstance(value, dict):
            entries = [self._form(key) + b"=" + self._form(it) for key, it in value.items()]
            return b"{%b}" % b",".join(sorted(entries))
        if isinstance(value, (set, frozenset)):
            return b"{%b}" % b",".join(sorted(map(self._form, value)))
        if isinstance(value, WITH_TEXT):
            return self._form(str(value))
        defaults = _defaults(type(value))
        return OPAQUE if defaults is None else self._record(value, defaults)

    def _record(self, record: Any, defaults: Mapping[str, Any]) -> bytes:
        kind, fields = type(record), []
        for name, default in defaults.items():
            form = self._form(getattr(record, name, None))
            if form != self._form(default) and form not in EMPTY:
                fields.append(_first_key(kind, name).encode() + b"=" + form if self.has_names else form)
        return b"%b(%b)" % (self._class(kind), b",".join(fields))

    def _class(self, kind: type) -> bytes:
        self.has_classes = True
        return first_name_of(kind).encode() if self.has_names else b""


class _ExactForms(_Forms):
    def __init__(self, describe: Callable[[Any], str] | None) -> None:
        super().__init__(has_names=True)
        self.describe = describe

    def _form(self, value: Any) -> bytes:
        form = super()._form(list(value.items()) if isinstance(value, OrderedDict) else value)
        if form is OPAQUE:
            if self.describe is None:
                raise TypeError("it cannot be compared")
            form = self.describe(value).encode()
        return self._class(type(value)) + form

    def _record(self, record: Any, defaults: Mapping[str, Any]) -> bytes:
        return self._form([fields_of(record), getattr(record, "__pydantic_extra__", None)])


def _first_key(kind: Any, name: str) -> str:
    """The oldest key that a class declares for one of its fields."""
    former = (old for old, new in getattr(kind, "__renamed_fields__", {}).items() if new == name)
    return next(former, keys_of(kind)[name])


def _defaults(kind: Any) -> Mapping[str, Any] | None:
    """The fields of a dataclass or a model, with their constant defaults."""
    if is_model(kind):
        return {name: field.default for name, field in kind.model_fields.items()}
    if dataclasses.is_dataclass(kind):
        return {field.name: field.default for field in dataclasses.fields(kind)}
    return None
