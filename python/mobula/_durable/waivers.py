"""Builds a record that was once accepted, although one of its checks now refuses it.

A check is a validator, a constraint or a `__post_init__`, but never a type. Its answer may depend on the
clock or on a deploy. A record that was read despite a check may also be written despite that check, if it
fails in the same way. Its stored details name the waived checks, so that its next receiver waives them too.
A function that raises hides its later checks, so writing such a record causes a warning.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Hashable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache, partial
from itertools import combinations
from traceback import walk_tb
from typing import Any

from .._runtime.annotations import signature_of
from .classes import keys_of

#: The entries of pydantic's core schemas that are constraints.
CONSTRAINTS = frozenset(
    "gt ge lt le multiple_of max_digits decimal_places "
    "min_length max_length pattern now_op tz_constraint".split()
)
#: The entries of pydantic's core schemas that hold further schemas.
PARTS = frozenset(
    "schema items_schema keys_schema values_schema extras_schema arguments_schema lax_schema strict_schema "
    "json_schema python_schema choices steps fields definitions".split()
)
VALIDATORS = ("function-before", "function-after", "function-wrap")
MODEL_SLOTS = ("__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")

#: The name of a check, and the constraint or the place in its code that has refused a record.
Failure = tuple[str, Hashable]

_waived: dict[int, tuple[weakref.ref[Any], Collection[Failure]]] = {}
_current: ContextVar[Waiver] = ContextVar("mobula.waiver")


class Waiver:
    """One attempt to build a record despite the `allowed` checks, or despite any if that is None."""

    def __init__(self, allowed: Collection[str | Failure] | None) -> None:
        self.allowed = allowed
        self.used: set[Failure] = set()

    def waives(self, check: str, causes: Iterable[Hashable]) -> bool:
        failures = {(check, it) for it in causes}
        if self.allowed is not None and check not in self.allowed and not failures.issubset(self.allowed):
            return False
        self.used |= failures
        return True

    def model(self, kind: Any, text: str) -> Any:
        """Like `model_validate_json`."""
        outer = _current.set(self)
        try:
            return _lenient_validator(kind).validate_json(text)
        finally:
            _current.reset(outer)

    def dataclass(self, kind: Any, arguments: dict[str, Any]) -> Any:
        """Returns what the constructor leaves behind when it raises, or None if that lacks a field."""
        try:
            signature_of(kind).bind(**arguments)
        except TypeError:
            return None
        made = object.__new__(kind)
        causes: list[Hashable] = [None]
        try:
            made.__init__(**arguments)
        except Exception as error:
            causes = _causes(error)
        for name, it in arguments.items():
            object.__setattr__(made, name, it)
        present = (
            vars(made) if hasattr(made, "__dict__") else [it for it in keys_of(kind) if hasattr(made, it)]
        )
        is_whole = all(name in present or not kind.__dataclass_fields__[name].init for name in keys_of(kind))
        return made if is_whole and self.waives(kind.__name__, causes) else None


def waive_for(record: Any, failures: Collection[Failure]) -> None:
    """Remembers the waived checks for as long as the record lives."""
    key = id(record)
    # A class with slots may allow no weak references.
    with suppress(TypeError):
        if failures:
            _waived[key] = weakref.ref(record, lambda _: _waived.pop(key, None)), failures


def waived_for(record: Any) -> list[str]:
    return sorted({check for check, _ in failures_of(id(record))}) if id(record) in _waived else []


def failures_of(key: int) -> Collection[Failure]:
    """Takes the id of a record."""
    return _waived[key][1] if key in _waived else ()


def _causes(error: Any) -> list[Hashable]:
    """Tells the checks within one function apart. A message would not do, since it may show the value."""
    if type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors"):
        return [(it["type"], it["loc"][:1]) for it in error.errors()]
    # Inside a model, a dataclass is built without its generated `__init__`.
    places = [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__.tb_next)]
    return [tuple(it for it in places if it[0].co_filename != "<string>" or it[0].co_name != "__init__")]


class _Blank:
    """Takes the place of a record's class, for which pydantic would use the validator that it already has."""

    __slots__ = MODEL_SLOTS


