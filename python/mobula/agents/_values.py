"""Keeps values whole where a framework would store only their text, their JSON or some of their types.

The codec of workflows needs the type of a value, which tools and graphs often do not state. A form therefore
takes containers apart, and names the class of each other part for the codec.

This is a stored format. A form is a scalar, or one of these lists:

    CONTAINER, FORM...               a container with its items; the items of a mapping are keys and values
    "value", CLASS, DATA             what the codec has written for this class
    "fields", CLASS, FORMS, SET      a record whose annotations do not describe its fields
    "foreign", ...                   what the serializer of the framework has written
    "declared", DATA                 what the codec has written for the annotation of a function

Invariant **AV-1**: a form is stored only if it comes back as the same value. Otherwise the run is warned.
"""

from __future__ import annotations

import base64
import dataclasses
import pickle
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, NoReturn

from .._durable import values
from .._durable.classes import SCALARS, class_at, fields_of, is_model, is_record, keys_of, past_of, path_of
from .._durable.comparison import has_lost_nothing
from .._durable.errors import described
from .._durable.flow import Flow
from .._durable.limits import RESULT_BYTES_MAX
from .._durable.models import unmatched_fields
from .._durable.reading import renaming
from .._runtime.errors import SerializationError
from ._calls import as_result

# The keys that the stored result of a tool gains: the form in Base64, or else why there is none.
WHOLE, LOST = "mobula.whole", "mobula.lost"

COLLECTIONS: dict[str, type] = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
MAPPINGS: dict[str, type] = {kind.__name__: kind for kind in (dict, OrderedDict)}
REMEDY = "use plain values, and dataclasses or models from the top of a module"

Function = Callable[..., Any]


class Forms:
    """Makes and reads forms. An adapter may add what its framework can store."""

    def __init__(self, warn: values.Warn | None = None) -> None:
        #: This, or else the log, is told about a value that may not be read as it was written.
        self._warn = warn

    def form_of(self, value: Any) -> Any:
        """Raises `SerializationError` if a part of the value would not come back as it is."""
        kind = type(value)
        if _is_scalar(value):
            return value
        if kind in COLLECTIONS.values():
            return [kind.__name__, *map(self.form_of, value)]
        if kind in MAPPINGS.values():
            return [kind.__name__, *map(self.form_of, chain.from_iterable(value.items()))]
        with suppress(Exception):
            if is_whole(value, self.value_of(form := self._by_codec(value))):
                return form
        try:
            return self._by_fields(value)
        except SerializationError:
            with suppress(Exception):
                if is_whole(value, self.value_of(form := self._by_framework(value))):
                    return form
            raise

    def value_of(self, form: Any) -> Any:
        if type(form) is not list:
            return form
        tag, *parts = form
        if tag in COLLECTIONS:
            return COLLECTIONS[tag](map(self.value_of, parts))
        if tag in MAPPINGS:
            return MAPPINGS[tag](zip(map(self.value_of, parts[::2]), map(self.value_of, parts[1::2])))
        if tag == "value":
            return values.decode(bytes(parts[1]), self._class_at(parts[0]), self._warn)
        if tag == "fields":
            fields = {name: self.value_of(it) for name, it in parts[1].items()}
            return self._record(self._class_at(parts[0]), fields, parts[2])
        raise ValueError(f"this release does not know the form {tag!r}")

    def _by_codec(self, value: Any) -> list[Any]:
        return ["value", path_of(type(value)), values.encode_on_trial(value, type(value), RESULT_BYTES_MAX)]

    def _by_framework(self, value: Any) -> list[Any]:
        raise NotImplementedError

    def _by_fields(self, value: Any) -> list[Any]:
        path, fields = path_of(type(value)), self._fields_of(value)
        given = sorted(value.model_fields_set) if is_model(type(value)) else None
        is_kept = False
        with suppress(Exception):
            is_kept = fields is not None and is_whole(
                value, self._record(self._class_at(path), fields, given)
            )
        if fields is None or not is_kept:
            raise SerializationError(f"a value of type {type(value).__qualname__} has no stored form")
        return ["fields", path, {name: self.form_of(it) for name, it in fields.items()}, given]

    def _fields_of(self, value: Any) -> dict[str, Any] | None:
        if _is_named_tuple(type(value)):
            return dict(value._asdict())
        fields = fields_of(value)
        return None if fields is None else {**fields, **(getattr(value, "__pydantic_extra__", None) or {})}

    def _record(self, kind: Any, fields: dict[str, Any], given: list[str] | None) -> Any:
        """Calls no other class than a record, since its name comes from the journal."""
        if _is_named_tuple(kind):
            return kind(**fields)
        if not is_record(kind):
            raise TypeError(f"{kind.__name__} is no dataclass or model")
        fields = past_of(kind).updated(fields)
        if fields.keys() != keys_of(kind).keys():
            unknown, missing = unmatched_fields(kind, fields)
            if pairs := [(old, new) for old in unknown for new in missing]:
                if not is_model(kind):
                    raise SerializationError(f"it {renaming(kind.__name__, pairs)}")
                values.report_doubts([renaming(kind.__name__, pairs)], self._warn)
        if is_model(kind):
            renamed = getattr(kind, "__renamed_fields__", {})
            return kind.model_construct({renamed.get(it, it) for it in given or ()}, **fields)
        later = {it.name for it in dataclasses.fields(kind) if not it.init}
        record = kind(**{name: it for name, it in fields.items() if name in keys_of(kind).keys() - later})
        for name in later & fields.keys():
            object.__setattr__(record, name, fields[name])
        return record

    def _class_at(self, path: str) -> type:
        return class_at(path)


