"""Writes values as one line of JSON."""

from __future__ import annotations

import json
from typing import Any, Callable

from .._serving.answers import to_json


def encode_event(event: Any) -> str:
    """Converts dataclasses, dates, arrays and the like. Raises `TypeError` or `ValueError` for the rest."""
    try:
        return "".join(_strictly(event, 0))
    except ValueError as error:
        if "Out of range float" not in str(error):
            raise
        raise ValueError("an event is JSON, which has neither NaN nor infinity: use None") from None


def encode_plain(value: Any) -> str:
    """Keeps NaN and infinity, in the spelling that only Python reads."""
    return "".join(_leniently(value, 0))


def _plainer(value: Any) -> Any:
    if isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError("an event is JSON, which has no bytes: use text, such as Base64")
    return to_json(value)


def _encoder(allow_nan: bool) -> Callable[[Any, int], Any]:
    """`json.dumps` makes such an encoder for each value, which takes longer than a small event."""
    make, quote = getattr(json.encoder, "c_make_encoder", None), json.encoder.encode_basestring
    try:
        encoder: Callable[[Any, int], Any] = make(
            None, _plainer, quote, None, ":", ",", False, False, allow_nan
        )  # type: ignore[misc]
    except TypeError:
        options = json.JSONEncoder(
            ensure_ascii=False, allow_nan=allow_nan, separators=(",", ":"), default=_plainer
        )
        return lambda value, _: options.iterencode(value)
    return encoder


_strictly, _leniently = _encoder(allow_nan=False), _encoder(allow_nan=True)
