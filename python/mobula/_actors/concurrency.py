"""Runs several calls of an actor at a time, on threads or on an event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from .._runtime.errors import TaskError


def run_coroutine(coroutine: Awaitable[Any]) -> Any:
    """Like `asyncio.run`, which would leave an exception, and the locals of its frames, in a cycle."""
    failures: list[Exception] = []

    async def caught() -> Any:
        try:
            return await coroutine
        except Exception as error:
            failures.append(error)

    result = asyncio.run(caught())
    if failures:
        raise failures.pop()
    return result


class Threads:
    def __init__(self, count: int) -> None:
        self.pool = ThreadPoolExecutor(count, "mobula-actor")

    def submit(self, call: Callable[[], Any]) -> Future[Any]:
        return self.pool.submit(copy_context().run, call)


class EventLoop:
    def __init__(self, count: int) -> None:
        self.loop = asyncio.new_event_loop()
        self.turns = asyncio.Semaphore(count)
        threading.Thread(target=self.loop.run_forever, name="mobula-actor", daemon=True).start()

    def submit(self, call: Callable[[], Any]) -> Future[Any]:
        return asyncio.run_coroutine_threadsafe(self._run(call), self.loop)

    async def _run(self, call: Callable[[], Any]) -> Any:
        async with self.turns:
            try:
                result = call()
                return await result if asyncio.iscoroutine(result) else result
            except (SystemExit, KeyboardInterrupt) as error:
                # They would stop the loop, and leave all other calls unanswered.
                raise TaskError(repr(error)) from error
