"""Methods that run between other messages: coroutines, and generators that are streams."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isawaitable
from time import monotonic
from typing import TYPE_CHECKING, Any

from .._text import shown
from .rights import CallerGone, Right, Stream, answer
from .values import Err, Unknown, Unsendable

if TYPE_CHECKING:
    from .run import Run


class Loop:
    """The event loop of an actor, which is created for its first coroutine."""

    def __init__(self, run: Run, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.run, self.node = run, run.node
        self.loop = loop or asyncio.new_event_loop()
        asyncio.set_event_loop(self.loop)
        # Running tasks: the right to answer, and when each began.
        self.tasks: dict[asyncio.Task[None], tuple[Right | None, float]] = {}
        # The first lines of the last message have not run yet: no other may begin (PY-1).
        self.is_beginning = False
        self.is_work_due = False
        self.over: asyncio.Future[None] = self.loop.create_future()
        self.fault: BaseException | None = None
        self.node.messages_wait = self.work_soon
        self.node.cancel = self.cancel

    def live(self) -> None:
        """Runs until the actor is to stop and its tasks have ended."""
        self.loop.add_reader(self.node.wire.socket, self.do, self.handle)
        self.loop.run_until_complete(self.over)
        for task, (right, _) in self.tasks.items():
            if type(right) is Stream:
                task.cancel()
        if self.tasks and self.fault is None:
            self.loop.run_until_complete(asyncio.wait(self.tasks))
        if self.fault is not None:
            raise self.fault

    def begin(self, unfinished: Any, right: Right | None) -> None:
        """Starts a task for the coroutine or generator that a method has returned."""
        self.is_beginning = True
        task = self.loop.create_task(self.finish(unfinished, right))
        self.tasks[task] = right, monotonic()

    async def finish(self, unfinished: Any, right: Right | None) -> None:
        self.is_beginning = False
        self.work_soon()
        try:
            if type(right) is Stream:
                await right.send_all(unfinished, self.pause)
            else:
                await self.answer(unfinished, right)
        except (asyncio.CancelledError, CallerGone):
            if right is not None:
                right.fail(Unknown("Dropped"))
        except BaseException as fault:
            self.end(fault)
            return
        self.tasks.pop(asyncio.current_task())  # type: ignore[arg-type]
        self.run.finished_with(right)
        self.work_soon()

    async def answer(self, unfinished: Any, right: Right | None) -> None:
        value: Any
        try:
            if not isawaitable(unfinished):
                raise Unsendable(f"a generator answers a `StreamSender` only: {shown(unfinished)}")
            value = await unfinished
        except (Err, Unsendable) as refusal:
            value = refusal
        answer(right, value)

    async def pause(self) -> None:
        """Yields to other tasks, and sends pushed frames."""
        self.work_soon()
        await asyncio.sleep(0)

    def work_soon(self) -> None:
        """Schedules `work`, which handles waiting messages and sends pushed frames."""
        if not self.is_work_due:
            self.is_work_due = True
            self.loop.call_soon(self.do, self.work)

    def work(self) -> None:
        self.is_work_due = False
        if self.fault is None:
            self.run.work()

    def handle(self) -> None:
        # A method that ran since the socket became readable may have read it.
        self.node.poll()
        self.work_soon()

    def do(self, step: Callable[[], None]) -> None:
        """Calls `step`. An exception ends the run, and so does a `STOP`."""
        try:
            step()
        except BaseException as fault:
            self.end(fault)
        if self.node.exit is not None:
            self.end()

    def end(self, fault: BaseException | None = None) -> None:
        self.fault = self.fault or fault
        if not self.over.done():
            self.over.set_result(None)

    def cancel(self, call: int) -> None:
        """Cancels the task of a call whose caller has given up."""
        self.node.forgotten.add(call)
        for task, (right, _) in self.tasks.items():
            if right is not None and right.waits_for(call):
                # Not before it has begun.
                self.loop.call_soon(task.cancel)

    def oldest(self) -> float | None:
        """When the oldest message that is not a stream began, if there is one."""
        # Asked by another thread: the list is made in one step.
        tasks = list(self.tasks.values())
        return min((began for right, began in tasks if type(right) is not Stream), default=None)