def is_plain(value: Any) -> bool:
    """Whether MessagePack alone keeps this value."""
    if type(value) is dict:
        return all(map(_is_scalar, value)) and all(map(is_plain, value.values()))
    return all(map(is_plain, value)) if type(value) is list else _is_scalar(value)


def is_whole(value: Any, rebuilt: Any) -> bool:
    """The comparison of workflows cannot judge objects without a usual `==`, such as arrays."""
    with suppress(Exception):
        if type(value) is type(rebuilt):
            return has_lost_nothing(value, rebuilt) or pickle.dumps(value, 4) == pickle.dumps(rebuilt, 4)
    return False


def with_whole(stored: dict[str, Any], value: Any, read: Any, function: Function | None) -> dict[str, Any]:
    """Adds the value of a function to its stored result, from which the framework would `read` another."""
    if is_whole(value, read):
        return stored
    try:
        form = _declared(value, function) or Forms().form_of(value)
        whole = {**stored, WHOLE: base64.b64encode(values.packed(form)).decode()}
    except Exception as error:
        return {**stored, LOST: why_lost(error)}
    return whole if len(as_result(whole)) < RESULT_BYTES_MAX else {**stored, LOST: "it is too large"}


def whole_of(flow: Flow, step: str, stored: dict[str, Any], read: Any, function: Function | None) -> Any:
    """Returns the value that `with_whole` was given, or else warns and returns what the framework `read`."""
    why = stored.get(LOST)
    if WHOLE in stored:
        form = values.unpacked(base64.b64decode(stored[WHOLE]))
        # A tool may import a module only when it runs, which it does not in a replay.
        if module := next((it for it in _modules_in(form) if it not in sys.modules), None):
            why = f"the module {module} of its class is not imported"
        else:
            try:
                return _result_of(form, function, lambda text: flow._warn(f"the result of {step!r} {text}"))
            except Exception as error:
                stop_at_unreadable(flow, f"the result of {step!r}", described(error))
    if why is not None:
        flow._warn(f"the result of {step!r} reaches the workflow only as text or JSON ({why}): {REMEDY}")
    return read


def why_lost(error: Exception) -> str:
    return described(error).removeprefix(f"{SerializationError.__name__}: ")


def stop_at_unreadable(flow: Flow, what: str, problem: str) -> NoReturn:
    flow._get_stuck(
        f"its code has changed: {what} cannot be read ({problem})",
        "deploy the code that began it, or keep the former names of the class and its fields",
    )


def _declared(value: Any, function: Function | None) -> list[Any] | None:
    """An annotation also finds a class that has moved to another module, or was made in a function."""
    with suppress(Exception):
        if (kind := _returns(function)) is not Any:
            data = values.encode_on_trial(value, kind, RESULT_BYTES_MAX)
            return ["declared", data] if is_whole(value, values.decode(data, kind)) else None
    return None


def _result_of(form: Any, function: Function | None, warn: values.Warn) -> Any:
    if type(form) is list and form[0] == "declared":
        return values.decode(bytes(form[1]), _returns(function), warn)
    return Forms(warn).value_of(form)


def _returns(function: Function | None) -> Any:
    return Any if function is None else values.annotation_of(function, "return")


def _modules_in(form: Any) -> Iterator[str]:
    if type(form) is list:
        if form[0] in ("value", "fields"):
            yield form[1].partition(":")[0]
        for part in form[2].values() if form[0] == "fields" else form[1:]:
            yield from _modules_in(part)


def _is_scalar(value: Any) -> bool:
    return type(value) in SCALARS and (type(value) is not int or value.bit_length() <= 63)


def _is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")
