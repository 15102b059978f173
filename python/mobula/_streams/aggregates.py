"""What a declared window computes. `features/streams/src/python/declared/aggregates.rs` is the other side.

Like those of SQL, the aggregates leave `None` out. An event that lacks their field is set aside, and so
counts in no column. With `optional=True`, it is taken as if it had `None` there.
"""

from __future__ import annotations

import dataclasses
import json
import warnings
from collections.abc import Iterable
from typing import Any, NamedTuple

from .._runtime.poison import end_if_poisoned
from .actors import check_function, check_new_state
from .cursor import Cursor
from .errors import explained
from .events import decode, encode_event, encode_plain
from .parts import Function
from .states import codec_of


class Aggregate(NamedTuple):
    """A column of the results of a window, for `aggregate`. Functions such as `count` make one."""

    function: str
    field: str | None
    optional: bool = False


def count(field: str | None = None, *, optional: bool = False) -> Aggregate:
    """Counts the events, or those in which a field is not `None`.

    An event that lacks the field is set aside, unless that is `optional`. All aggregates have this option.

        payments.group_by("card").tumbling(60).aggregate(with_device=count("device", optional=True))
    """
    return Aggregate("count", None) if field is None and not optional else _of("count", field, optional)


def count_distinct(field: str, *, optional: bool = False) -> Aggregate:
    """Counts the different values of a field exactly, and so keeps them all. `7` and `"7"` are the same."""
    return _of("distinct", field, optional)


def sum_of(field: str, *, optional: bool = False) -> Aggregate:
    """Adds the numbers in a field up. It is exact without floats, and `None` without numbers."""
    return _of("sum", field, optional)


def mean_of(field: str, *, optional: bool = False) -> Aggregate:
    """Takes the mean of the numbers in a field, or `None` if there are none."""
    return _of("mean", field, optional)


def min_of(field: str, *, optional: bool = False) -> Aggregate:
    """Takes the lowest number, duration, time or text in a field, or `None` if there is none."""
    return _of("min", field, optional)


def max_of(field: str, *, optional: bool = False) -> Aggregate:
    """Takes the highest number, duration, time or text in a field, or `None` if there is none."""
    return _of("max", field, optional)


def first_of(field: str, *, optional: bool = False) -> Aggregate:
    """Takes the value of a field with the earliest event time. Of equal times, the source's order counts."""
    return _of("first", field, optional)


def last_of(field: str, *, optional: bool = False) -> Aggregate:
    """Takes the value of a field with the latest event time. Of equal times, the source's order counts."""
    return _of("last", field, optional)


def list_of(field: str, *, optional: bool = False) -> Aggregate:
    """Lists the values of a field in the order of their event times, and then in that of the source."""
    return _of("collect", field, optional)


def check_own(name: str, cls: type) -> None:
    """Raises `TypeError` unless this is a class that can be an aggregate."""
    methods = {"add": ["event"], "merge": ["other"], "result": []}
    if not (
        isinstance(cls, type) and dataclasses.is_dataclass(cls) and all(hasattr(cls, it) for it in methods)
    ):
        own = "a `@dataclass` with the methods `add(event)`, `merge(other)` and `result()`"
        raise TypeError(f"`{name}` must be an aggregate such as `count()`, or {own}, not {cls!r}")
    for method, parameters in methods.items():
        check_function(getattr(cls, method), f"`{cls.__name__}.{method}`", "self", *parameters)
    check_new_state(cls)


def state_field(name: str) -> str:
    """The field in which an event brings the state of one of the user's aggregates to its window."""
    return f"mobula.{name}"


class OwnAggregates(Function):
    """Does one of three things for the user's aggregates, whose states the node keeps as text.

    `begin` gives an event the states that it has alone, `merge` joins a list of the states of the only
    aggregate, and `finish` replaces the lists of all panes in a result by the value of their window.
    """

    def __init__(self, classes: dict[str, type], method: str, cursor: Cursor) -> None:
        super().__init__(getattr(self, method), "aggregate", cursor)
        self.classes = classes
        self.codecs = {name: codec_of(cls) for name, cls in classes.items()}

    def begin(self, event: Any) -> dict[str, Any]:
        # This is a copy, so a class that changes its event does not change the other columns.
        fields: dict[str, Any] = decode(encode_event(event).encode())
        for name, cls in self.classes.items():
            try:
                state = cls()
                _check_outcome(state, "add", state.add(event))
                fields[state_field(name)] = encode_plain(self.codecs[name].dump(state))
            except Exception as error:
                end_if_poisoned(error)
                # Only the node knows whether the column is too new for this event, so that it does not count.
                fields[state_field(name)] = [f"the function of `aggregate` has failed: {explained(error)}"]
        return fields

    def merge(self, states: list[str]) -> str:
        (name,) = self.classes
        return encode_plain(self.codecs[name].dump(self._pane(name, states)))

    def finish(self, result: dict[str, Any]) -> dict[str, Any]:
        # A column is `None` in the windows that began before a deploy added it.
        known = [name for name in self.classes if result[name] is not None]
        windows = {name: _merged(self._pane(name, it) for it in result[name]) for name in known}
        return {**result, **{name: state.result() for name, state in windows.items()}}

    def _pane(self, name: str, states: list[str]) -> Any:
        return _merged(self.codecs[name].load(json.loads(it)) for it in states)


def _merged(states: Iterable[Any]) -> Any:
    whole, *others = states
    for other in others:
        _check_outcome(whole, "merge", whole.merge(other))
    return whole


def _check_outcome(state: Any, method: str, returned: Any) -> None:
    """Other systems take the new state from what these methods return, but here that would be lost."""
    if returned is None or returned is state:
        return
    mistake = f"`{type(state).__name__}.{method}` must change `self`, because what it returns is ignored"
    if isinstance(returned, type(state)) and returned != state:
        raise TypeError(mistake)
    warnings.warn(mistake, stacklevel=1)


def _of(function: str, field: str | None, optional: bool) -> Aggregate:
    if not isinstance(field, str):
        raise TypeError(f"an aggregate takes the name of a field, not {field!r}: compute that with `map`")
    return Aggregate(function, field, bool(optional))
