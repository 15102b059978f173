"""Who is in a topic, with a small value for each."""

from __future__ import annotations

import warnings
from typing import Any, Literal, NamedTuple

from .._runtime.session import Handle
from . import topic_requests as requests
from .topic_requests import Missed, Reader, ask, done, encode


class Present(NamedTuple):
    """One entry of a presence."""

    #: Who it is. Several entries can have one key, such as one for each device.
    key: str
    value: Any
    #: The id of the node on which it has joined.
    node: str
    #: Tells it apart from the other entries of that node.
    number: int


class PresenceChange(NamedTuple):
    """An entry has joined, has another value, or has left."""

    kind: Literal["joined", "updated", "left"]
    who: Present


class Presence:
    """The result of `Topic.presence`. An entry whose value Python cannot read is left out, with a warning."""

    def __init__(self, name: str) -> None:
        self._name, self._opened = name, done(ask(requests.PRESENCE, name))

    def join(self, key: str, value: Any = None) -> Attendance:
        """Adds an entry, which stays until the result is left or dropped, or this process ends.

        Key and value can have 4 KiB together, and the value must be plain data.
        """
        if not isinstance(key, str):
            raise TypeError(f"a key must be a string, not {key!r}")
        return Attendance(self, key, value)

    def changes(self) -> Reader[PresenceChange]:
        """Returns the changes for `for`, `async for` or `.get(timeout)`. They begin with the entries present.

        The changes of one entry that have not been read are merged, so a slow reader delays nobody.
        """
        return Reader(done(ask(requests.WATCH, opened=self._opened)), _change, _warn)

    def list(self) -> list[Present]:
        """Returns the entries of all nodes, in the order of their keys."""
        entries = []
        for answer in requests.answers(ask(requests.LIST, opened=self._opened)):
            if isinstance(answer, Missed):
                _warn(answer)
            else:
                entries.append(_change(*answer).who)
        return entries

    def __reduce__(self) -> tuple[Any, ...]:
        return Presence, (self._name,)

    def __repr__(self) -> str:
        return f"Presence({self._name!r})"


class Attendance:
    """Keeps an entry in a presence. A copy, as in the restored state of an actor, is an entry of its own."""

    def __init__(self, presence: Presence, key: str, value: Any, is_present: bool = True) -> None:
        self._presence, self._key, self._value = presence, key, value
        self._seat: Handle | None = None
        if is_present:
            self._seat = done(ask(requests.JOIN, key, encode(value), opened=presence._opened))

    def set(self, value: Any) -> None:
        """Replaces the value. Raises `TopicError` if the entry has left."""
        done(ask(requests.SET, value=encode(value), opened=self._seat))
        self._value = value

    def leave(self) -> None:
        """Removes the entry."""
        seat, self._seat = self._seat, None
        if seat is not None:
            seat.session.writer.send(seat.number)

    def __enter__(self) -> Attendance:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()

    def __reduce__(self) -> tuple[Any, ...]:
        return Attendance, (self._presence, self._key, self._value, self._seat is not None)


def _change(header: Any, value: Any) -> PresenceChange:
    kind, key, node, number = header
    return PresenceChange(kind, Present(key, value, node, number))


def _warn(missed: Missed) -> None:
    warnings.warn(f"an entry of a presence is left out: {missed.reason}", stacklevel=3)
