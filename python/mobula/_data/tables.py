"""Makes pyarrow tables of what programs have: dictionaries, arrays, lists of rows and data frames."""

from __future__ import annotations

import datetime
import math
import sys
from collections.abc import Mapping, Sequence
from typing import Any

try:
    import pyarrow as pa
except ModuleNotFoundError:
    _REMEDY = "install it on every node, or add it to the packages of the `mobula.Env`"
    raise ModuleNotFoundError(f"pipelines need pyarrow: {_REMEDY}", name="pyarrow") from None

from . import exact
from .values import as_numpy

__all__ = [
    "as_array",
    "as_column",
    "as_schema",
    "as_table",
    "columns_of",
    "encode",
    "joined",
    "pa",
]

_TYPES = {
    str: "string",
    "str": "string",
    "text": "string",
    int: "int64",
    "int": "int64",
    float: "float64",
    "float": "float64",
    bool: "bool",
    bytes: "binary",
    datetime.date: "date32",
    "date": "date32",
    datetime.datetime: "timestamp[us]",
    "datetime": "timestamp[us]",
}


def as_schema(types: Any) -> pa.Schema:
    """Takes a schema, or a dictionary whose values are types of pyarrow, their names, or types of Python."""
    if isinstance(types, pa.Schema):
        return types
    if not isinstance(types, Mapping):
        raise TypeError("give the types as a schema of pyarrow, or as in `{'count': int, 'name': str}`")
    fields = []
    for name, kind in types.items():
        try:
            fields.append(
                (name, kind if isinstance(kind, pa.DataType) else pa.type_for_alias(_TYPES.get(kind, kind)))
            )
        except (TypeError, ValueError):
            raise TypeError(
                f"{kind!r} is no type for `{name}`; use one of pyarrow, such as `pa.int32()`"
            ) from None
    return pa.schema(fields)


def as_table(value: Any, schema: pa.Schema | None = None) -> pa.Table:
    """The columns in `schema` get its types, and are null where they are missing."""
    if isinstance(value, list):
        value = columns_of(value)
    if isinstance(value, Mapping):
        types = dict(zip(schema.names, schema.types)) if schema else {}
        value = pa.table({name: as_column(name, it, types.get(name)) for name, it in value.items()})
    elif type(value).__module__.partition(".")[0] == "pandas":
        is_data = any(name is not None and name not in value.columns for name in value.index.names)
        value = pa.Table.from_pandas(value, preserve_index=is_data)
    elif not isinstance(value, pa.Table):
        if not hasattr(value, "__arrow_c_stream__"):
            raise TypeError(f"return a table or a dictionary of columns, not {type(value).__name__}")
        value = pa.table(value)
    for field in schema or ():
        if field.name not in value.column_names:
            value = value.append_column(field, pa.nulls(value.num_rows, field.type))
        elif field.metadata or value.schema.field(field.name).type != field.type:
            column = as_column(field.name, value[field.name], field.type)
            value = value.set_column(value.column_names.index(field.name), field, column)
    return value


def columns_of(rows: Sequence[Any]) -> dict[str, list[Any]]:
    """A key that some rows lack is null there."""
    for row in rows:
        if not isinstance(row, Mapping):
            raise TypeError(f"a row must be a dictionary, not {type(row).__name__}")
    names = dict.fromkeys(name for row in rows for name in row)
    return {name: [row.get(name) for row in rows] for name in names}


def as_column(name: str, values: Any, kind: pa.DataType | None = None) -> Any:
    if isinstance(values, (str, bytes, int, float)):
        raise TypeError(f"`{name}` is a single value; a stage gets many rows, so return a list for them")
    try:
        if kind is not None and isinstance(values, (list, tuple)):
            return exact.convert(values, kind)
        if kind is not None and type(values).__name__ == "ndarray" and values.dtype == object:
            return exact.convert(values.tolist(), kind)
        column = values if isinstance(values, (pa.Array, pa.ChunkedArray)) else as_array(values)
        # Parquet has no objects without keys. The column gets its type from later rows.
        column = pa.nulls(len(column)) if column.type == pa.struct([]) else column
        return column if kind is None else exact.cast(column, kind)
    except (pa.ArrowException, TypeError, OverflowError) as error:
        raise TypeError(f"the column `{name}` cannot be stored: {error}") from None


def as_array(values: Any) -> Any:
    """A matrix becomes a column of vectors, and an array with more dimensions one of tensors."""
    values = as_numpy(values)
    if isinstance(values, (list, tuple)):
        rows = [as_numpy(row) for row in values] if "torch" in sys.modules else values
        return nested(rows) if any(getattr(row, "ndim", 0) > 1 for row in rows) else exact.inferred(rows)
    if getattr(values, "ndim", 1) < 2:
        return pa.array(values)
    flat, shape = pa.array(values.reshape(-1)), values.shape[1:]
    vectors = pa.FixedSizeListArray.from_arrays(flat, math.prod(shape))
    if len(shape) == 1:
        return vectors
    return pa.ExtensionArray.from_storage(pa.fixed_shape_tensor(flat.type, shape), vectors)


def nested(arrays: Sequence[Any]) -> pa.Array:
    """Turns arrays, which may differ in their lengths, into lists of lists."""

    def split(array: Any) -> Any:
        return [split(part) for part in array] if getattr(array, "ndim", 0) > 1 else array

    return pa.array([split(array) for array in arrays])


def encode(table: pa.Table) -> memoryview:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return memoryview(sink.getvalue())


def joined(tables: Sequence[pa.Table]) -> pa.Table:
    """Joins the batches of a pipeline.

    Its types only widen, so the last batch has the types of all batches.
    """
    schema = tables[-1].schema
    return pa.concat_tables([it if it.schema.equals(schema) else _widened(it, schema) for it in tables])


def _widened(table: pa.Table, schema: pa.Schema) -> pa.Table:
    def column(field: pa.Field) -> Any:
        if field.name not in table.column_names:
            return pa.nulls(table.num_rows, field.type)
        values = table[field.name]
        if isinstance(values.type, pa.FixedShapeTensorType) and values.type != field.type:
            return pa.array(values.combine_chunks().to_numpy_ndarray().tolist(), field.type)
        if pa.types.is_nested(values.type) and values.type != field.type:
            return pa.array(values.to_pylist(), field.type)
        return values.cast(field.type)

    return pa.Table.from_arrays([column(field) for field in schema], schema=schema)
