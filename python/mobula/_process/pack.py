"""MessagePack: plain values and extensions, as bytes and back.

`reader` and `writer` make a function each. What is more than a plain value is up to whoever makes them.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct, error
from typing import Any

from .._text import shown

# The value at a place, and the place behind it.
Read = Callable[[bytes, int], "tuple[Any, int]"]
Write = Callable[[Any, bytearray], None]

# What a reader raises when the bytes are not what they should be.
MALFORMED = (
    AttributeError, IndexError, KeyError, MemoryError, RecursionError, TypeError, ValueError, error,
)  # fmt: skip


class Extension:
    """A value of a type that has a number: some bytes."""

    __slots__ = ("data", "type")

    def __init__(self, type: int, data: bytes) -> None:
        self.type, self.data = type, data

    def __repr__(self) -> str:
        return f"Extension({self.type}, {self.data!r})"


CONSTANTS = {0xC0: None, 0xC2: False, 0xC3: True}
NUMBERS = {0xCA + i: Struct(">" + code) for i, code in enumerate("fdBHIQbhiq")}
FIXED_EXTENSIONS = {0xD4 + i: 1 << i for i in range(5)}
# What begins with its length: the first byte says how long that is. Lists and maps have no short form.
BYTES, EXTENSION, STRING, LIST, MAP = 0xC4, 0xC7, 0xD9, 0xDB, 0xDD
LENGTHS = {
    first + i: (first, Struct(">" + "BHI"[i]))
    for first in (BYTES, EXTENSION, STRING, LIST, MAP)
    for i in range(first in (LIST, MAP), 3)
}
SHORT, LONG = Struct(">BH"), Struct(">BI")


def reader(extension: Callable[[int, bytes], Any], array: Callable[[dict[Any, Any]], Any]) -> Read:
    """Makes a function that returns the value at `data[at]`, and the place behind it.

    It reads on if the value is cut short: compare that place with the end of what there is. Values of
    extensions are `extension(type, data)`; a map with a `dtype` is handed to `array`.
    """

    def read(data: bytes, at: int) -> tuple[Any, int]:
        first = data[at]
        at += 1
        if first < 0x80:
            return first, at
        if first < 0x90:
            return read_map(data, at, first - 0x80)
        if first < 0xA0:
            return read_list(data, at, first - 0x90)
        if first < 0xC0:
            end = at + first - 0xA0
            return data[at:end].decode(), end
        if first >= 0xE0:
            return first - 0x100, at
        if first in LENGTHS:
            kind, length = LENGTHS[first]
            return read_long(kind, length.unpack_from(data, at)[0], data, at + length.size)
        if first in FIXED_EXTENSIONS:
            end = at + 1 + FIXED_EXTENSIONS[first]
            return extension(data[at], data[at + 1 : end]), end
        if first in NUMBERS:
            number = NUMBERS[first]
            return number.unpack_from(data, at)[0], at + number.size
        return CONSTANTS[first], at

    def read_long(kind: int, size: int, data: bytes, at: int) -> tuple[Any, int]:
        end = at + size
        if kind == STRING:
            return data[at:end].decode(), end
        if kind == BYTES:
            return data[at:end], end
        if kind == LIST:
            return read_list(data, at, size)
        if kind == MAP:
            return read_map(data, at, size)
        return extension(data[at], data[at + 1 : end + 1]), end + 1

    def read_list(data: bytes, at: int, size: int) -> tuple[list[Any], int]:
        values = []
        for _ in range(size):
            value, at = read(data, at)
            values.append(value)
        return values, at

    def read_map(data: bytes, at: int, size: int) -> tuple[Any, int]:
        values: dict[Any, Any] = {}
        for _ in range(size):
            key, at = read(data, at)
            if type(key) in (list, dict):
                key = frozen(key)
            values[key], at = read(data, at)
        return (array(values) if "dtype" in values else values), at

    return read


def writer(plain: Callable[[Any], Any]) -> Write:
    """Makes a function that writes a value behind what is in `out`, a bytearray.

    What is neither plain nor an `Extension` becomes so by `plain(value)`.
    """

    def write(value: Any, out: bytearray) -> None:
        kind = type(value)
        if kind is str:
            text = value.encode()
            write_length(out, len(text), STRING, 0xA0, 32)
            out += text
        elif kind is int:
            write_int(value, out)
        elif value is None or kind is bool:
            out.append(0xC0 if value is None else 0xC2 + value)
        elif kind is float:
            out.append(0xCB)
            out += NUMBERS[0xCB].pack(value)
        elif kind is bytes:
            write_length(out, len(value), BYTES)
            out += value
        elif kind is list or kind is tuple:
            write_length(out, len(value), LIST, 0x90, 16)
            for element in value:
                write(element, out)
        elif kind is dict:
            write_length(out, len(value), MAP, 0x80, 16)
            for key, element in value.items():
                write(key, out)
                write(element, out)
        elif kind is Extension:
            write_length(out, len(value.data), EXTENSION)
            out.append(value.type)
            out += value.data
        else:
            write(plain(value), out)

    def write_int(value: int, out: bytearray) -> None:
        if -32 <= value < 128:
            out.append(value & 0xFF)
        elif -(1 << 63) <= value < 1 << 64:
            first = 0xCF if value > 0 else 0xD3
            out.append(first)
            out += NUMBERS[first].pack(value)
        elif not -(1 << 127) <= value < 1 << 128:
            raise OverflowError(f"a number of more than 128 bits cannot be sent: {shown(value)}")
        else:
            # A `u128` or an `i128` is 16 bytes.
            write(value.to_bytes(16, "big", signed=value < 0), out)

    def write_length(out: bytearray, length: int, first: int, inside: int = 0, inside_max: int = 0) -> None:
        if length < inside_max:
            out.append(inside + length)
        elif length < 256 and first not in (LIST, MAP):
            out.append(first)
            out.append(length)
        elif length < 65_536:
            out += SHORT.pack(first + 1, length)
        else:
            out += LONG.pack(first + 2, length)

    return write


def frozen(key: Any) -> Any:
    """A list or a map as the key of another one: a tuple, of pairs if it is a map."""
    if isinstance(key, dict):
        key = list(key.items())
    return tuple(map(frozen, key)) if isinstance(key, (list, tuple)) else key
