"""Converts between Arrow's tables and the rows and batches that Ray's programs expect.

A `Path` is a struct with its text. Any other value that Arrow cannot hold is a struct with its pickle. Where
a conversion of Ray loses something, the conversion here does too, and warns.
"""

from __future__ import annotations

import pickle
import warnings
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from math import isnan, nan
from pathlib import Path
from typing import Any

import numpy

from ..._data import exact
from ..._data.described import PipelineWarning
from ..._data.tables import pa
from ..._data.values import as_numpy
from ..._runtime import by_value
from . import _tensors
from .context import DataContext

PATH = pa.struct({"pathlib_path": pa.string()})
OBJECT = pa.struct({"pickled_object": pa.large_binary()})
# The metadata of a column from `from_pandas`. As in Ray, it keeps its type until a function gets it.
DTYPE_KEY = b"mobula.dtype"
BATCH_FORMATS = ("default", "numpy", "pandas", "pyarrow")
MISFITS = (pa.ArrowException, TypeError, ValueError, OverflowError)


class WrongResult(ValueError, TypeError):
    """A value is no row or no batch."""


def check_format(batch_format: str | None) -> None:
    if batch_format is not None and batch_format not in BATCH_FORMATS:
        raise ValueError(f"`batch_format` is one of {', '.join(BATCH_FORMATS)}, not {batch_format!r}")


def without_pickles(table: pa.Table) -> pa.Table:
    """Refuses the objects in a table from outside, since to unpickle them could run any code."""
    for field in table.schema:
        if _is_like_pickles(field.type) or (field.metadata or {}).get(_tensors.NAME_KEY, b"").endswith(
            b"_object"
        ):
            remedy = "convert them to texts, numbers, lists, dictionaries or arrays"
            raise ValueError(f"`{field.name}` has pickled objects, which no file may hold: {remedy}")
    return table


def rows_of(table: pa.Table) -> list[dict[str, Any]]:
    names, columns = table.column_names, list(map(_row_values, table.schema, table.columns))
    return [dict(zip(names, values)) for values in zip(*columns)] or [{} for _ in range(len(table))]


def values_of(column: pa.ChunkedArray) -> list[Any]:
    if _tensors.holds_arrays(column.type):
        return list(_tensors.arrays_of(column))
    if column.type == PATH:
        return [row and Path(*row.values()) for row in column.to_pylist()]
    if column.type == OBJECT:
        return [row and pickle.loads(*row.values()) for row in column.to_pylist()]
    if not column.null_count and (pa.types.is_integer(column.type) or column.type == pa.float64()):
        return list(column.to_numpy().tolist())
    return list(column.to_pylist())


def batch_of(table: pa.Table, batch_format: str | None) -> Any:
    if batch_format is None:
        batch_format = "pandas" if any(map(_dtype_of, table.schema)) else "pyarrow"
    if batch_format == "pyarrow":
        return without_dtypes(table)
    if batch_format != "pandas":
        return {field.name: _array_of(field, column) for field, column in zip(table.schema, table.columns)}
    import pandas

    columns = {field.name: _series_of(field, column) for field, column in zip(table.schema, table.columns)}
    return pandas.DataFrame(columns, index=pandas.RangeIndex(len(table)))


def table_of_rows(rows: Sequence[Mapping[str, Any]]) -> pa.Table:
    """A key that some rows lack is null there."""
    names = dict.fromkeys(name for row in rows for name in row)
    return _table_of({name: [row.get(name) for row in rows] for name in names})


def table_of_batch(batch: Any) -> pa.Table:
    """Takes a batch as it is now, since the program may change its arrays later."""
    if isinstance(batch, (pa.Table, pa.RecordBatch)):
        return pa.table(batch) if isinstance(batch, pa.RecordBatch) else batch
    if not isinstance(batch, Mapping) and not is_pandas(batch, "DataFrame"):
        forms = "a dictionary of columns, a data frame or a table of pyarrow"
        raise WrongResult(f"a batch is {forms}, not {type(batch).__name__}")
    for name, values in batch.items():
        if isinstance(values, (str, bytes, Mapping)) or not hasattr(values, "__len__"):
            raise WrongResult(f"`{name}` is a single value, but a batch has a list or an array for its rows")
    return _table_of({str(name): values for name, values in batch.items()})


