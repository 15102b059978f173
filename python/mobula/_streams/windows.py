"""Windows over event time, which are plain values in the state of a key.

Times are milliseconds since 1970. None, NaN and infinity are taken as missing values, and are left out like
NULL in SQL. What `dump` returns is a stored format.
"""

from __future__ import annotations

from array import array
from binascii import a2b_base64, b2a_base64
from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from functools import partial, reduce
from math import floor, inf, isfinite
from operator import add
from struct import Struct
from typing import Any, TypeVar

from .setting import current

_W = TypeVar("_W", bound="Spanned")
_pack_bucket = Struct("5d").pack


@dataclass(init=False)
class Stats:
    """The count, sum and extremes of some numbers. Without any, all four are 0."""

    __slots__ = ("count", "max", "min", "sum")
    count: int
    sum: float
    min: float
    max: float

    def __init__(self, count: int = 0, sum: float = 0.0, min: float = 0.0, max: float = 0.0) -> None:
        self.count = count
        self.sum = sum
        self.min = min
        self.max = max

    def mean(self) -> float:
        """Returns the mean, or 0 if there are no numbers."""
        return self.sum / (self.count or 1)

    def dump(self) -> list[Any]:
        """Returns it as plain JSON values."""
        return [self.count, self.sum, self.min, self.max]

    @classmethod
    def load(cls, data: list[Any]) -> Stats:
        """Reverses `dump`."""
        return cls(*data)

    def _add(self, value: float) -> None:
        if value < self.min or not self.count:
            self.min = value
        if value > self.max or not self.count:
            self.max = value
        self.count += 1
        self.sum += value

    def _merge(self, later: Stats) -> None:
        if later.count:
            self.min = min(self.min, later.min) if self.count else later.min
            self.max = max(self.max, later.max) if self.count else later.max
            self.count += later.count
            self.sum += later.sum


@dataclass
class Window:
    """What `close` returns: the values from `start` up to, but not including, `end`."""

    __slots__ = ("end", "start", "value")
    start: int
    end: int
    value: Stats


