"""The code in a definition, as a worker runs it on whole batches.

A failure is a line with `!` first. A line with `?` first ends a batch that has to be tried again.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, ClassVar

from msgspec import Struct

from .._durable.errors import Fatal
from .._runtime.poison import end_if_poisoned
from .actors import check_function
from .cursor import Cursor
from .errors import StreamStuck, explained, is_passing
from .events import encode_plain
from .marks import marks

if TYPE_CHECKING:
    from .typed import EventClass

#: The name of a field of the event, or a function of the event.
Getter = str | Callable[[Any], Any]


class Effect(Struct, frozen=True):
    """A result that is passed to the function of a `call` sink."""

    #: An idempotency key: unique among the results of this sink, and the same each time it is delivered.
    key: str
    #: The event time.
    time: int
    #: The event.
    value: Any
    #: How many results of the same window have come before this result, which replaces them.
    revision: int = 0


class Revision(Effect, frozen=True):
    """An effect that notes a look at its revision, so that the stream can warn if there was none."""

    is_noticed: ClassVar[bool] = False

    def __getattribute__(self, name: str) -> Any:
        Revision.is_noticed |= name == "revision"
        return super().__getattribute__(name)


class Part:
    """Stands for `runner(*args, cursor)`. The node knows it by its number."""

    #: The declared classes of the events that it gets.
    classes: Sequence[EventClass] = ()

    def __init__(self, runner: Callable[..., Any], *args: Any) -> None:
        self.runner, self.args = runner, args


def function_part(function: Callable[[Any], Any], purpose: str) -> Part:
    check_function(function, f"the argument of `{purpose}`", "event")
    return Part(Function, function, purpose)


def getter_part(getter: Getter, purpose: str) -> Part | str:
    return getter if isinstance(getter, str) else function_part(getter, purpose)


def numbered(definition: dict[str, Any]) -> tuple[dict[str, Any], list[Part]]:
    """Returns a definition as the node gets it, and its parts."""
    parts: list[Part] = []

    def plain(value: Any) -> Any:
        if not isinstance(value, Part):
            return os.fspath(value)
        parts.append(value)
        return len(parts) - 1

    return json.loads(json.dumps(definition, default=plain)), parts


class Function:
    def __init__(self, function: Callable[[Any], Any], purpose: str, cursor: Cursor) -> None:
        # Bytes travel as a text with one character for each.
        adapted: dict[str, Callable[[Any], Any]] = {
            "decode": lambda record: function(record.encode("latin-1")),
            "encode": lambda event: str(_as_bytes(function(event)), "latin-1"),
            "filter": lambda event: bool(function(event)),
        }
        self.function, self.purpose, self.cursor = adapted.get(purpose, function), purpose, cursor

    def each(self, events: Iterable[Any]) -> list[str]:
        function, position, lines = self.function, self.cursor.numbers, []
        encode = _encode_items if self.purpose == "flat_map" else marks.encode
        for index, event in enumerate(events):
            position[0] = index
            try:
                lines.append(encode(function(event)))
            except Exception as error:
                end_if_poisoned(error)
                reason = f"the function of `{self.purpose}` has failed: {explained(error)}"
                if self.purpose in ("decode", "encode"):
                    if isinstance(error, Fatal):
                        raise StreamStuck(reason) from None
                    if is_passing(error):
                        return [*lines, f"?{encode_plain(reason)}"]
                lines.append(failure(reason))
        return lines


class Receiver:
    def __init__(self, function: Callable[[list[Effect]], object], _: Cursor) -> None:
        self.function = function

    def deliver(
        self, events: Iterable[Any], keys: list[str], times: list[int], revisions: list[int]
    ) -> list[str]:
        Revision.is_noticed = False
        make = _effect if revisions else Effect
        try:
            self.function(list(map(make, keys, times, events, revisions or repeat(0))))
        except Fatal as error:
            raise StreamStuck(explained(error)) from None
        except Exception as error:
            end_if_poisoned(error)
            return [failure(explained(error))]
        return [encode_plain(Revision.is_noticed)]


class Model:
    """A class that is served for one stream."""

    def __init__(self, cls: type, options: dict[str, Any], _: Cursor) -> None:
        self.cls, self.options = cls, options

    def start_if_missing(self, _: object, reason: str) -> list[str]:
        from .._serving.deployment import start
        from .._serving.refusals import Refusal

        name = self.options["name"]
        if not Refusal.NO_SERVICE.matches(reason, name):
            return [failure(reason)]
        try:
            start(self.cls, **self.options)
        except Exception as error:
            # Another worker may have been faster.
            return [failure("it is starting" if Refusal.NAME_TAKEN.matches(error, name) else str(error))]
        return []


def failure(reason: str) -> str:
    return f"!{encode_plain(reason)}"


def _effect(key: str, time: int, value: Any, revision: int) -> Effect:
    return (Revision if revision else Effect)(key, time, value, revision)


def _encode_items(events: Any) -> str:
    """Encodes each item when it comes, since a generator may change it and yield it again."""
    if isinstance(events, (str, bytes, dict)):
        raise TypeError(f"it must return or yield events, not a single {type(events).__name__}")
    return f"[{','.join(map(marks.encode, events))}]"


def _as_bytes(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else memoryview(value)
