"""The methods of a class with `@deployment`, whose arguments pydantic checks and converts."""

from __future__ import annotations

import dataclasses
import inspect
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterable, Iterator
from contextlib import suppress
from typing import Annotated, Any, cast, get_args, get_origin

from pydantic import BaseModel, PydanticUserError, TypeAdapter, ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import to_jsonable_python

from .._runtime.annotations import signature_of
from .answers import to_json
from .marks import HttpError
from .methods import Endpoint, invalid, item_type, options, resolved

STREAMS = (AsyncGenerator, AsyncIterator, Generator, Iterable, Iterator)
REFERENCE = "#/components/schemas/{model}"


class TypedEndpoint(Endpoint):
    def __init__(self, function: Callable[..., Any]) -> None:
        super().__init__(function)
        self.inner = inspect.unwrap(function)
        for name, parameter in signature_of(function).parameters.items():
            if self.types.get(name) is Any and isinstance(text := parameter.annotation, str):
                self._check_resolves(name, text)
            if isinstance(field := parameter.default, FieldInfo):
                self.types[name] = Annotated[self.types[name], field]
                if field.is_required():
                    del self.defaults[name]
        self.adapters = {name: self._adapter(name, kind) for name, kind in self.types.items()}
        answer_type = self._answer_type()
        #: What checks the result, if that is declared with a model.
        self.answer: TypeAdapter[Any] | None = None
        # A dataclass with an array has a form in JSON, although pydantic cannot check it.
        with suppress(PydanticUserError):
            self.answer = TypeAdapter(answer_type) if has_model(answer_type) else None
        #: The sole parameter, if it is a model and so takes the whole body.
        self.model: str | None = None
        if len(self.types) == 1 and field_names(*self.types.values()) is not None:
            (self.model,) = self.types

    def from_body(self, body: Any) -> dict[str, Any]:
        if self.model is None:
            return super().from_body(body)
        # The form `{"name": {...}}` is what the method took before its class had the decorator.
        is_wrapped = type(body) is dict and body.keys() == {self.model}
        if is_wrapped and self.model not in (field_names(self.types[self.model]) or ()):
            return dict(body)
        return {self.model: self._validated(self.model, body, path=[])}

    def from_call(self, call: Any) -> dict[str, Any]:
        fields = super().from_call(call)
        return fields if self.model is None or call[0] else self.from_body(fields)

    def from_text(self, name: str, text: str) -> Any:
        """Text stays text if the parameter takes that, as a date or a `Literal` may."""
        with suppress(KeyError, ValidationError):
            self.adapters[name].validate_json(json.dumps(text), strict=True)
            return text
        with suppress(ValueError):
            return json.loads(text)
        return text

    def default_values(self) -> dict[str, Any]:
        """A factory runs for each request, so that no two share a value."""
        return {
            name: default.get_default(call_default_factory=True)
            if isinstance(default, FieldInfo)
            else default
            for name, default in self.defaults.items()
        }

    def converted(self, name: str, value: Any) -> Any:
        is_converted = name == self.model and field_names(type(value)) is not None
        return value if is_converted or name not in self.adapters else self._validated(name, value, [name])

    def result(self, value: Any) -> Any:
        """Writes models as their schemas describe them: with aliases, and only with the declared fields."""
        if self.answer is None:
            is_bytes = isinstance(value, bytes)
            return value if is_bytes else to_jsonable_python(value, by_alias=True, fallback=to_json)
        try:
            checked = self.answer.validate_python(value, from_attributes=True)
        except ValidationError as error:
            field, reason = first_error(error, [])
            raise TypeError(
                f"the result of `{self.inner.__name__}` does not fit its type: {field}: {reason}"
            ) from None
        return self.answer.dump_python(checked, mode="json", by_alias=True)

    def unchecked(self) -> list[str]:
        return []

    def schemas(self) -> dict[str, Any]:
        inputs: list[Any] = [(name, "validation", adapter) for name, adapter in self.adapters.items()]
        # A result such as an array has a form in JSON, but no schema.
        with suppress(PydanticUserError):
            answer = TypeAdapter(self._answer_type())
            answer.json_schema(mode="serialization")
            inputs.append((None, "serialization", answer))
        found, named = TypeAdapter.json_schemas(inputs, ref_template=REFERENCE)
        properties = {name: found[name, "validation"] for name in self.types}
        for name, default in self.defaults.items():
            default = default.default if isinstance(default, FieldInfo) else default
            if isinstance(default, (str, int, float)):
                properties[name] = {**properties[name], "default": default}
        body = {**self.schema(), "properties": properties}
        if self.model is not None or self.takes_body:
            (body,) = properties.values()
        answer_schema = found.get((None, "serialization"), {})
        return {
            "schema": None if self.files else body,
            "answer": answer_schema,
            "schemas": named.get("$defs", {}),
        }

    def _validated(self, name: str, value: Any, path: list[str]) -> Any:
        try:
            return self.adapters[name].validate_python(value)
        except ValidationError as error:
            field, reason = first_error(error, path)
            raise (invalid(field, reason) if field else HttpError(422, reason)) from None

    def _adapter(self, name: str, kind: Any) -> TypeAdapter[Any]:
        if any(getattr(it, "__name__", "") == "UploadFile" for it in options(kind)):
            raise TypeError(f"`{name}` of `{self.inner.__name__}` must be `bytes` to take an upload")
        try:
            return TypeAdapter(kind)
        except PydanticUserError:
            remedy = "use a type that JSON can hold, such as a list, and convert it in the method"
            raise TypeError(f"`{name}` of `{self.inner.__name__}` cannot be a {kind}: {remedy}") from None

    def _check_resolves(self, name: str, text: str) -> None:
        """A parameter whose type cannot be found would silently go unchecked."""
        try:
            eval(text, vars(inspect.getmodule(self.inner)))
        except Exception as error:
            remedy = "define or import it at the top of the module"
            raise TypeError(
                f"the type of `{name}` of `{self.inner.__name__}` is unknown ({error}): {remedy}"
            ) from None

    def _answer_type(self) -> Any:
        kind = resolved(signature_of(self.function).return_annotation, self.inner)
        if self.is_stream:
            return get_args(kind)[0] if get_origin(kind) in STREAMS and get_args(kind) else Any
        return item_type(kind) if self.batch_max else kind


def first_error(error: ValidationError, path: list[str]) -> tuple[str, str]:
    """Returns its field and its reason. The value is left out, since it may be secret."""
    first = error.errors(include_url=False, include_input=False)[0]
    steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in [*path, *first["loc"]])
    return "".join(steps).lstrip("."), first["msg"]


def has_model(kind: Any) -> bool:
    return field_names(kind) is not None or any(map(has_model, get_args(kind)))


def field_names(kind: Any) -> set[str] | None:
    """The fields of a model or a dataclass, and None for any other type."""
    if get_origin(kind) is Annotated:
        return field_names(get_args(kind)[0])
    if get_origin(kind) is None and isinstance(kind, type) and issubclass(kind, BaseModel):
        return {field.alias or name for name, field in cast(Any, kind).model_fields.items()}
    return {field.name for field in dataclasses.fields(kind)} if dataclasses.is_dataclass(kind) else None
