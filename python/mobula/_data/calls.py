"""Calls the functions of a stage, which may be asynchronous, and describes their exceptions."""

from __future__ import annotations

import inspect
import os
import random
import time
import traceback
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from .._runtime.poison import end_if_poisoned
from .._text import readable

if TYPE_CHECKING:
    import asyncio

PAUSE_FIRST_S = 0.5
PAUSE_MAX_S = 30.0
TRACEBACK_CHARS_MAX = 8_000
PACKAGE = os.path.dirname(os.path.dirname(__file__))

# Returns the result for one row. It may be called again.
Call = Callable[[], Any]


class Caller:
    """Keeps one event loop, so that clients can keep their connections from batch to batch."""

    @cached_property
    def loop(self) -> asyncio.AbstractEventLoop:
        import asyncio

        return asyncio.new_event_loop()

    def call(self, function: Callable[[Any], Any], argument: Any) -> Any:
        result = function(argument)
        return self.loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def each(self, calls: Sequence[Call], retries: int) -> list[Any]:
        """Returns the result of each call, or its exception."""
        return [self._one(call, retries) for call in calls]

    def in_threads(self, calls: Sequence[Call], retries: int, concurrency: int) -> list[Any]:
        from concurrent.futures import ThreadPoolExecutor

        with ThreadPoolExecutor(concurrency) as threads:
            return list(threads.map(lambda call: self._one(call, retries), calls))

    def awaited(
        self, calls: Sequence[Callable[[], Awaitable[Any]]], retries: int, concurrency: int
    ) -> list[Any]:
        import asyncio

        async def one(call: Callable[[], Awaitable[Any]], permits: asyncio.Semaphore) -> Any:
            for attempt in range(retries + 1):
                try:
                    async with permits:
                        return await call()
                except Exception as error:
                    end_if_poisoned(error)
                    if attempt == retries:
                        return error
                await asyncio.sleep(_pause(attempt))

        async def everything() -> list[Any]:
            permits = asyncio.Semaphore(concurrency)
            return await asyncio.gather(*(one(call, permits) for call in calls))

        return self.loop.run_until_complete(everything())

    def _one(self, call: Call, retries: int) -> Any:
        for attempt in range(retries + 1):
            try:
                return call()
            except Exception as error:
                end_if_poisoned(error)
                if attempt == retries:
                    return error
            time.sleep(_pause(attempt))


def is_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def describe(error: BaseException) -> str:
    """The exception with its innermost line outside of installed libraries, and then its traceback."""
    start = error.__traceback__
    while start and start.tb_frame.f_code.co_filename.startswith(PACKAGE):
        start = start.tb_next
    summary = f"{type(error).__name__}: {error}"
    for frame in reversed(traceback.extract_tb(start)):
        if "-packages" not in frame.filename and not frame.filename.endswith((".pxi", ".pyx")):
            summary += f" {place(frame)}"
            break
    text = "".join(traceback.format_exception(type(error), error, start)).rstrip() if start else ""
    if len(text) > TRACEBACK_CHARS_MAX:
        text = f"{text[: TRACEBACK_CHARS_MAX // 2]} [...] {text[-TRACEBACK_CHARS_MAX // 2 :]}"
    return readable(f"{summary}\n{text}".rstrip())


def place(frame: traceback.FrameSummary) -> str:
    return f"at {frame.filename}:{frame.lineno}, in `{frame.name}`"


def _pause(attempt: int) -> float:
    return min(PAUSE_FIRST_S * 2.0 ** min(attempt, 10), PAUSE_MAX_S) * random.uniform(0.5, 1.5)
