"""Converts between the columns of a pipeline and the columns of a table, exactly or not at all (LK-3)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from ..tables import as_column, pa

REMEDY = "convert it in a stage, and state its type in the `schema` of that stage"
#: The metadata of a column for which null would be the wrong way to leave a value out.
HAS_DEFAULT = {b"mobula.default": b""}
TEXTS = (pa.string(), pa.large_string(), pa.string_view())
BYTES = (pa.binary(), pa.large_binary(), pa.binary_view())
LISTS = (pa.ListType, pa.LargeListType, pa.FixedSizeListType)


def for_reading(schema: pa.Schema, names: list[str] | None) -> pa.Schema:
    """Leaves out what only this table can use, such as the ids of its fields."""
    for name in names or ():
        _check_name(name, schema)
    views = {pa.string_view(): pa.string(), pa.binary_view(): pa.binary()}

    def plain(kind: pa.DataType) -> pa.DataType:
        return next((it for view, it in views.items() if kind == view), kind)

    return pa.schema([(name, _replaced(schema.field(name).type, plain)) for name in names or schema.names])


def for_writing(
    schema: pa.Schema, stored_type: Callable[[pa.DataType], pa.DataType | None], title: str
) -> pa.Schema:
    """The columns of a new table."""

    def column(field: pa.Field) -> pa.Field:
        def replace(kind: pa.DataType) -> pa.DataType:
            if (stored := stored_type(kind)) is not None:
                return stored
            if pa.types.is_null(kind):
                remedy = "state it in the `schema` of the last stage"
                raise ValueError(f"the column `{field.name}` has no values that show its type; {remedy}")
            raise ValueError(f"{title} has no type for the {kind} in the column `{field.name}`; {REMEDY}")

        return pa.field(field.name, _replaced(field.type, replace))

    return pa.schema(map(column, schema))


def common_type(kind: pa.DataType) -> pa.DataType | None:
    """The type for such values among the types that Delta Lake and Iceberg both have."""
    if isinstance(kind, pa.BaseExtensionType):
        return _replaced(kind.storage_type, common_type)
    if pa.types.is_dictionary(kind):
        return common_type(kind.value_type)
    if isinstance(kind, LISTS):
        return pa.list_(kind.value_type)
    if pa.types.is_unsigned_integer(kind):
        return {8: pa.int16(), 16: pa.int32()}.get(kind.bit_width, pa.int64())
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    if pa.types.is_decimal(kind):
        return pa.decimal128(kind.precision, kind.scale) if 0 <= kind.scale <= kind.precision <= 38 else None
    if pa.types.is_float16(kind):
        return pa.float32()
    family = _family(kind)
    if family in ("integer", "float", "bool", "struct", "map"):
        return kind
    return {"text": pa.string(), "bytes": pa.binary(), "date": pa.date32()}.get(family)


def check_fit(given: pa.Schema, wanted: pa.Schema) -> None:
    """Refuses columns that a table lacks, and types whose conversion would change their meaning."""
    for field in wanted:
        if field.metadata == HAS_DEFAULT and field.name not in given.names:
            raise ValueError(f"the column `{field.name}` has a default, which is not applied; add its values")
    for field in given:
        _check_name(field.name, wanted, "; leave it out, or add it to the table first")
        if not _fits(field.type, kind := wanted.field(field.name).type):
            raise ValueError(f"the column `{field.name}` is {field.type}, but {kind} in the table; {REMEDY}")


def check_partitions(schema: pa.Schema, names: list[str]) -> None:
    """The values of a partition are stored as text, which is exact only for some types."""
    if set(names) >= set(schema.names):
        raise ValueError("`partition_by` must leave at least one column for the files")
    for name in names:
        _check_name(name, schema)
        if _family(kind := schema.field(name).type) not in ("integer", "text", "bool", "date"):
            raise ValueError(f"`{name}` is {kind}; partition by integers, text, booleans or dates")


@contextmanager
def stream(tables: Iterable[pa.Table], schema: pa.Schema) -> Iterator[pa.RecordBatchReader]:
    """Gives the rows that schema. A column that they lack is null."""

    def column(table: pa.Table, field: pa.Field) -> Any:
        is_given = field.name in table.column_names
        values = table[field.name] if is_given else pa.nulls(table.num_rows)
        if not field.nullable and values.null_count:
            raise ValueError(f"the table needs a value of `{field.name}` in every row")
        return as_column(field.name, values, field.type)

    converted = (pa.table([column(table, it) for it in schema], schema=schema) for table in tables)
    with reader((batch for table in converted for batch in table.to_batches()), schema) as rows:
        yield rows


@contextmanager
def reader(batches: Iterable[pa.RecordBatch], schema: pa.Schema) -> Iterator[pa.RecordBatchReader]:
    """Raises an error of the batches itself, which a package in Rust would turn into text with its trace."""
    errors: list[BaseException] = []

    def watched() -> Iterator[pa.RecordBatch]:
        try:
            yield from batches
        except (Exception, KeyboardInterrupt) as error:
            errors.append(error)
            raise

    try:
        yield pa.RecordBatchReader.from_batches(schema, watched())
    except Exception:
        if errors:
            raise errors[0] from None
        raise


def gathered(tables: Iterable[pa.Table], size_bytes: int) -> Iterator[pa.Table]:
    """Joins tables until they have that size."""
    parts, filled = [], 0
    for table in tables:
        parts.append(table)
        filled += table.nbytes
        if filled >= size_bytes:
            yield pa.concat_tables(parts)
            parts, filled = [], 0
    if any(it.num_rows for it in parts):
        yield pa.concat_tables(parts)


def _check_name(name: str, schema: pa.Schema, remedy: str = "") -> None:
    if name not in schema.names:
        raise ValueError(f"the table has no column `{name}`, only {', '.join(schema.names)}{remedy}")


def _replaced(kind: pa.DataType, replace: Callable[[Any], Any]) -> pa.DataType:
    """Replaces the parts of a type, and then the whole. Fields become nullable and lose their metadata."""
    if pa.types.is_struct(kind):
        kind = pa.struct([(it.name, _replaced(it.type, replace)) for it in kind])
    elif pa.types.is_map(kind):
        kind = pa.map_(_replaced(kind.key_type, replace), _replaced(kind.item_type, replace))
    elif pa.types.is_large_list(kind):
        kind = pa.large_list(_replaced(kind.value_type, replace))
    elif isinstance(kind, LISTS):
        kind = pa.list_(_replaced(kind.value_type, replace), getattr(kind, "list_size", -1))
    return replace(kind)


def _fits(given: pa.DataType, wanted: pa.DataType) -> bool:
    """Whether a cast keeps each value or fails, but never rounds it or reads it as something else."""
    if isinstance(given, pa.FixedShapeTensorType) and isinstance(wanted, pa.FixedShapeTensorType):
        return bool(given == wanted)
    given, wanted = _decoded(given), _decoded(wanted)
    families = _family(given), _family(wanted)
    if families == ("struct", "struct"):
        types = {it.name: it.type for it in wanted}
        return all(it.name in types and _fits(it.type, types[it.name]) for it in given)
    if families == ("map", "map"):
        return _fits(given.key_type, wanted.key_type) and _fits(given.item_type, wanted.item_type)
    if families == ("list", "list"):
        return _fits(given.value_type, wanted.value_type)
    if families == ("float", "float"):
        return bool(given.bit_width <= wanted.bit_width)
    numbers = [("integer", "float"), ("integer", "decimal"), ("float", "integer")]
    return families[0] in ("null", families[1]) or families in numbers


def _decoded(kind: pa.DataType) -> pa.DataType:
    if isinstance(kind, pa.BaseExtensionType):
        return kind.storage_type
    return kind.value_type if pa.types.is_dictionary(kind) else kind


def _family(kind: pa.DataType) -> str:
    """Types of a family differ only in their range, their precision or their layout."""
    if pa.types.is_timestamp(kind):
        return "instant" if kind.tz else "local time"
    families = {
        "text": kind in TEXTS,
        "bytes": kind in BYTES or pa.types.is_fixed_size_binary(kind),
        "integer": pa.types.is_integer(kind),
        "float": pa.types.is_floating(kind),
        "decimal": pa.types.is_decimal(kind),
        "date": pa.types.is_date(kind),
        "time": pa.types.is_time(kind),
        "duration": pa.types.is_duration(kind),
        "struct": pa.types.is_struct(kind),
        "map": pa.types.is_map(kind),
        "list": isinstance(kind, LISTS),
    }
    return next((name for name, is_of in families.items() if is_of), str(kind))
