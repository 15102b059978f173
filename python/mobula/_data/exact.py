"""Gives values a stated type, at any depth, or refuses them if that would change them.

Left to itself, pyarrow truncates fractions inside lists, splits a text into its letters, and drops the keys
that a struct lacks. So containers are taken apart here, and every plain value passes the same cast.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate, chain
from typing import Any

import pyarrow as pa

from .values import IMMUTABLE, as_numpy


def convert(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    """Each class of values is converted alone, so that no value depends on its neighbours."""
    if len(classes := set(map(type, values))) == 1 and classes <= IMMUTABLE:
        return _convert_alike(values, kind)
    places: dict[object, list[int]] = defaultdict(list)
    values = [it.as_py() if isinstance(it, pa.Scalar) else as_numpy(it) for it in values]
    for place, value in enumerate(values):
        places[type(value), getattr(value, "dtype", None)].append(place)
    parts = [_convert_alike([values[place] for place in group], kind) for group in places.values()]
    if len(parts) < 2:
        return parts[0] if parts else pa.array([], kind)
    origins = list(chain.from_iterable(places.values()))
    joined, order = pa.concat_arrays(parts), sorted(range(len(values)), key=origins.__getitem__)
    try:
        return joined.take(order)
    except pa.ArrowNotImplementedError:
        return pa.concat_arrays([joined.slice(index, 1) for index in order])


def cast(column: Any, kind: pa.DataType) -> Any:
    """Casts an array of Arrow, which may have chunks."""
    if column.type == kind:
        return column
    if isinstance(column, pa.ChunkedArray):
        return pa.chunked_array([cast(chunk, kind) for chunk in column.chunks], kind)
    if pa.types.is_decimal(kind) and _is_number(column.type):
        # A float means the digits that it shows.
        return column.cast(pa.string()).cast(kind)
    stored = column.cast(kind)
    _check(column, stored)
    return stored


def is_list(kind: pa.DataType) -> bool:
    return bool(pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind))


def _convert_alike(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    if values[0] is None:
        return pa.array(values, kind)
    if pa.types.is_struct(kind):
        return _structs(values, kind)
    if pa.types.is_map(kind):
        pairs = [list(it.items()) if isinstance(it, Mapping) else it for it in values]
        lists = _lists(pairs, pa.list_(pa.struct([kind.key_field, kind.item_field])))
        if lists.values.null_count or lists.values.field(0).null_count:
            raise TypeError(f"{kind} cannot have None as a key")
        return pa.MapArray.from_arrays(lists.offsets, *lists.values.flatten()).cast(kind)
    if is_list(kind) or pa.types.is_nested(kind):
        return _lists(values, kind)
    if pa.types.is_dictionary(kind):
        return _convert_alike(values, kind.value_type).dictionary_encode().cast(kind)
    is_own_kind = {int: pa.types.is_integer, bytes: pa.types.is_fixed_size_binary}.get(type(values[0]))
    if is_own_kind and is_own_kind(kind):
        return pa.array(values, kind)
    if pa.types.is_temporal(kind) and isinstance(values[0], (int, float)):
        return pa.array(_convert_alike(values, pa.int64()).to_pylist(), kind)
    return cast(inferred(values), kind)


def inferred(values: Sequence[Any]) -> pa.Array:
    """The times of pandas can have nanoseconds, which pyarrow drops unless it is given their type."""
    array = pa.array(values)
    if pa.types.is_timestamp(array.type) and any(getattr(it, "nanosecond", 0) for it in values):
        return pa.array(values, pa.timestamp("ns", array.type.tz))
    if pa.types.is_duration(array.type) and any(getattr(it, "nanoseconds", 0) for it in values):
        return pa.array(values, pa.duration("ns"))
    return array


def _lists(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    first = values[0]
    is_bytes = isinstance(first, (bytes, bytearray)) and kind.value_type != pa.uint8()
    if is_bytes or isinstance(first, (str, Mapping)) or not isinstance(first, (Collection, pa.Array)):
        raise _misfit(first, kind)
    if _is_array(first) and values[0].dtype.kind in "biuf" and _is_number(kind.value_type):
        import numpy

        if pa.types.is_fixed_size_list(kind):
            values = [it.reshape(-1) for it in values]
        join = numpy.ma.concatenate if hasattr(first, "mask") else numpy.concatenate
        items = cast(pa.array(join(values)), kind.value_type)
    else:
        items = convert(list(chain.from_iterable(values)), kind.value_type)
    lists = pa.LargeListArray.from_arrays([0, *accumulate(map(len, values))], items)
    return lists.cast(kind) if is_list(kind) else pa.array(lists.to_pylist(), kind)


def _structs(values: Sequence[Any], kind: pa.StructType) -> pa.Array:
    names = dict.fromkeys(field.name for field in kind)

    def named(value: Any) -> Mapping[str, Any]:
        if isinstance(value, tuple) and len(value) == len(names):
            return dict(zip(names, value))
        if isinstance(value, list) and all(isinstance(it, tuple) and len(it) == 2 for it in value):
            value = dict(value)
        if not isinstance(value, Mapping):
            raise _misfit(value, kind)
        for key in value.keys() - names:
            if value[key] is not None:
                raise TypeError(f"{kind} has no field {key!r}")
        return value

    rows = [named(value) for value in values]
    if not names:
        return pa.array([{}] * len(rows), kind)
    columns = [convert([row.get(field.name) for row in rows], field.type) for field in kind]
    return pa.StructArray.from_arrays(columns, fields=list(kind))


def _check(given: pa.Array, stored: pa.Array) -> None:
    """Raises if a cast has changed a value. Arrow itself refuses only some of these changes."""
    kind = stored.type
    if given.type == kind or given.null_count == len(given):
        return
    given, stored = _plain(given), _plain(stored)
    if pa.types.is_struct(given.type):
        kept = dict(zip((field.name for field in stored.type), stored.flatten()))
        for field, values in zip(given.type, given.flatten()):
            if field.name in kept:
                _check(values, kept[field.name])
            elif values.null_count < len(values):
                raise TypeError(f"{kind} has no field {field.name!r}")
    elif is_list(given.type) or pa.types.is_nested(given.type):
        _check(given.flatten(), stored.flatten())
    elif (changed := _changed(given, stored)) is not None and len(lost := given.filter(changed)):
        raise _misfit(lost[0].as_py(), kind)


def _changed(given: pa.Array, stored: pa.Array) -> Any:
    """Says which plain values differ, or returns None if Arrow has checked this cast itself."""
    import pyarrow.compute as pc

    old, new = given.type, stored.type
    if pa.types.is_floating(old) and pa.types.is_floating(new):
        return pc.not_equal(*(pc.is_inf(it.cast(pa.float64())) for it in (given, stored)))
    if pa.types.is_floating(old) and pa.types.is_decimal(new):
        return pc.not_equal(cast(given, new), stored)
    if pa.types.is_timestamp(old) and pa.types.is_time(new):
        return given.is_valid()
    if (_is_number(old) and pa.types.is_boolean(new)) or (
        pa.types.is_timestamp(old) and pa.types.is_date(new)
    ):
        return pc.not_equal(given, stored.cast(old))
    return None


def _plain(array: pa.Array) -> pa.Array:
    """Leaves out encodings, and shows a map as a list of pairs."""
    if isinstance(array, pa.ExtensionArray):
        return _plain(array.storage)
    if pa.types.is_dictionary(array.type):
        return _plain(array.dictionary_decode())
    if pa.types.is_map(array.type):
        pair = pa.struct([array.type.key_field, array.type.item_field])
        return array.cast(pa.list_(pair))
    return array


def _is_array(value: Any) -> bool:
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.ndarray)


def _is_number(kind: pa.DataType) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind))


def _misfit(value: Any, kind: pa.DataType) -> TypeError:
    return TypeError(f"{value!r:.40} does not fit the type {kind}")
