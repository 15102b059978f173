"""Converts between Arrow's tables and the rows and batches that Ray's programs expect.

In a row, an array comes back as an array and a list as a list. Since Arrow has lists for both, the
items of a vector have the name `ndarray`. A row's array with more dimensions is a struct with its shape,
because the next row may have another one. A `Path` is a struct too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Callable

import numpy

from ..._data import arrays
from ..._data.exact import is_list
from ..._data.rows import Row
from ..._data.tables import as_column, columns_of, pa
from ..._data.values import as_numpy, copied

VECTOR_ITEM = "ndarray"
TENSOR_FIELDS = ["tensor_data", "tensor_shape"]
PATH = pa.struct({"pathlib_path": pa.string()})
# The types that come back from a batch with all their values.
SAFE_KINDS = (
    pa.types.is_string,
    pa.types.is_large_string,
    pa.types.is_binary,
    pa.types.is_large_binary,
    pa.types.is_boolean,
    pa.types.is_dictionary,
)
BATCH_FORMATS = ("default", "numpy", "pandas", "pyarrow")


def check_format(batch_format: str | None) -> None:
    if batch_format is not None and batch_format not in BATCH_FORMATS:
        raise ValueError(f"`batch_format` is one of {', '.join(BATCH_FORMATS)}, not {batch_format!r}")


def rows_of(table: pa.Table) -> list[dict[str, Any]]:
    columns = [_values_of(column) for column in table.columns]
    return [dict(zip(table.column_names, values)) for values in zip(*columns)]


def mapped_rows(table: pa.Table, function: Callable[[dict[str, Any]], Iterable[Any]]) -> pa.Table:
    """Returns the rows that each row becomes. A column that has only passed through keeps its data."""
    given = {name: _values_of(column) for name, column in zip(table.column_names, table.columns)}
    rows, origins = [], []
    for index in range(len(table)):
        row = Row("map", given, index)
        for result in function(dict(row.lent)):
            rows.append(row.taken(result) if isinstance(result, Mapping) and result else result)
            origins.append(index)

    def column(name: str, values: list[Any]) -> Any:
        has_passed = name in given and all(it is given[name][at] for it, at in zip(values, origins))
        return table[name].take(origins) if has_passed else _column_of(name, values)

    return pa.table({name: column(name, values) for name, values in columns_of(rows).items()})


def batch_of(table: pa.Table, batch_format: str | None) -> Any:
    if batch_format in ("pyarrow", None):
        return table
    has_objects = {field.name for field in table.schema if _has_objects(field.type)}
    plain = table.drop_columns(list(has_objects))
    if batch_format == "pandas":
        frame = arrays.to_pandas(plain.replace_schema_metadata())
        for name in has_objects:
            frame[name] = _objects(_values_of(table[name]))
        return frame[table.column_names]
    columns = {name: _stacked(_values_of(table[name])) for name in has_objects} | arrays.to_numpy(plain)
    return {name: columns[name] for name in table.column_names}


def table_of_rows(rows: Sequence[Any]) -> pa.Table:
    return pa.table({name: _column_of(name, values) for name, values in columns_of(rows).items()})


def table_of_batch(batch: Any, given: pa.Table | None = None) -> pa.Table:
    """Takes a batch as it is now. The columns that have only passed through from `given` keep their data."""
    if isinstance(batch, pa.Table):
        return batch
    if isinstance(batch, Mapping):
        return pa.table({name: _taken(name, values, given) for name, values in batch.items()})
    if type(batch).__module__.partition(".")[0] != "pandas" or batch.ndim != 2:
        forms = "a dictionary of columns, a data frame or a table of pyarrow"
        raise TypeError(f"a batch is {forms}, not {type(batch).__name__}")
    return pa.table({str(name): _taken(str(name), series, given) for name, series in batch.items()})


def joined(tables: Sequence[pa.Table]) -> pa.Table:
    """A column that some tables lack is null there, and numbers get the widest type."""
    filled = [table for table in tables if table.num_rows] or list(tables[:1])
    return pa.concat_tables(filled, promote_options="permissive") if filled else pa.table({})


def _has_objects(kind: pa.DataType) -> bool:
    is_vector = pa.types.is_list(kind) and kind.value_field.name == VECTOR_ITEM
    is_fixed = isinstance(kind, pa.FixedShapeTensorType) or pa.types.is_fixed_size_list(kind)
    return bool(is_vector or is_fixed or _is_tensor(kind) or kind == PATH)


def _is_tensor(kind: pa.DataType) -> bool:
    return bool(pa.types.is_struct(kind) and [field.name for field in kind] == TENSOR_FIELDS)


def _values_of(column: pa.ChunkedArray) -> list[Any]:
    kind = column.type
    if not _has_objects(kind):
        return list(column.to_pylist())
    array = column.combine_chunks()
    if kind == PATH:
        return [row and Path(*row.values()) for row in array.to_pylist()]
    if _is_tensor(kind):
        data, shapes = array.flatten()
        return [_vector(row, shape) for row, shape in zip(data, shapes.to_pylist())]
    if isinstance(kind, pa.FixedShapeTensorType):
        return [_vector(row, kind.shape) for row in array.storage]
    return [_vector(row, -1) for row in array]


def _vector(row: pa.ListScalar, shape: Any) -> Any:
    return row.values.to_numpy(zero_copy_only=False, writable=True).reshape(shape) if row.is_valid else None


def _stacked(values: list[Any]) -> Any:
    shapes = {getattr(value, "shape", None) for value in values}
    return numpy.stack(values) if len(shapes) == 1 and None not in shapes else _objects(values)


def _objects(values: list[Any]) -> Any:
    objects = numpy.empty(len(values), object)
    for index, value in enumerate(values):
        objects[index] = value
    return objects


def _taken(name: str, values: Any, given: pa.Table | None) -> Any:
    is_series = type(values).__name__ == "Series" and hasattr(values, "iloc")
    source = given.select([name]) if given is not None and name in given.column_names else None
    if source is not None and _has_passed(values, source, "pandas" if is_series else "numpy"):
        return source[name]
    # Arrow would share the memory of an array that the program changes later.
    column = (_column_of_series if is_series else _column_of)(name, copied(values))
    zone = None if source is None else getattr(source[name].type, "tz", None)
    if zone and isinstance(values, numpy.ndarray) and values.dtype.kind == "M" and hasattr(column.type, "tz"):
        # numpy has no time zones, so the function got these times in UTC.
        return column.cast(pa.timestamp(column.type.unit, zone))
    return column


def _has_passed(values: Any, source: pa.Table, batch_format: str) -> bool:
    """Whether these are the values of the one column of `source`, which converting them could change."""
    (field,), (column,) = source.schema, source.columns
    # The NaN of a data frame becomes null.
    if _is_safe(column) and not (batch_format == "pandas" and pa.types.is_floating(field.type)):
        return False
    lent = batch_of(source, batch_format)[field.name]
    if batch_format == "pandas":
        return bool(values.dtype == lent.dtype) and _is_same(_items_of(values), _items_of(lent))
    return _is_same(values, lent)


def _is_safe(values: pa.Array | pa.ChunkedArray) -> bool:
    """Whether all these values come back from a batch, in which lists are arrays."""
    kind = values.type
    if _has_objects(kind) or any(is_kind(kind) for is_kind in SAFE_KINDS):
        return True
    if is_list(kind):
        return all(_is_safe(it.flatten()) for it in getattr(values, "chunks", [values]))
    return (pa.types.is_integer(kind) or pa.types.is_floating(kind)) and not values.null_count


def _items_of(series: Any) -> Any:
    """Left to itself, pandas rounds nullable integers, and makes an object of each time with a zone."""
    return series.to_numpy(object if series.dtype.kind in "iu" else getattr(series.dtype, "base", None))


def _is_same(one: Any, other: Any) -> bool:
    """Compares at any depth, with NaN as equal to itself."""
    if type(one) is not type(other):
        return False
    if isinstance(one, numpy.ndarray):
        if (one.dtype, one.shape) != (other.dtype, other.shape):
            return False
        return (
            all(map(_is_same, one.flat, other.flat))
            if one.dtype == object
            else one.tobytes() == other.tobytes()
        )
    if isinstance(one, dict):
        return _is_same(list(one.items()), list(other.items()))
    if isinstance(one, (list, tuple)):
        return len(one) == len(other) and all(map(_is_same, one, other))
    return one is other or bool(one == other) or (one != one and other != other)


def _column_of_series(name: str, series: Any) -> Any:
    has_objects = series.dtype == object and any(isinstance(it, (numpy.ndarray, Path)) for it in series)
    return _column_of(name, list(series)) if has_objects else pa.array(series, from_pandas=True)


def _column_of(name: str, values: Any) -> Any:
    values = as_numpy(values)
    if isinstance(values, numpy.ndarray) and values.dtype != object and values.ndim > 1:
        # The next batch may have other shapes, as after padding.
        values = list(values)
    if isinstance(values, (list, tuple)) or (isinstance(values, numpy.ndarray) and values.dtype == object):
        values = [as_numpy(value) for value in values]
        given = [value for value in values if value is not None]
        if given and all(isinstance(value, numpy.ndarray) and value.ndim for value in given):
            return _array_column(values, given)
        if given and all(isinstance(value, Path) for value in given):
            return pa.array([value and (str(value),) for value in values], PATH)
    return as_column(name, values)


def _array_column(values: list[Any], given: list[Any]) -> pa.Array:
    items = pa.array(numpy.concatenate([value.reshape(-1) for value in given]))
    offsets = pa.array(numpy.cumsum([0, *(0 if it is None else it.size for it in values)]), pa.int32())
    is_null = pa.array([value is None for value in values])
    if all(value.ndim == 1 for value in given):
        return pa.ListArray.from_arrays(
            offsets, items, pa.list_(pa.field(VECTOR_ITEM, items.type)), mask=is_null
        )
    data = pa.ListArray.from_arrays(offsets, items)
    shapes = pa.array([None if value is None else value.shape for value in values], pa.list_(pa.int64()))
    return pa.StructArray.from_arrays([data, shapes], TENSOR_FIELDS, mask=is_null)
