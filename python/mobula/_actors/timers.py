"""Timers of an actor. Their functions run like its calls."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import isfinite
from time import monotonic
from types import CoroutineType
from typing import Any

from .resident import Resident, required


class Timer:
    """The result of `after` and `every`. A timer ends with the run of its actor."""

    def __init__(self) -> None:
        self._is_cancelled = False

    def cancel(self) -> None:
        """Stops the timer, so that its function is not called again."""
        self._is_cancelled = True

    def __reduce__(self) -> tuple[Any, ...]:
        """In a restored state, a timer of the constructor is the timer that the new run has set."""
        timers = required("after").first_timers
        return _restore, (timers.index(self) if self in timers else None, self._is_cancelled)


def after(seconds: float, function: Callable[..., Any], /, *args: Any) -> Timer:
    """Inside an actor, calls `function(*args)` once after this time: `mobula.after(5, self.expire, order)`.

    An exception is printed at the driver, and does not end the actor. Raises `RuntimeError` outside an actor.
    A restart or a move ends the timer. A move warns of that, unless the constructor or `__setstate__` set it.
    """
    return _Ticker(required("after"), seconds, partial(function, *args), repeats=False).timer


def every(seconds: float, function: Callable[..., Any], /, *args: Any) -> Timer:
    """Like `after`, but repeats until it is cancelled. Ticks that an actor is too busy for are left out."""
    if seconds == 0:
        raise ValueError("the interval of `every` must be longer than 0 seconds")
    return _Ticker(required("every"), seconds, partial(function, *args), repeats=True).timer


class _Ticker:
    def __init__(self, resident: Resident, seconds: float, function: partial[Any], repeats: bool) -> None:
        if not isinstance(seconds, (int, float)) or not isfinite(seconds) or seconds < 0:
            raise ValueError(f"a timer takes a number of seconds that is not negative, not {seconds!r}")
        self.resident, self.seconds, self.function, self.repeats = resident, seconds, function, repeats
        self.name = getattr(function.func, "__name__", "a timer")
        self.timer, self.due = Timer(), monotonic()
        if resident.instance is None:
            resident.first_timers.append(self.timer)
        else:
            resident.later_timers[self.timer] = self.name
        self._schedule()

    def _schedule(self) -> None:
        self.due = max(self.due + self.seconds, monotonic())
        self.resident.clock.at(
            self.due, partial(self.resident.tell, self.name, self._tick, self.function.func)
        )

    def _tick(self) -> Any:
        if self.timer._is_cancelled or not self.repeats:
            self.resident.later_timers.pop(self.timer, None)
        if self.timer._is_cancelled:
            return None
        result = None
        try:
            result = self.function()
            return self._finish(result) if type(result) is CoroutineType else None
        finally:
            if self.repeats and type(result) is not CoroutineType:
                self._schedule()

    async def _finish(self, running: Any) -> None:
        try:
            await running
        finally:
            if self.repeats:
                self._schedule()


def _restore(index: int | None, is_cancelled: bool) -> Timer:
    timers = required("after").first_timers
    timer = timers[index] if index is not None and index < len(timers) else Timer()
    if is_cancelled:
        timer.cancel()
    return timer
