"""Columns whose rows are arrays of numpy.

In a row, an array comes back as an array and a list as a list. Since Arrow has lists for both, the items of a
vector have the name `ndarray`. An array with more dimensions is a struct with its shape, because the next row
may have another one. In Parquet files, both have the types that Ray gives them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import numpy

from ..._data.exact import is_list
from ..._data.tables import pa

VECTOR_ITEM = "ndarray"
TENSOR_FIELDS = ["tensor_data", "tensor_shape"]
NAME_KEY, SHAPE_KEY = b"ARROW:extension:name", b"ARROW:extension:metadata"
RAY_FIXED = (b"ray.data.arrow_tensor_v2", b"ray.data.arrow_tensor")
RAY_RAGGED = b"ray.data.arrow_variable_shaped_tensor"


def holds_arrays(kind: pa.DataType) -> bool:
    is_vector = is_list(kind) and kind.value_field.name == VECTOR_ITEM
    return is_vector or _is_struct(kind) or isinstance(kind, pa.FixedShapeTensorType)


def of_stack(stack: Any) -> pa.Array:
    """Copies an array whose first dimension counts the rows."""
    return _column(pa.array(stack.flatten()), numpy.tile(stack.shape[1:], (len(stack), 1)), None)


def of_arrays(arrays: Sequence[Any]) -> pa.Array:
    """Takes None for a null. Raises `ValueError` unless all arrays have equally many dimensions."""
    given = [it for it in arrays if it is not None]
    shapes = numpy.array([(0,) * given[0].ndim if it is None else it.shape for it in arrays], "int64")
    items = pa.array(numpy.concatenate([it.reshape(-1) for it in given]))
    return _column(items, shapes, pa.array([it is None for it in arrays]))


def arrays_of(column: pa.ChunkedArray) -> Any:
    """Returns one array if all rows have the same shape, and otherwise a list. Each can be changed."""
    data, shapes = _parts(column)
    items = data.flatten().to_numpy(zero_copy_only=False, writable=True)
    if (shape := _common_shape(data, shapes)) is not None:
        return items.reshape(len(data), *shape)
    rows = numpy.split(items, numpy.cumsum(data.value_lengths().fill_null(0).to_numpy())[:-1])
    triples = zip(rows, shapes.to_pylist(), data.is_valid().to_pylist())
    return [row.reshape(shape) if is_valid else None for row, shape, is_valid in triples]


def from_ray(table: pa.Table) -> pa.Table:
    """Converts the columns that have one of Ray's types for tensors."""
    for index, field in enumerate(table.schema):
        marks = field.metadata or {}
        if marks.get(NAME_KEY) not in (*RAY_FIXED, RAY_RAGGED):
            continue
        array = table.column(index).combine_chunks()
        is_null = array.is_null()
        if marks[NAME_KEY] == RAY_RAGGED:
            data, listed = array.flatten()
            known = listed.flatten().to_numpy().reshape(len(array) - array.null_count, _stated(field))
        else:
            data, known = array, numpy.array([_stated(field)], "int64")
        shapes = numpy.zeros((len(array), known.shape[1]), "int64")
        shapes[~is_null.to_numpy(zero_copy_only=False)] = known
        table = table.set_column(index, field.name, _column(data.flatten(), shapes, is_null))
    return table


def for_ray(table: pa.Table) -> pa.Table:
    """Undoes `from_ray`."""
    for index, field in enumerate(table.schema):
        if not holds_arrays(field.type) or isinstance(field.type, pa.FixedShapeTensorType):
            continue
        data, shapes = _parts(table.column(index))
        data = data.cast(pa.large_list(data.type.value_type))
        if (shape := _common_shape(data, shapes)) is not None:
            marks = {NAME_KEY: RAY_FIXED[0], SHAPE_KEY: json.dumps(shape)}
        else:
            marks = {NAME_KEY: RAY_RAGGED, SHAPE_KEY: str(max(len(it or ()) for it in shapes.to_pylist()))}
            data = pa.StructArray.from_arrays([data, shapes], ["data", "shape"], mask=data.is_null())
        table = table.set_column(index, pa.field(field.name, data.type, metadata=marks), data)
    return table


def _is_struct(kind: pa.DataType) -> bool:
    return bool(pa.types.is_struct(kind) and [field.name for field in kind] == TENSOR_FIELDS)


def _column(items: pa.Array, shapes: Any, is_null: pa.Array | None) -> pa.Array:
    """`shapes` is a matrix with a line for each row, which has zeros for a null."""
    count, dimensions = shapes.shape
    offsets = pa.array(numpy.concatenate([[0], numpy.cumsum(shapes.prod(axis=1))]), pa.int64())
    if dimensions == 1:
        kind = pa.large_list(pa.field(VECTOR_ITEM, items.type))
        return pa.LargeListArray.from_arrays(offsets, items, kind, mask=is_null)
    listed = pa.ListArray.from_arrays(numpy.arange(count + 1, dtype="int32") * dimensions, shapes.reshape(-1))
    data = pa.LargeListArray.from_arrays(offsets, items)
    return pa.StructArray.from_arrays([data, listed], TENSOR_FIELDS, mask=is_null)


def _parts(column: pa.ChunkedArray) -> tuple[pa.Array, pa.Array]:
    """Returns the items and the shape of each row, as lists."""
    array = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
    if _is_struct(array.type):
        data, shapes = array.flatten()
        return data, shapes
    if isinstance(array.type, pa.FixedShapeTensorType):
        return array.storage, pa.repeat(array.type.shape, len(array))
    lengths = array.value_lengths().cast(pa.int64())
    return array, pa.ListArray.from_arrays(numpy.arange(len(array) + 1, dtype="int32"), lengths)


def _common_shape(data: pa.Array, shapes: pa.Array) -> list[int] | None:
    if data.null_count or len(shapes.value_lengths().unique()) != 1:
        return None
    matrix = shapes.flatten().to_numpy().reshape(len(shapes), -1)
    return list(matrix[0].tolist()) if (matrix == matrix[0]).all() else None


def _stated(field: pa.Field) -> Any:
    """Returns the shape of a tensor, or the number of dimensions of a ragged one."""
    try:
        return json.loads(field.metadata[SHAPE_KEY])
    except ValueError:
        remedy = "write the file again with a present version of Ray"
        raise ValueError(f"the shape of `{field.name}` is a pickle, which could run code: {remedy}") from None
