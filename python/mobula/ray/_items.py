"""The forms in which the item of a generator travels to its reader."""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import Any, NamedTuple

from .._runtime import pickling
from .._runtime.driver import status_of
from .._runtime.objects import KEPT_BYTES_MAX, store
from .._runtime.session import Session
from ._refs import ObjectRef


class Stored(NamedTuple):
    """An item that lies on the node of its generator, and is computed again if that dies."""

    ref: ObjectRef[Any]
    node: str
    size: int
    checksum: int


#: A small pickle, the reference to a value that cannot be replaced, or a value that can.
Item = bytes | ObjectRef[Any] | Stored


def packed(value: Any, session: Session, is_replaceable: bool) -> Item:
    parts, handles = pickled = pickling.dumps(value, "the value")
    if len(parts) == 1 and len(parts[0]) <= KEPT_BYTES_MAX and not handles:
        return bytes(parts[0])
    ref: ObjectRef[Any] = ObjectRef(store(session, pickled), "put")
    if not is_replaceable:
        return ref
    checksum = 0
    for part in parts:
        checksum = zlib.crc32(part, checksum)
    return Stored(ref, node_of(session), sum(map(len, parts)), checksum)


def unpacked(pickled: bytes | memoryview, session: Session) -> ObjectRef[Any]:
    return ObjectRef(store(session, ((pickled,), ())), "put")


def stored_among(items: list[Item], first: int = 0) -> dict[int, Stored]:
    return {index: item for index, item in enumerate(items, first) if isinstance(item, Stored)}


@lru_cache(maxsize=1)
def node_of(session: Session) -> str:
    return str(status_of(session)["node"])
