"""How the body of an HTTP request becomes the arguments of a method."""

from __future__ import annotations

import base64
import inspect
import json
import types
from collections.abc import Callable
from typing import Any, Union, get_args, get_origin

from .._runtime.annotations import signature_of
from .marks import HttpError

JSON_TYPES: dict[Any, str] = {
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    list: "array",
    dict: "object",
    type(None): "null",
}
UNIONS = (Union, types.UnionType)
# A sole parameter with one of these names and no annotation gets the whole body.
BODY_NAMES = ("body", "request")
# The media type of the calls of `mobula.service`, and how they write bytes.
ARGUMENTS = "application/vnd.mobula.arguments+json"
BYTES = "mobula.bytes"
# The only key of the arguments and the results of an internal service.
PICKLE = "mobula.pickle"


class Endpoint:
    """A method, with the names and types of its parameters."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        self.batch_max: int | None = getattr(function, "batch_max", None)
        self.is_idempotent: bool = getattr(function, "is_idempotent", False)
        inner = inspect.unwrap(function)
        self.is_async = inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner)
        self.is_stream = inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner)
        if self.is_stream and self.batch_max:
            raise TypeError(f"`{inner.__name__}` cannot be both batched and a generator")
        parameters = signature_of(function).parameters.values()
        named = [p for p in parameters if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
        self.takes_any = not self.batch_max and any(p.kind is p.VAR_KEYWORD for p in parameters)
        self.defaults = {p.name: p.default for p in named if p.default is not p.empty}
        self.types = {p.name: annotation_of(p, inner) for p in named}
        if self.batch_max:
            self.types = {name: item_type(kind) for name, kind in self.types.items()}
        self.files = [name for name, kind in self.types.items() if bytes in options(kind)]
        self.takes_body = len(named) == 1 and is_body(*next(iter(self.types.items())))

    def arguments(self, parts: list[dict[str, Any]]) -> dict[str, Any]:
        """The checked arguments for the parts of an upload. Raises `HttpError`."""
        if not parts or parts[0]["name"] is not None:
            return self.checked(self.from_form(parts))
        data = bytes(parts[0]["data"])
        if parts[0].get("content_type") == ARGUMENTS:
            return self.checked(self.from_call(parse(data)))
        # The other parts are the parameters of the query.
        if self.files and not (self.files[0] in self.defaults and is_json(parts[0])):
            return self.checked(self.from_form([{**parts[0], "name": self.files[0]}, *parts[1:]]))
        fields = self.from_body(parse(data))
        if len(parts) > 1:
            query = self.from_form(parts[1:])
            if both := fields.keys() & query.keys():
                raise invalid(min(both), "is given in the body and in the query")
            fields = {**fields, **query}
        return self.checked(fields)

    def from_body(self, body: Any) -> dict[str, Any]:
        if self.takes_body or (len(self.types) == 1 and type(body) is not dict):
            body = dict.fromkeys(self.types, body)
        if type(body) is not dict:
            raise HttpError(422, "the body must be a JSON object")
        return body

    def from_call(self, call: Any) -> dict[str, Any]:
        if type(call) is dict and PICKLE in call:
            raise HttpError(415, "the service is not internal: call it without `internal=True`")
        try:
            args, fields = call
            if len(args) > len(self.types):
                raise HttpError(422, f"expected at most {len(self.types)} arguments, and got {len(args)}")
            fields = dict(**dict(zip(self.types, args)), **fields)
            is_bytes = {name for name, value in fields.items() if type(value) is dict and BYTES in value}
            return {**fields, **{name: base64.b64decode(fields[name][BYTES]) for name in is_bytes}}
        except (TypeError, ValueError) as error:
            raise HttpError(422, f"the arguments do not fit: {error}") from None

    def from_form(self, parts: list[dict[str, Any]]) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for part in parts:
            name, data = part["name"], bytes(part["data"])
            if name in fields:
                raise invalid(name, "is given more than once")
            is_file = name in self.files or (
                part["file_name"] is not None and self.types.get(name, Any) is Any
            )
            try:
                fields[name] = data if is_file else self.from_text(name, data.decode())
            except UnicodeDecodeError:
                raise invalid(name, "is not UTF-8") from None
        return fields

    def from_text(self, name: str, text: str) -> Any:
        """Text stays text, unless the annotation or the default of the parameter has another type."""
        kind = self.types.get(name, Any)
        if kind is Any and self.defaults.get(name) is not None:
            kind = type(self.defaults[name])
        try:
            return text if fits(text, kind) else parse(text.encode() or b'""')
        except HttpError:
            raise invalid(name, f"expected {type_name(kind)}") from None

    def checked(self, fields: dict[str, Any]) -> dict[str, Any]:
        """The fields with the defaults added, if they fit the parameters."""
        arguments = {**self.default_values(), **fields}
        for name in self.types:
            if name not in arguments:
                raise invalid(name, "is missing")
        for name, value in fields.items():
            if name not in self.types and not self.takes_any:
                raise invalid(name, f"is unknown; expected {', '.join(self.types) or 'no fields'}")
            arguments[name] = self.converted(name, value)
        return arguments

    def default_values(self) -> dict[str, Any]:
        return self.defaults

    def converted(self, name: str, value: Any) -> Any:
        if not fits(value, self.types.get(name, Any)):
            raise invalid(name, f"expected {type_name(self.types[name])}")
        return value

    def result(self, value: Any) -> Any:
        """What the method has returned or yielded, in the form in which it is written."""
        return value

    def unchecked(self) -> list[str]:
        """The parameters whose annotation says more than is checked."""
        return [name for name, kind in self.types.items() if not is_plain(kind)]

    def schemas(self) -> dict[str, Any]:
        """The JSON schemas of the body and of the answer, and the schemas that they refer to."""
        return {"schema": None if self.files else self.schema(), "answer": {}, "schemas": {}}

    def schema(self) -> dict[str, Any]:
        if self.takes_body:
            return {"type": "object"}
        return {
            "type": "object",
            "properties": {name: schema_of(kind) for name, kind in self.types.items()},
            "required": [name for name in self.types if name not in self.defaults],
        }


def invalid(field: str, reason: str) -> HttpError:
    return HttpError(422, f"{field}: {reason}", field)


def is_json(part: dict[str, Any]) -> bool:
    return (part.get("content_type") or "").lower().startswith("application/json")


def parse(data: bytes) -> Any:
    try:
        return json.loads(data) if data.strip() else {}
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"the body is not JSON: {error}") from None


def annotation_of(parameter: inspect.Parameter, function: Any) -> Any:
    """The type of a parameter; `Any` if it has none, or a type that exists only for type checkers."""
    return resolved(parameter.annotation, function)


def resolved(annotation: Any, function: Any) -> Any:
    if not isinstance(annotation, str):
        return Any if annotation is inspect.Parameter.empty else annotation
    try:
        return eval(annotation, vars(inspect.getmodule(function)))
    except Exception:
        return Any


def is_body(name: str, kind: Any) -> bool:
    return (get_origin(kind) or kind) is dict or (kind is Any and name in BODY_NAMES)


def options(kind: Any) -> tuple[Any, ...]:
    return get_args(kind) if get_origin(kind) in UNIONS else (kind,)


def item_type(kind: Any) -> Any:
    return get_args(kind)[0] if get_origin(kind) is list and get_args(kind) else Any


def is_plain(kind: Any) -> bool:
    """Whether the values of a type are the same in JSON and in Python."""
    base = get_origin(kind) or kind
    is_known = base is Any or base is bytes or base in UNIONS or base in JSON_TYPES
    return is_known and all(map(is_plain, get_args(kind)))


def fits(value: Any, kind: Any) -> bool:
    """Whether a value has a type. Types that JSON does not have are not checked."""
    if kind is Any or type(value) is kind:
        return True
    base = get_origin(kind) or kind
    if base in UNIONS:
        return any(fits(value, option) for option in get_args(kind))
    if base is list and type(value) is list:
        items = item_type(kind)
        return all(fits(item, items) for item in value)
    return base not in JSON_TYPES or type(value) is base or (base is float and type(value) is int)


def type_name(kind: Any) -> str:
    base = get_origin(kind) or kind
    if base in UNIONS:
        return " or ".join(map(type_name, get_args(kind)))
    return f"array of {type_name(item_type(kind))}" if base is list else JSON_TYPES.get(base, "any value")


def schema_of(kind: Any) -> dict[str, Any]:
    base = get_origin(kind) or kind
    if base in UNIONS:
        return {"anyOf": [schema_of(option) for option in get_args(kind)]}
    if base is list:
        return {"type": "array", "items": schema_of(item_type(kind))}
    return {"type": JSON_TYPES[base]} if base in JSON_TYPES else {}
