"""Shows the columns of a table as arrays of numpy or PyTorch, or as a data frame."""

from __future__ import annotations

from typing import Any

from .exact import is_list
from .tables import pa

# The metadata of a column whose bytes are arrays, as in `uint8 224 224 3`.
ARRAY_KEY = b"mobula.array"
# A float holds every integer up to this one.
EXACT_MAX = 1 << 53


def to_pandas(table: pa.Table) -> Any:
    """Integers that floats would round get a nullable type, or are objects inside of lists and structs."""
    frame = table.to_pandas()
    for name, column in zip(table.column_names, table.columns):
        if name in frame and _would_round(column) and frame[name].dtype in (float, object):
            exact = column.to_pandas(integer_object_nulls=True)
            kind = {pa.int64(): "Int64", pa.uint64(): "UInt64"}.get(column.type, "object")
            frame[name] = exact.astype(kind).array
    return frame


def values_of(field: pa.Field, column: pa.ChunkedArray) -> list[Any]:
    """Returns the value of each row. Pixels, tensors and lists of `float32` are arrays of numpy."""
    array = _joined(column)
    is_tensor = ARRAY_KEY in (field.metadata or {}) or isinstance(field.type, pa.FixedShapeTensorType)
    if is_tensor and (tensors := _stacked(field, array)) is not None:
        return list(tensors)
    if is_list(field.type) and field.type.value_type == pa.float32():
        return [row.values.to_numpy(zero_copy_only=False) if row.is_valid else None for row in array]
    return list(array.to_pylist())


def to_numpy(table: pa.Table) -> dict[str, Any]:
    """A column that is no array of numbers becomes an array of objects."""
    return {field.name: _as_numpy(field, column) for field, column in zip(table.schema, table.columns)}


def to_torch(table: pa.Table) -> dict[str, Any]:
    """A column that is no array of numbers becomes a list."""
    import numpy
    import torch

    def tensor(array: Any) -> Any:
        if not isinstance(array, numpy.ndarray):
            return array
        if array.dtype.kind not in "biuf":
            return [tensor(value) for value in array]
        # PyTorch has no tensors that are only read.
        return torch.from_numpy(array if array.flags.writeable else array.copy())

    return {name: tensor(array) for name, array in to_numpy(table).items()}


def _as_numpy(field: pa.Field, column: pa.ChunkedArray) -> Any:
    import numpy

    array = _joined(column)
    stacked = _stacked(field, array)
    if stacked is not None:
        return stacked
    # With nulls, numpy would turn integers into floats.
    if pa.types.is_integer(field.type) and array.null_count:
        return numpy.array(array.to_pylist(), dtype=object)
    if _would_round(array):
        return numpy.fromiter(array.to_pylist(), object, len(array))
    return (array.dictionary_decode() if pa.types.is_dictionary(field.type) else array).to_numpy(
        zero_copy_only=False
    )


def _would_round(values: pa.Array | pa.ChunkedArray) -> bool:
    """pyarrow makes floats of integers that have nulls, at any depth."""
    if isinstance(values, pa.ChunkedArray) and pa.types.is_nested(values.type):
        values = _joined(values)
    if pa.types.is_struct(values.type):
        return any(map(_would_round, values.flatten()))
    if is_list(values.type):
        return _would_round(values.flatten())
    if values.type not in (pa.int64(), pa.uint64()) or values.null_count in (0, len(values)):
        return False
    numbers = values.drop_null().to_numpy()
    return bool(numbers.max() > EXACT_MAX or int(numbers.min()) < -EXACT_MAX)


def _stacked(field: pa.Field, array: pa.Array) -> Any:
    """Returns one array for all rows if they are arrays of the same shape, and otherwise `None`."""
    if array.null_count or len(array) == 0:
        return None
    if isinstance(field.type, pa.FixedShapeTensorType):
        return array.to_numpy_ndarray()
    if ARRAY_KEY in (field.metadata or {}) and pa.types.is_large_binary(field.type):
        return _from_bytes(array, *field.metadata[ARRAY_KEY].decode().split())
    lengths = []
    while is_list(array.type) and not array.null_count:
        sizes = array.value_lengths().unique()
        if len(sizes) != 1:
            return None
        lengths.append((len(array), sizes[0].as_py()))
        array = array.flatten()
    is_number = pa.types.is_integer(array.type) or pa.types.is_floating(array.type)
    if not lengths or not is_number or array.null_count:
        return None
    return array.to_numpy().reshape(lengths[0][0], *(size for _, size in lengths))


def _from_bytes(array: pa.Array, dtype: str, *shape: str) -> Any:
    import numpy

    _, offsets, data = array.buffers()
    ends = numpy.frombuffer(offsets, "int64")[array.offset : array.offset + len(array) + 1]
    sizes = [int(size) for size in shape]
    # A stage may have replaced the values, and kept their metadata.
    if (numpy.diff(ends) != numpy.prod(sizes) * numpy.dtype(dtype).itemsize).any():
        return None
    return numpy.frombuffer(data, "uint8")[ends[0] : ends[-1]].view(dtype).reshape(len(array), *sizes)


def _joined(column: pa.ChunkedArray) -> pa.Array:
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
