"""Runs several calls of an actor at a time, on threads or on an event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, InvalidStateError, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from .._runtime.errors import TaskError

#: Gets the future of a call that is submitted.
Watch = Callable[[Future[Any]], None]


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

    def submit(self, call: Callable[[], Any], watch: Watch = lambda _: None) -> Future[Any]:
        outcome = self.pool.submit(copy_context().run, call)
        watch(outcome)
        return outcome


class Outcome(Future[Any]):
    """That of a call on an event loop. Unlike other futures, it can be cancelled after the call has begun."""

    has_begun = False


class EventLoop:
    def __init__(self, count: int) -> None:
        self.loop = asyncio.new_event_loop()
        self.turns = asyncio.Semaphore(count)
        threading.Thread(target=self.loop.run_forever, name="mobula-actor", daemon=True).start()

    def submit(self, call: Callable[[], Any], watch: Watch = lambda _: None) -> Future[Any]:
        """The callbacks that `watch` adds run as the call ends, before another one can change its result."""
        outcome = Outcome()
        watch(outcome)
        self.loop.call_soon_threadsafe(self._start, call, outcome)
        return outcome

    def _start(self, call: Callable[[], Any], outcome: Outcome) -> None:
        task = self.loop.create_task(self._settle(call, outcome))

        def pass_on_cancellation(done: Future[Any]) -> None:
            if done.cancelled():
                done.set_running_or_notify_cancel()
                self.loop.call_soon_threadsafe(task.cancel)

        outcome.add_done_callback(pass_on_cancellation)

    async def _settle(self, call: Callable[[], Any], outcome: Outcome) -> None:
        # Another thread may cancel it at any time.
        with suppress(InvalidStateError):
            try:
                async with self.turns:
                    if outcome.cancelled():
                        return
                    outcome.has_begun = True
                    result = call()
                    result = await result if asyncio.iscoroutine(result) else result
            except asyncio.CancelledError:
                outcome.cancel()
            except (SystemExit, KeyboardInterrupt) as error:
                # They would end the process.
                failure = TaskError(repr(error))
                failure.__cause__ = error
                outcome.set_exception(failure)
            except BaseException as error:
                outcome.set_exception(error)
            else:
                outcome.set_result(result)
            finally:
                # A cycle through the traceback would keep the locals of the call.
                del outcome