@lru_cache(maxsize=256)
def _lenient_validator(kind: Any) -> Any:
    from pydantic_core import SchemaValidator

    return SchemaValidator(_lenient(kind.__pydantic_core_schema__, ""))


def _lenient(schema: Any, field: str) -> Any:
    """Returns a copy of a core schema in which each check asks the current waiver before it refuses."""
    if type(schema) in (list, tuple):
        return type(schema)(_lenient(it, field) for it in schema)
    if type(schema) is not dict:
        return schema
    if type(form := schema.get("type")) is not str:
        # These are the fields of a record by their names, or the members of a union by their tags.
        return {key: _lenient(it, key) for key, it in schema.items()}
    # The name of a check must not depend on the field that holds its record.
    field = schema["name"] if form == "dataclass-field" else "" if _is_record(schema) else field
    copy = {key: _lenient(it, field) if key in PARTS else it for key, it in schema.items() if key != "ref"}
    if form in VALIDATORS:
        function = partial(_validate, copy["function"]["function"], form == "function-wrap", field)
        copy["function"] = {**copy["function"], "function": function}
    elif form in ("model", "dataclass"):
        blank = {key: it for key, it in copy.items() if key not in ("post_init", "custom_init", "slots")}
        copy = _followed_by(partial(_record, schema), {**blank, "cls": _Blank})
    elif constraints := sorted(CONSTRAINTS & copy.keys()):
        # The first choice that fits lacks exactly the constraints that fail.
        choices = [copy]
        for failed in (it for size in range(len(constraints)) for it in combinations(constraints, size + 1)):
            free = {key: it for key, it in copy.items() if key not in failed}
            choices.append(_followed_by(partial(_pass, f"{field} {' '.join(constraints)}", failed), free))
        # Empty labels add nothing to the path in a message.
        copy = {"type": "union", "mode": "left_to_right", "choices": [(it, "") for it in choices]}
    return {**copy, "ref": schema["ref"]} if "ref" in schema else copy


def _is_record(schema: dict[str, Any]) -> bool:
    """Whether this is the schema of a record, or that of a validator around one."""
    if schema["type"] in VALIDATORS:
        return _is_record(schema["schema"])
    return schema["type"] in ("model", "dataclass")


def _followed_by(function: Callable[[Any], Any], schema: dict[str, Any]) -> dict[str, Any]:
    return {"type": "function-after", "function": {"type": "no-info", "function": function}, "schema": schema}


def _pass(check: str, constraints: tuple[str, ...], value: Any) -> Any:
    if not _current.get().waives(check, constraints):
        raise ValueError(f"{check} is not met")
    return value


def _validate(function: Callable[..., Any], is_wrap: bool, field: str, value: Any, *rest: Any) -> Any:
    from pydantic_core import PydanticOmit, PydanticUseDefault

    try:
        return function(value, *rest)
    except (PydanticOmit, PydanticUseDefault):
        raise
    except Exception as error:
        value = rest[0](value) if is_wrap else value
        check = f"{field} {getattr(function, '__qualname__', 'validator')}"
        if not _current.get().waives(check, _causes(error)):
            raise
        return value


def _record(schema: dict[str, Any], blank: _Blank) -> Any:
    """Moves what pydantic has put into a blank to a record of the schema's class."""
    kind, is_model = schema["cls"], schema["type"] == "model"
    made = object.__new__(kind)
    parts = {it: getattr(blank, it) for it in MODEL_SLOTS if hasattr(blank, it)} if is_model else vars(blank)
    for name, it in parts.items():
        object.__setattr__(made, name, it)
    try:
        if schema.get("post_init"):
            made.model_post_init(None) if is_model else made.__post_init__()
    except Exception as error:
        if not _current.get().waives(kind.__name__, _causes(error)):
            raise
    return made
