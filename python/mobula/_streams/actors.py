"""What the class of a keyed stage looks like, and what its handlers get."""

from __future__ import annotations

import dataclasses
import inspect
from collections import deque
from math import ceil
from typing import Any

from .._durable.classes import hints_of, name_of, past_of
from .._durable.readers import Mismatch
from .._durable.steps import FOREVER_MS, milliseconds
from .._runtime.annotations import signature_of
from .marks import marks
from .setting import CANCEL_WAKE, CLOSED, CLOSING, FORGET, WAKE_AT, Origin, current
from .states import WINDOWS, codec_of


class Context:
    """What a handler knows of its event, and what it can do besides changing its state.

    If the handler raises an exception, all that it has done to its state and through the context is undone.
    """

    __slots__ = ("_asking", "_cause", "_causes", "_orders", "_outputs", "_results", "key", "time")

    def __init__(self) -> None:
        #: The key of this actor, as text.
        self.key = ""
        #: The time of the event or timer in milliseconds since 1970. For a late event, it steps back.
        self.time = 0
        self._cause = 0
        self._outputs: list[str] = []
        self._causes: list[int] = []
        self._orders: list[tuple[int, Any]] = []
        #: The causes whose handlers have looked at the revision.
        self._asking: set[int] = set()
        #: The windows whose results some outputs are, by the index of the output.
        self._results: dict[int, Origin] = {}

    @property
    def revision(self) -> int:
        """How many results of the same window have come before this result, which replaces them.

        In `wake`, that is about the window that was closed last. In `handle`, it is about the event, and 0
        unless the event follows from a window of an earlier stage.

        Looking at this says that the results can be told apart. A sink that only appends gets revisions only
        if the handler that closes the window does so for each result, or if the stream states its `lateness`.
        """
        self._asking.add(self._cause)
        current.has_seen_revision = True
        window = current.closed if current.is_timer else current.origin
        return 0 if window is None else window.revision

    @property
    def is_late(self) -> bool:
        """Whether the event is late, or in `wake`, whether a late event has set the timer for a past time.

        Such a timer may have fired before. The stream warns if it emits without having closed a window,
        unless it has asked this.
        """
        current.has_seen_lateness = True
        return current.late_at is not None or current.is_overdue

    def emit(self, event: Any) -> None:
        """Passes a copy of an event on, with the current time. Raises an error if JSON cannot hold it.

        After `wake` has closed a window, the event is the result of that window, and has its last millisecond
        as its time.
        """
        # It may be part of the state, which the next event changes.
        self._outputs.append(marks.encode(event))
        self._causes.append(self._cause)
        if current.closed is not None:
            self._results[len(self._outputs) - 1] = current.take_result(current.closed)

    def wake_at(self, time: float) -> None:
        """Runs the actor's `wake` at an event time, before any event of that time.

        A key has one timer for each time. A time that is not after `time` stands for the next millisecond.
        """
        self._orders.append((WAKE_AT, min(max(ceil(time), self.time + 1), FOREVER_MS)))

    def cancel_wake(self, time: float) -> None:
        """Removes the timer for a time. A late event cannot remove a timer that an open window needs."""
        self._orders.append((CANCEL_WAKE, ceil(time)))

    def forget(self) -> None:
        """Deletes the state and all timers of this key when the handler has returned.

        Late events can make `wake` close a window while a later window is open. It then forgets nothing. The
        rest of a `Tumbling` window that was open is withheld.
        """
        self._orders.append((FORGET, 0))

    def __repr__(self) -> str:
        return f"Context({self.key!r} at {self.time})"

    def _has_emitted(self) -> bool:
        return self._causes[-1:] == [self._cause]

    def _is_final(self) -> bool:
        """Whether what the running handler sends cannot be revised."""
        return current.sends_once and self._cause not in self._asking

    def _seal_windows(self) -> None:
        """Makes the windows final that the handler has closed and sent without looking at the revision."""
        has_sent = self._is_final() and self._has_emitted()
        if has_sent and (ends := [end for order, end in self._orders if order == CLOSED]):
            for field in [it for order, it in self._orders if order == CLOSING]:
                field._seal(max(ends))


def check_class(cls: type) -> None:
    """Raises `TypeError` unless a stage can have this class."""
    if not isinstance(cls, type) or not dataclasses.is_dataclass(cls) or not hasattr(cls, "handle"):
        raise TypeError(
            f"a stage needs a `@dataclass` with the method `handle(self, event, ctx)`, not {cls!r}"
        )
    for name, parameters in ("handle", ["event", "ctx"]), ("wake", ["ctx"]), ("view", ["now"]):
        if callable(method := getattr(cls, name, None)):
            check_function(method, f"`{cls.__name__}.{name}`", "self", *parameters)
    for name, value in inspect.getmembers(cls):
        is_empty = isinstance(value, (list, dict, set, deque)) and not value
        if (is_empty or isinstance(value, (*WINDOWS, dataclasses.Field))) and not name.startswith("__"):
            remedy = "make it a field of a `@dataclass`, with an annotation and a `default_factory`"
            raise TypeError(f"all keys would share `{cls.__name__}.{name}`: {remedy}")
    check_new_state(cls)


def check_new_state(cls: type) -> None:
    """Refuses a class unless an instance can be made without arguments, and then stored."""
    check_function(cls, f"each field of {cls.__name__} needs a default, since its constructor")
    try:
        codec_of(cls).dump(cls())
    except Mismatch as error:
        raise TypeError(f"a new {cls.__name__} cannot be stored: {error}: declare its type") from None


def check_function(function: object, what: str, *parameters: str) -> None:
    """Raises `TypeError` unless a call with such arguments does the work of this function."""
    tests = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if not callable(function) or any(test(function) for test in tests):
        raise TypeError(f"{what} must be a function without `async` and `yield`, not {function!r}")
    try:
        signature_of(function).bind(*parameters)
    except TypeError:
        raise TypeError(f"{what} is called with ({', '.join(parameters)})") from None
    except ValueError:
        pass  # Some built-in functions have no signature.


def kind_of(cls: type) -> str:
    """The name under which the state is stored."""
    default = cls.__name__.lower()
    return default if "kind" in field_names(cls) else str(getattr(cls, "kind", default))


def keep_of(cls: type) -> int | None:
    """The event time without an event after which a key is deleted."""
    if "keep" in field_names(cls):
        raise TypeError(f"`{cls.__name__}.keep` is a setting of the class: leave out its annotation")
    if (keep := getattr(cls, "keep", None)) is None:
        return None
    if not (keep_ms := milliseconds(keep, "keep")):
        raise ValueError(f"`{cls.__name__}.keep` must be positive")
    return keep_ms


def declared_fields(cls: type, key: object) -> dict[str, Any]:
    """What `mobula check` compares with the class that is running."""
    hints, past = hints_of(cls), past_of(cls)
    types = {name: name_of(hints[name]) for name in field_names(cls)}
    new = cls()
    defaults = {name: getattr(new, name) for name in types}
    return {
        "types": types,
        "renamed": dict(past.renamed),
        "retired": sorted(past.retired),
        "key": None if callable(key) else repr(key),
        "windows": {name: it._span for name, it in defaults.items() if isinstance(it, WINDOWS)},
    }


def field_names(cls: type) -> set[str]:
    return {field.name for field in dataclasses.fields(cls)}
