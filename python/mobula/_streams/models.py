"""Makes instances of pydantic's models for `typed`, without importing pydantic.

msgspec converts their fields, as it does the fields of a dataclass. A model validates them only once, so that
its validators may change values. After that, the event has the names of the fields in place of their aliases.
"""

from __future__ import annotations

from functools import cache
from typing import Any, TypedDict, cast

import msgspec


def is_model(cls: Any) -> bool:
    is_root = getattr(cls, "__pydantic_root_model__", False)
    return isinstance(cls, type) and hasattr(cls, "model_validate") and not is_root


@cache
def fields_in_records(cls: Any) -> dict[str, Any]:
    """Returns the fields of a model by the names that they have in a record of a source."""
    takes_aliases, fields = cls.model_config.get("validate_by_alias", True), {}
    for name, field in cls.model_fields.items():
        alias = (takes_aliases and (field.validation_alias or field.alias)) or name
        if not isinstance(alias, str):
            raise TypeError(
                f"a table has one column for `{cls.__name__}.{name}`: give it a text as its alias"
            )
        fields[alias] = field
    return fields


def validated(cls: Any, record: dict[str, Any]) -> Any:
    """Makes an instance of a record of a source, in which a null stands for the default."""
    fields = fields_in_records(cls)
    given = {name: it for name, it in record.items() if it is not None or fields[name].is_required()}
    return cls.model_validate(msgspec.convert(given, _types(cls, True), str_keys=True, dec_hook=validated))


def values_of(model: Any) -> dict[str, Any]:
    """Returns its fields as they are, which `model_dump` need not do."""
    return {name: getattr(model, name) for name in type(model).model_fields}


def constructed(cls: Any, event: dict[str, Any]) -> Any:
    """Reverses `values_of`."""
    values = msgspec.convert(event, _types(cls, False), str_keys=True, dec_hook=constructed)
    return cls.model_construct(**values)


@cache
def _types(cls: Any, has_aliases: bool) -> Any:
    fields = fields_in_records(cls) if has_aliases else cls.model_fields
    return cast(Any, TypedDict)(
        cls.__name__, {name: it.annotation for name, it in fields.items()}, total=False
    )