def table_of_frame(frame: Any) -> pa.Table:
    """Like `table_of_batch`, but the columns remember their types in pandas."""
    table = table_of_batch(frame)
    fields = [
        field if hasattr(dtype, "pyarrow_dtype") else field.with_metadata({DTYPE_KEY: str(dtype)})
        for field, dtype in zip(table.schema, frame.dtypes)
    ]
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields))


def without_dtypes(table: pa.Table) -> pa.Table:
    """Makes the columns forget their types in pandas."""
    fields = [field.remove_metadata() if _dtype_of(field) else field for field in table.schema]
    has_dtypes = any(map(_dtype_of, table.schema))
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields)) if has_dtypes else table


def column_of(values: Any) -> Any:
    values = as_numpy(values)
    if isinstance(values, (pa.Array, pa.ChunkedArray)):
        return values
    is_series = is_pandas(values, "Series")
    may_pickle = DataContext.get_current().enable_fallback_to_arrow_object_ext_type is not False
    with suppress(*MISFITS if may_pickle else ()):
        if isinstance(values, numpy.ndarray) and values.ndim > 1:
            return _tensors.of_stack(values)
        if isinstance(values, numpy.ndarray) and values.dtype == "datetime64[D]":
            values = values.astype("datetime64[s]")
        if hasattr(values, "dtype") and values.dtype != object:
            return pa.array(values.copy(), from_pandas=is_series)
        return _column_of_objects(list(values), is_series)
    return pickled(values)


def pickled(values: Iterable[Any]) -> pa.Array:
    return pa.array([None if it is None else (by_value.dumps(it),) for it in values], OBJECT)


def joined(tables: Sequence[pa.Table]) -> pa.Table:
    """A column that some tables lack is null there. Numbers get the widest type, and a mixture is pickled."""
    filled = [it for it in tables if len(it)] or [it for it in tables if it.num_columns][:1]
    if len(filled) < 2:
        return filled[0] if filled else pa.table({})
    if not any(it.num_columns for it in filled):
        return pa.table({"rows": pa.nulls(sum(map(len, filled)))}).select([])
    with suppress(*MISFITS):
        return pa.concat_tables(filled, promote_options="permissive")
    names = dict.fromkeys(name for table in filled for name in table.column_names)
    return _table_of({name: _joined_column(filled, name) for name in names})


def is_pandas(value: Any, kind: str) -> bool:
    return any(it.__name__ == kind and it.__module__.startswith("pandas") for it in type(value).__mro__)


def warn_of_loss(loss: str, remedy: str) -> None:
    warnings.warn(f"as in Ray, {loss}: to prevent that, {remedy}", PipelineWarning, stacklevel=2)


def _table_of(values: Mapping[str, Any]) -> pa.Table:
    """Texts whose gaps are NaN, as those of pandas are, stay texts that can be grouped and written."""
    table = pa.table({name: column_of(it) for name, it in values.items()})
    for index, (name, own) in enumerate(values.items()):
        if table.field(index).type == OBJECT and len(table) and all(map(_is_text_or_gap, own)):
            has_none = any(it is None for it in own)
            field = pa.field(name, pa.string(), metadata=None if has_none else {DTYPE_KEY: "str"})
            table = table.set_column(index, field, pa.array(list(own), pa.string(), from_pandas=True))
    return table


def _is_text_or_gap(value: Any) -> bool:
    return value is None or type(value) is str or (isinstance(value, float) and isnan(value))


def _joined_column(tables: Sequence[pa.Table], name: str) -> Any:
    parts = [pa.table({name: it[name] if name in it.column_names else pa.nulls(len(it))}) for it in tables]
    with suppress(*MISFITS):
        return pa.concat_tables(parts, promote_options="permissive")[name]
    return [value for part in parts for value in values_of(part[name])]


