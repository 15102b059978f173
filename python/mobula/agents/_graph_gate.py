"""Ends an attempt of a graph in a way that its retry policies and error handlers cannot undo."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, NoReturn

from .._durable.attempts import StepRun
from .._durable.errors import Fatal


class Halted(BaseException):
    """Unwinds the nodes of an attempt that is over. It is no `Exception`, so that handlers let it pass."""


class Gate:
    """Once it is closed, no node, model call or `once` call begins, and no checkpoint or write is stored."""

    def __init__(self, step: StepRun) -> None:
        self.step, self.loop = step, asyncio.get_running_loop()
        #: What the attempt fails with. Without it, a closed gate only postpones the rest of the superstep.
        self.error: Exception | None = None
        #: Guards what the callbacks of an attempt share, since plain functions run in threads.
        self.lock = threading.RLock()
        self._is_closed = False
        self._task: asyncio.Task[None] | None = None

    async def run(self, graph: Coroutine[Any, Any, None]) -> None:
        """Runs the graph until it ends or is stopped, and raises what it has raised by itself."""
        self._task = task = asyncio.create_task(_until_halted(graph))
        try:
            await asyncio.wait([task])
        finally:
            task.cancel()
        if not (task.cancelled() and self._is_closed):
            task.result()

    def close(self) -> None:
        """Lets the nodes run until they next come to the gate."""
        self._is_closed = True

    def stop(self, error: Exception | None = None) -> None:
        """Closes the gate and cancels the nodes."""
        with self.lock:
            self.error, self._is_closed = self.error or error, True
        if self._task is not None:
            self.loop.call_soon_threadsafe(self._task.cancel)

    def halt(self, error: Exception | None = None) -> NoReturn:
        """Like `stop`, for the code of a node, which has to unwind."""
        self.stop(error)
        raise Halted

    def check(self) -> None:
        if not self.is_open:
            raise Halted

    @property
    def is_open(self) -> bool:
        try:
            self.step._check_running()
        except Fatal:
            return False
        return not self._is_closed


async def _until_halted(graph: Coroutine[Any, Any, None]) -> None:
    try:
        await graph
    except Halted:
        return
