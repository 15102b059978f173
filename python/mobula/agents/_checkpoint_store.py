"""Keeps values of any size in a map of the journal, for callers that block and for coroutines.

This is a stored format. An entry is the byte 0 and its value, or the byte 1 and the SHA-256 of its value in
hexadecimal. In that case the value is in the entries `p/SHA-256/NUMBER`, which are written first.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from hashlib import sha256
from typing import Any, TypeVar

from .._durable import maps
from .._durable.errors import EntityError
from .._durable.requests import Request, check_may_block

T = TypeVar("T")
#: Work that yields requests which are under way together, and is sent their answers.
Plan = Generator[list[Request], list[Any], T]

PART_BYTES = 256 << 10
WHOLE, IN_PARTS = b"\0", b"\1"


def wait(plan: Plan[T], method: str) -> T:
    """Carries out a plan, and blocks meanwhile."""
    check_may_block(f"{method}()", f"a{method}()")
    return block(plan)


def block(plan: Plan[T]) -> T:
    """Like `wait`, for a caller that has no other form and blocks its thread anyway."""
    try:
        requests = next(plan)
        while True:
            requests = plan.send([request.wait() for request in requests])
    except StopIteration as end:
        result: T = end.value
        return result


async def perform(plan: Plan[T]) -> T:
    """Carries out a plan in a coroutine."""
    try:
        requests = next(plan)
        while True:
            requests = plan.send([await request for request in requests])
    except StopIteration as end:
        result: T = end.value
        return result


def write(map: str, put: Mapping[str, bytes], add: Mapping[str, bytes]) -> Plan[None]:
    """Makes all entries appear together. The entries of `add` replace nothing."""
    heads, room = {}, PART_BYTES
    for key, value in sorted([*put.items(), *add.items()], key=lambda entry: len(entry[1])):
        room -= len(value)
        if room >= 0:
            heads[key] = WHOLE + value
            continue
        # A repeated write finds the same keys, so a crash leaves no second copy.
        digest = sha256(value).hexdigest()
        for number, start in enumerate(range(0, len(value), PART_BYTES)):
            yield [maps.change(map, add={f"p/{digest}/{number:08}": value[start : start + PART_BYTES]})]
        heads[key] = IN_PARTS + digest.encode()
    yield [maps.change(map, put={key: heads[key] for key in put}, add={key: heads[key] for key in add})]


def read(map: str, keys: list[str]) -> Plan[dict[str, bytes]]:
    """Returns the values of those keys that exist."""
    answers = yield [maps.scan(map, key, key + "\0") for key in keys]
    return (yield from _values(map, [entry for answer in answers for entry in maps.found(answer).entries]))


def under(map: str, prefix: str) -> Plan[dict[str, bytes]]:
    """Returns the values of the keys with a prefix, in the order of the keys."""
    return (yield from last(map, prefix, prefix + maps.LAST))


def last(map: str, start: str, end: str, limit: int | None = None) -> Plan[dict[str, bytes]]:
    """Returns the last values from `start` to before `end`, in the order of their keys."""
    return (yield from _values(map, (yield from _entries(map, start, end, limit))))


def clear(map: str) -> Plan[None]:
    yield [maps.clear(map)]


def _entries(map: str, start: str, end: str, limit: int | None = None) -> Plan[list[tuple[str, bytes]]]:
    entries: list[tuple[str, bytes]] = []
    while True:
        rest = {} if limit is None else {"limit": limit - len(entries)}
        (answer,) = yield [maps.scan(map, start, end, reverse=True, **rest)]
        page = maps.found(answer)
        entries += page.entries
        if not page.has_more:
            return entries[::-1]
        end = entries[-1][0]


def _values(map: str, entries: list[tuple[str, bytes]]) -> Plan[dict[str, bytes]]:
    values = {}
    for key, head in entries:
        values[key] = head[1:]
        if head.startswith(IN_PARTS):
            digest = head[1:].decode()
            parts = yield from _entries(map, f"p/{digest}/", f"p/{digest}/{maps.LAST}")
            values[key] = b"".join(part for _, part in parts)
            if sha256(values[key]).hexdigest() != digest:
                raise EntityError("a checkpoint is incomplete, since its thread was deleted while in use")
    return values
