"""Tells whether a stored value could have been that of a field, as it must be if the field is renamed."""

from __future__ import annotations

from collections import deque
from typing import Any, get_args, get_origin

from .classes import UNIONS, is_model, is_record, is_root_model
from .model_types import field_types
from .names import Named

#: The types of one shape can be stored as each other.
SHAPES: dict[Any, str] = {
    type(None): "none",
    bool: "flag",
    str: "text",
    **dict.fromkeys([int, float], "number"),
    **dict.fromkeys([list, tuple, set, frozenset, deque, dict], "container"),
}


def may_hold(record: Any, field: str, stored: Any) -> bool:
    """False only if no value of this field of a dataclass or a model is stored in this shape.

    It does not look inside containers, whose classes may have changed in the same deploy.
    """
    while type(stored) is Named:
        stored = stored.content
    if type(stored) not in SHAPES or _may_be_converted(record, field):
        return True
    return _has_shape(field_types(record).get(field, Any), SHAPES[type(stored)])


def _has_shape(kind: Any, shape: str) -> bool:
    origin = get_origin(kind) or kind
    if origin in UNIONS:
        return any(_has_shape(it, shape) for it in get_args(kind))
    if is_record(origin) and not is_root_model(origin) and not _has_serializers(origin):
        return shape == "container"
    return not isinstance(origin, type) or SHAPES.get(origin, shape) == shape


def _may_be_converted(record: Any, field: str) -> bool:
    """pydantic lets a program store a field in any shape."""
    return _has_serializers(record) or (is_model(record) and bool(record.model_fields[field].metadata))


def _has_serializers(record: Any) -> bool:
    decorators = getattr(record, "__pydantic_decorators__", None)
    return decorators is not None and bool(decorators.field_serializers or decorators.model_serializers)
