"""Describes the class of events to the node. `features/streams/src/values/shape.rs` is the other side."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec import NODEFAULT
from msgspec import inspect as kinds

from .._runtime.notes import note
from .events import encode_event
from .models import fields_in_records, is_model

#: A `msgspec.Struct` of a script would reach the workers without its fields.
RECORDS = (kinds.DataclassType, kinds.TypedDictType)
SCALARS: dict[type, str] = {
    kinds.AnyType: "any",
    kinds.BoolType: "boolean",
    kinds.ByteArrayType: "bytes",
    kinds.BytesType: "bytes",
    kinds.DateType: "date",
    kinds.DecimalType: "decimal",
    kinds.FloatType: "float",
    kinds.IntType: "integer",
    kinds.StrType: "text",
    kinds.TimeDeltaType: "duration",
    kinds.TimeType: "text",
    kinds.UUIDType: "uuid",
}

#: The type of a value as the node reads it, such as `"text"` or `{"list": "text"}`.
Shape = str | dict[str, object]


class Description:
    """Raises `TypeError` unless every source can hold the values of the class."""

    def __init__(self, cls: Any) -> None:
        kind = kinds.type_info(cls) if isinstance(cls, type) else None
        #: The keys of an event.
        self.keys: frozenset[str]
        if isinstance(kind, RECORDS):
            self.keys = frozenset(it.name for it in kind.fields)
        elif kind is not None and is_model(cls):
            self.keys = frozenset(cls.model_fields)
        else:
            raise TypeError(f"`typed` takes a dataclass, a TypedDict or a model of pydantic, not {cls!r}")
        #: The class, and the classes of the records within it.
        self.classes: list[type] = []
        self._open: list[type] = []
        self.shape = self._shape(kind, cls.__name__)

    def _shape(self, kind: kinds.Type, name: str) -> Shape:
        if type(kind) in SCALARS:
            return SCALARS[type(kind)]
        if isinstance(kind, kinds.Metadata):
            return self._shape(kind.type, name)
        if isinstance(kind, kinds.DateTimeType):
            return "local_time" if kind.tz is False else "time"
        if isinstance(kind, kinds.EnumType):
            return _choice([it.value for it in kind.cls], name)
        if isinstance(kind, kinds.LiteralType):
            return _choice(kind.values, name)
        if isinstance(kind, kinds.UnionType):
            return {"optional": self._shape(_besides_none(kind, name), name)}
        if isinstance(kind, kinds.CollectionType):
            return {"list": self._shape(kind.item_type, name)}
        if isinstance(kind, kinds.TupleType):
            return {"tuple": [self._shape(it, name) for it in kind.item_types]}
        if isinstance(kind, kinds.DictType):
            return {"map": self._shape(kind.value_type, name)}
        if isinstance(kind, RECORDS) or (isinstance(kind, kinds.CustomType) and is_model(kind.cls)):
            return {"record": self._fields(kind, name)}
        raise TypeError(f"no source has values for the type of `{name}`: use plain values and dataclasses")

    def _fields(self, kind: Any, name: str) -> list[dict[str, Any]]:
        if kind.cls in self._open:
            raise TypeError(f"`{name}` contains its own class, which no table can hold: declare it as `Any`")
        self.classes.append(kind.cls)
        self._open.append(kind.cls)
        if is_model(kind.cls):
            fields = [self._model_field(*it, name) for it in fields_in_records(kind.cls).items()]
        else:
            fields = [self._field(it, kind, f"{name}.{it.name}") for it in kind.fields]
        self._open.pop()
        return fields

    def _field(self, field: kinds.Field, record: kinds.Type, name: str) -> dict[str, Any]:
        if isinstance(record, kinds.TypedDictType) and not field.required:
            raise TypeError(f"a table has `{name}` in every row: make it required and `Optional`")
        shape, default = self._shape(field.type, name), _default_of(field, name)
        if default not in (None, "null"):
            _note_hidden_null(shape, name)
        return {"name": field.name, "shape": shape, "default": default}

    def _model_field(self, alias: str, field: Any, record: str) -> dict[str, Any]:
        """The model adds its defaults itself, since it does not validate them."""
        name, factory = f"{record}.{alias}", field.default_factory
        if factory is not None and not getattr(field, "default_factory_takes_validated_data", False):
            _constant(factory, name)
        shape = self._shape(kinds.type_info(field.annotation), name)
        if not field.is_required() and (factory is not None or field.default is not None):
            _note_hidden_null(shape, name)
        return {"name": alias, "shape": shape, "default": None if field.is_required() else "null"}


def _default_of(field: kinds.Field, name: str) -> str | None:
    """The node adds the defaults, because msgspec misreads those of a dataclass that was pickled."""
    if field.default_factory is NODEFAULT:
        return None if field.default is NODEFAULT else encode_event(field.default)
    return encode_event(_constant(field.default_factory, name))


def _note_hidden_null(shape: Any, name: str) -> None:
    """Warns of a field with a default whose type promises that it can also be `None`."""
    if isinstance(shape, dict) and "optional" in shape:
        note(
            f"`{name}` gets its default for a null too, because tables cannot tell that from a missing "
            "field: to keep nulls, make its default `None`, and otherwise remove `Optional`"
        )


def _constant(factory: Any, name: str) -> Any:
    if (default := factory()) != factory():
        raise TypeError(f"the default of `{name}` varies, so a restart would change events: make it constant")
    return default


def _besides_none(union: kinds.UnionType, name: str) -> kinds.Type:
    first, *others = (it for it in union.types if not isinstance(it, kinds.NoneType))
    if others:
        raise TypeError(f"CSV could not tell the types of `{name}` apart: declare one, or `Any`")
    return first


def _choice(values: Iterable[object], name: str) -> Shape:
    types = set(map(type, values))
    shape = {frozenset([str]): "text", frozenset([int]): "integer"}.get(frozenset(types - {type(None)}))
    if shape is None:
        raise TypeError(f"the choices of `{name}` must be all text or all whole numbers")
    return {"optional": shape} if type(None) in types else shape
