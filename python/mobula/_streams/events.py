"""Reads and writes JSON. msgspec does most of it, and the standard library takes what msgspec refuses."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec

from .._serving.answers import to_json

# How NaN and the infinities begin in MessagePack. Other data rarely looks the same, which only costs time.
NOT_FINITE = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")


class Events:
    """The lines of a batch. An event that is decoded just before its use is still in the cache."""

    def __init__(self, lines: list[bytes], read: Callable[[bytes], Any]) -> None:
        self.lines, self.read = lines, read

    def __iter__(self) -> Iterator[Any]:
        return map(self.read, self.lines)


def decode(text: bytes) -> Any:
    try:
        return _read(text)
    except msgspec.DecodeError:
        # It has half of a surrogate pair, or a number beyond the range of floats.
        return json.loads(str(text, "utf-8"))


def encode_event(event: Any) -> str:
    """Converts dataclasses, dates, arrays and the like. Raises `TypeError` or `ValueError` for the rest."""
    try:
        text = _write(event).decode()
        # msgspec writes NaN and infinity as null.
        if "null" not in text or not NOT_FINITE.search(pack(event)):
            return text
    except (TypeError, ValueError, OverflowError):
        pass  # The standard library takes more, and explains the rest.
    try:
        return _strictly(event)
    except ValueError as error:
        if "Out of range float" not in str(error):
            raise
        raise ValueError("an event is JSON, which has neither NaN nor infinity: use None") from None


def encode_plain(value: Any) -> str:
    """Writes plain values. It keeps NaN and infinity, in the spelling that only Python reads."""
    try:
        return encode_event(value)
    except ValueError:
        return _leniently(value)


_read = msgspec.json.Decoder().decode
_write = msgspec.json.Encoder(enc_hook=to_json).encode
pack = msgspec.msgpack.Encoder(enc_hook=to_json).encode
_encoder = partial(json.JSONEncoder, ensure_ascii=False, separators=(",", ":"))
_strictly = _encoder(allow_nan=False, default=partial(msgspec.to_builtins, enc_hook=to_json)).encode
_leniently = _encoder().encode