class Spanned:
    __slots__ = ("_span",)

    def __init__(
        self,
        *,
        days: float = 0,
        hours: float = 0,
        minutes: float = 0,
        seconds: float = 0,
        milliseconds: float = 0,
    ) -> None:
        """Creates an empty one. Raises ValueError if the length is less than a millisecond."""
        span = (((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000 + milliseconds
        if not 1 <= span < inf:
            raise ValueError(f"{type(self).__name__} needs a length of at least 1 ms, such as `hours=1`")
        self._span = round(span)
        self._restore()

    def dump(self) -> list[Any]:
        """Returns it as plain JSON values."""
        raise NotImplementedError

    @classmethod
    def load(cls: type[_W], data: list[Any], like: _W | None = None) -> _W:
        """Reverses `dump`. The length of `like` replaces the stored one, so that a deploy can change it."""
        window = cls.__new__(cls)
        window._span = data[0] if like is None else like._span
        window._restore(*data[1:])
        return window

    def __eq__(self, other: object) -> bool:
        return isinstance(other, type(self)) and self.dump() == other.dump()

    def __repr__(self) -> str:
        return f"{type(self).__name__}.load({self.dump()})"

    def _restore(self) -> None:
        """Takes what follows the length in a dump, or nothing for an empty window."""
        raise NotImplementedError


class Sliding(Spanned):
    """The numbers of the latest span, as in `Sliding(hours=1)`.

    The span is divided into 60 buckets. A number counts at once, and until the start of its bucket is a span
    old: in a window of an hour, for 59 to 60 minutes.
    """

    __slots__ = ("_count", "_expiry", "_max", "_min", "_newest", "_older", "_older_sum")
    # A bucket has a start, a count, a sum, a minimum and a maximum. All but the newest lie in one array,
    # because an object for each number would miss the cache and be slow to store.
    _newest: list[Any]
    _older: array[float]
    _count: int
    _min: float
    _max: float
    # When the oldest bucket expires.
    _expiry: int
    # Adding from the oldest bucket on, and not with `sum`, rounds in the same way after a restart, in every
    # version of Python, and in Rust.
    _older_sum: float

    def add(self, time: int, value: float | None) -> None:
        """Adds a number, and drops the buckets that have expired by its time. Times may step back."""
        if value is None or not isfinite(value):
            return
        if current.is_revision:
            return current.leave_out()
        span, newest, value = self._span, self._newest, float(value)
        start = time - time % span * 60 % span // 60
        if not newest:
            self._newest, self._expiry = [start, 1, value, value, value], start + span
        elif start == newest[0]:
            newest[1] += 1
            newest[2] += value
            if value < newest[3]:
                newest[3] = value
            elif value > newest[4]:
                newest[4] = value
        elif start > newest[0]:
            self._older.frombytes(_pack_bucket(*newest))
            self._older_sum += newest[2]
            self._newest = [start, 1, value, value, value]
            if start >= self._expiry:
                self._drop_expired(start)
        else:
            return self._add_earlier(start, value)
        self._count += 1
        if value < self._min:
            self._min = value
        if value > self._max:
            self._max = value

    def at(self, time: int) -> Stats:
        """Returns the summary of the span that ends at `time`.

        For a time before the newest number, it has the whole bucket of that time, and lacks what has been
        dropped since.
        """
        newest = self._newest
        if newest and newest[0] <= time < self._expiry:
            return Stats(self._count, self._older_sum + newest[2], self._min, self._max)
        buckets = self._buckets()
        starts = buckets[::5]
        return _summary(buckets[5 * bisect_right(starts, time - self._span) : 5 * bisect_right(starts, time)])

    def dump(self) -> list[Any]:
        return [self._span, b2a_base64(self._buckets(), newline=False).decode()]

    _view = at

    def _restore(self, *parts: Any) -> None:
        buckets = array("d")
        for it in parts:
            if type(it) is str:
                buckets.frombytes(a2b_base64(it))
            else:
                # Format 1 has a list for each bucket, with only the start and the sum for a single number.
                buckets.extend((it[0], 1, it[1], it[1], it[1]) if len(it) == 2 else it)
        self._set_buckets(buckets)

    def _buckets(self) -> array[float]:
        return self._older + array("d", self._newest)

    def _set_buckets(self, buckets: array[float]) -> None:
        self._older, self._newest = buckets[:-5], buckets[-5:].tolist()
        self._older_sum = reduce(add, self._older[2::5], 0.0)
        self._count, self._min, self._max, self._expiry = 0, inf, -inf, 0
        if buckets:
            whole, self._expiry = _summary(buckets), int(buckets[0]) + self._span
            self._count, self._min, self._max = whole.count, whole.min, whole.max

    def _drop_expired(self, start: int) -> None:
        older = self._older
        while start >= self._expiry:
            self._count -= int(older[1])
            if older[3] == self._min:
                self._min = min(older[8::5], default=inf)
            if older[4] == self._max:
                self._max = max(older[9::5], default=-inf)
            del older[:5]
            self._expiry = (int(older[0]) if older else start) + self._span
        self._older_sum = reduce(add, older[2::5], 0.0)

    def _add_earlier(self, start: int, value: float) -> None:
        buckets = self._buckets()
        index = 5 * bisect_left(buckets[::5], start)
        found, count, total, low, high = buckets[index : index + 5]
        if found == start:
            merged = start, count + 1, total + value, min(low, value), max(high, value)
            buckets[index : index + 5] = array("d", merged)
        elif buckets[-5] - start < self._span:
            buckets[index:index] = array("d", (start, 1, value, value, value))
        else:
            current.leave_out()
        self._set_buckets(buckets)


def _summary(buckets: array[float]) -> Stats:
    if not buckets:
        return Stats()
    return Stats(int(sum(buckets[1::5])), reduce(add, buckets[2::5]), min(buckets[3::5]), max(buckets[4::5]))


class Decayed(Spanned):
    """A sum in which each number loses half of its weight in every half-life, as in `Decayed(days=1)`."""

    __slots__ = ("_newest", "_sum")

    def add(self, time: int, value: float | None) -> None:
        """Adds a number. Times may step back."""
        if value is None or not isfinite(value):
            return
        if current.is_revision:
            current.leave_out()
        elif self._newest is not None and time < self._newest:
            self._sum += float(value) * 2.0 ** ((time - self._newest) / self._span)
        else:
            self._restore(floor(time), self.at(time) + float(value))

    def at(self, time: int) -> float:
        """Returns the sum at a time, or at that of the newest number if this is later."""
        if self._newest is None or time <= self._newest:
            return self._sum
        weight: float = 2.0 ** ((self._newest - time) / self._span)
        return self._sum * weight

    def dump(self) -> list[Any]:
        return [self._span, self._newest, self._sum]

    _view = at

    def _restore(self, newest: int | None = None, total: float = 0.0) -> None:
        self._newest: int | None = newest
        self._sum: float = total


def sliding(**span: float) -> Sliding:
    """Declares a field of a dataclass, as in `spent: Sliding = sliding(hours=1)`."""
    return field_of(Sliding(**span))


def decayed(**half_life: float) -> Decayed:
    """Declares a field of a dataclass, as in `views: Decayed = decayed(days=1)`."""
    return field_of(Decayed(**half_life))


def field_of(empty: _W) -> _W:
    return field(default_factory=partial(type(empty).load, empty.dump()))
