"""Arrays of numbers, which are maps in messages: with a `dtype` as numpy names it, a `shape`, and the
`data` in C order. Arrays with names for their columns have `fields`, too.

Nothing here loads numpy for a program that has no arrays.
"""

from __future__ import annotations

import sys
from array import array
from typing import Any

# How many nanoseconds the units of numpy have that always have the same number.
NANOSECONDS = {
    "W": 604_800 * 10**9, "D": 86_400 * 10**9, "h": 3_600 * 10**9, "m": 60 * 10**9,
    "s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1,
}  # fmt: skip
ENTRIES = {"dtype", "shape", "data"}


def described(value: Any) -> Any:
    """The map that stands for a numpy array; for an array without dimensions the value that it has."""
    if not value.shape:
        return value[()]
    import numpy

    array, described = numpy.asarray(value), {}
    if array.dtype.names:
        described["fields"] = fields_of(array.dtype)
        # Without the gaps that it may have between them.
        array = array.astype(dtype_of(described["fields"]), copy=False)
    name = name_of(array.dtype)
    data = numpy.ascontiguousarray(array).reshape(-1).view("u1").data
    return {"dtype": name, "shape": array.shape, "data": data, **described}


def unmasked(value: Any) -> Any:
    """A masked array in which nothing is masked is an array like others."""
    import numpy

    if numpy.ma.is_masked(value):
        raise TypeError("send what is to stand for the masked entries, with `filled(…)`")
    return numpy.asarray(value)


def scalar(value: Any) -> Any:
    """The plain value of a numpy scalar."""
    import numpy

    kind = value.dtype.kind
    if value.dtype.names:
        return tuple(value[name] for name in value.dtype.names)
    if kind in "mM" and numpy.isnat(value):
        return None
    if kind == "M":
        return str(value)
    if kind == "m":
        unit, count = numpy.datetime_data(value.dtype)
        if unit not in NANOSECONDS:
            raise TypeError(f"its unit {unit!r} has no fixed number of seconds")
        return duration(int(value.astype("i8")) * count * NANOSECONDS[unit])
    item = value.item()
    if isinstance(item, numpy.generic):
        raise TypeError("it has more digits than others can read: send `float(…)` of it")
    return item


def duration(nanoseconds: int) -> dict[str, int]:
    """A `Duration` of Rust."""
    if nanoseconds < 0:
        raise ValueError("a duration is not negative")
    seconds, rest = divmod(nanoseconds, 10**9)
    return {"secs": seconds, "nanos": rest}


def of_standard_library(value: array[Any]) -> Any:
    """The same map for an `array.array`; text for one of characters."""
    code, size = value.typecode, value.itemsize
    if code in "uw":
        return value.tounicode()
    kind = "f" if code in "fd" else "i" if code.islower() else "u"
    order = "|" if size == 1 else "<" if sys.byteorder == "little" else ">"
    return {"dtype": f"{order}{kind}{size}", "shape": (len(value),), "data": memoryview(value)}


def read(value: dict[Any, Any]) -> Any:
    """The numpy array that a map describes, if that is what it does, and if there is numpy."""
    if value.keys() - {"fields"} != ENTRIES:
        return value
    try:
        import numpy
    except ImportError:
        return value
    dtype = dtype_of(value["fields"]) if "fields" in value else value["dtype"]
    return numpy.frombuffer(value["data"], dtype).reshape(value["shape"])


def name_of(dtype: Any) -> str:
    """The name by which others know the type, too."""
    import numpy

    if dtype.hasobject:
        raise TypeError("an array of Python objects cannot leave this process: send its `tolist()`")
    name: str = dtype.str
    if not dtype.names and numpy.dtype(name) != dtype:
        raise TypeError(f"others do not know the type {dtype}: send it as another one, with `astype(…)`")
    return name


def fields_of(dtype: Any) -> list[list[Any]]:
    """The names and types of the columns of a structured array, as lists; in them its shape, if one is an
    array itself.
    """
    fields = []
    for name in dtype.names:
        kind = dtype.fields[name][0]
        base, shape = kind.subdtype or (kind, ())
        field = [name, fields_of(base) if base.names else name_of(base)]
        fields.append([*field, list(shape)] if shape else field)
    return fields


def dtype_of(fields: Any) -> Any:
    """The type with these columns."""
    import numpy

    return numpy.dtype([
        (name, dtype_of(kind) if isinstance(kind, list) else kind, *map(tuple, shape))
        for name, kind, *shape in fields
    ])  # fmt: skip