def _column_of_objects(values: list[Any], is_series: bool) -> pa.Array:
    first = as_numpy(next((it for it in values if it is not None), None))
    if isinstance(first, (numpy.ndarray, numpy.generic)):
        values = [as_numpy(it) for it in values]
    if isinstance(first, numpy.ndarray):
        if first.ndim and all(it is None or isinstance(it, numpy.ndarray) for it in values):
            return _tensors.of_arrays(values)
        values = [it[()] if isinstance(it, numpy.ndarray) else it for it in values]
    if isinstance(first, Path) and all(it is None or isinstance(it, Path) for it in values):
        return pa.array([it and (str(it),) for it in values], PATH)
    column = pa.array(values, from_pandas=True) if is_series else exact.inferred(values)
    if isinstance(first, datetime) and not (is_series or column.null_count):
        return _as_rays_times(column)
    # A dictionary must not pass for a pickle.
    return pickled(values) if _is_like_pickles(column.type) else column


def _as_rays_times(column: pa.Array) -> pa.Array:
    """Ray drops the time zone, and takes the coarsest unit that is exact."""
    if column.type.tz:
        warn_of_loss("times lose their zone and become UTC", 'use `batch_format="pyarrow"` or "pandas"')
    for unit in ("s", "ms", "us"):
        with suppress(pa.ArrowInvalid):
            return column.cast(pa.timestamp(unit))
    return column.cast(pa.timestamp("ns"))


def _is_like_pickles(kind: pa.DataType) -> bool:
    """Whether a cast, or taking a part of such a column, could give the type `OBJECT`."""
    return f"{OBJECT[0].name}:" in str(kind)


def _has_objects(kind: pa.DataType) -> bool:
    return kind in (PATH, OBJECT) or _tensors.holds_arrays(kind)


def _dtype_of(field: pa.Field) -> str:
    return str((field.metadata or {}).get(DTYPE_KEY, b"").decode())


def _row_values(field: pa.Field, column: pa.ChunkedArray) -> list[Any]:
    """The gaps of a data frame are NaN or NaT, unless its type has a null."""
    if not (column.null_count and _dtype_of(field)):
        return values_of(column)
    if _dtype_of(field) == "str":
        return [nan if it is None else it for it in column.to_pylist()]
    import pandas

    return [None if it is pandas.NA else it for it in pandas.Series(_series_of(field, column)).tolist()]


def _array_of(field: pa.Field, column: pa.ChunkedArray) -> Any:
    if column.null_count and _dtype_of(field) == "str":
        return _objects(_row_values(field, column))
    if _has_objects(column.type):
        values = _tensors.arrays_of(column) if _tensors.holds_arrays(column.type) else values_of(column)
        return _objects(values) if isinstance(values, list) else values
    if pa.types.is_null(column.type):
        return numpy.full(len(column), numpy.nan, "float32")
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    array = column.to_numpy()
    if array.dtype.kind == "f" and pa.types.is_integer(column.type) and (abs(array) >= 2**53).any():
        warn_of_loss(
            f"the integers of `{field.name}` are rounded, because it has nulls",
            'use `batch_format="pyarrow"`',
        )
    return array if array.flags.writeable else array.copy()


def _series_of(field: pa.Field, column: pa.ChunkedArray) -> Any:
    import pandas

    stated = _dtype_of(field)
    if _has_objects(field.type) or stated == "object":
        return pandas.Series(_objects(values_of(column)), dtype=object)
    is_plain = pa.types.is_null(field.type) or pa.types.is_dictionary(field.type)
    if is_plain or isinstance(field.type, pa.BaseExtensionType):
        return column.to_pandas()
    if stated and hasattr(dtype := pandas.api.types.pandas_dtype(stated), "__from_arrow__"):
        return dtype.__from_arrow__(column)
    if stated or not DataContext.get_current().enable_arrow_backed_pandas_conversion:
        return column.to_pandas()
    return pandas.arrays.ArrowExtensionArray(column)


def _objects(values: list[Any]) -> Any:
    objects = numpy.empty(len(values), object)
    for index, value in enumerate(values):
        objects[index] = value
    return objects
