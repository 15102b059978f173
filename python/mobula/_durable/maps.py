"""Ordered keys and bytes in the journal, for adapters.

Each call has two forms: `Request.wait` blocks, and awaiting the request does not.
`features/durable/src/python/map.rs` is the other side.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping
from typing import Any, NamedTuple, cast

from . import values
from .crash_maps import CrashMaps
from .entities import ERRORS
from .limits import checked_name
from .requests import Request, text_of

KIND = "mobula.map"
#: A key that begins with a prefix sorts before the prefix and this.
LAST = "\U0010ffff"
#: Takes the place of the node while a crash test runs.
in_test: CrashMaps | None = None


class Found(NamedTuple):
    entries: list[tuple[str, bytes]]
    #: Whether further entries within the limit did not fit into the answer.
    has_more: bool


def change(map: str, *, put: Mapping[str, bytes] = {}, add: Mapping[str, bytes] = {}) -> Request:
    """Sets `put`, and sets `add` where no key exists, in one commit.

    The whole change may have 512 KiB.
    """
    return _request(map, "change", {"remove": [], "put": dict(put), "add": dict(add)})


def scan(map: str, start: str, end: str, *, reverse: bool = False, limit: int = 2**31) -> Request:
    """Asks for the entries from `start` to before `end`. Pass the answer to `found`."""
    return _request(map, "scan", {"start": start, "end": end, "reverse": reverse, "limit": limit})


def found(answer: str) -> Found:
    page = values.unpacked(b64decode(answer))
    return Found([(key, bytes(value)) for key, value in page["entries"]], page["has_more"])


def clear(map: str) -> Request:
    """Erases the map with its history."""
    return _request(map, "clear", {})


def _request(map: str, action: str, fields: dict[str, Any]) -> Request:
    if in_test is not None:
        return cast(Request, in_test.request(map, action, fields))
    sent = {action: text_of(values.packed(fields))} if fields else action
    return Request(KIND, checked_name(map, "the name of a map"), sent, ERRORS)
