"""How a cancellation or a timeout reaches the tasks of a workflow.

Invariants:
- **PWC-1** A task that is cancelled while it awaits a `once` step, a call of an entity or a child gets the
  real outcome of that first, if it has begun. The cancellation follows where the task next waits for
  anything but a clean-up.
- **PWC-2** If such an output goes to a task whose own result nobody can get, the workflow has a warning.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from .steps import Step

if TYPE_CHECKING:
    from .execution import Execution

# Histories of release 0.3.0 have gone on without the outcome of a cancelled `once` step.
ONCE_FIRST = "mobula.once ends before a cancellation"
# Those of 0.4.0 have waited only for a `once` step, only in its first cancellation, and not at their end.
ALL_FIRST = "mobula.all that has begun ends before a cancellation"


class Cancellations:
    def __init__(self, execution: Execution) -> None:
        self.execution = execution
        #: The tasks that have yet to get their cancellation, with the number of their cancellations.
        self.put_off: list[tuple[asyncio.Task[Any], int]] = []
        self.unheard: WeakSet[asyncio.Future[Any]] = WeakSet()

    def waits_for_all(self) -> bool:
        """Whether this history follows PWC-1 in full."""
        return not self.execution.loop.is_unloaded and self.execution.patched(ALL_FIRST)

    def is_held_up_by(self, step: Step) -> bool:
        """Whether a cancellation of the whole workflow waits for this step, which the node ends."""
        is_certain = step.options.once or step.action == "Child" or step.cleans_up()
        return is_certain or (step.reports_outcome() and self.waits_for_all())

    async def outcome_of_step(self, step: Step, cancellation: asyncio.CancelledError) -> Any:
        """Only the node knows whether the step has begun. If it has not, its result is the cancellation."""
        execution = self.execution
        future = step.waiter
        assert isinstance(future, asyncio.Future)
        is_decided = future.cancelled() and step.number not in execution.open
        if is_decided or not self._waits_for(step):
            raise cancellation
        if future.cancelled():
            step.is_withdrawn = True
            execution.withdrawn.append(step.number)
        while future.cancelled():
            step.waiter = future = execution.loop.create_future()
            try:
                await future
            except (asyncio.CancelledError, Exception):
                # The future has any other outcome, unless the node has cancelled the step.
                if future.cancelled() and (step.number not in execution.open or not self.waits_for_all()):
                    raise cancellation from None
        if future.exception() is None:
            self._warn_if_unheard(step)
        self._put_off()
        return future.result()

    async def outcome_first(self, task: asyncio.Future[Any], cancellation: asyncio.CancelledError) -> Any:
        """Waits for a task that stands in for the current one, and has been cancelled with it."""
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError:
                if not self.waits_for_all():
                    raise
                task.cancel()
        # A `gather` that was cancelled does not count as such, and has the cancellation as its exception.
        is_cancelled = task.cancelled() or isinstance(task.exception(), asyncio.CancelledError)
        if is_cancelled or not self.waits_for_all():
            raise cancellation
        self._put_off()
        return task.result()

    def note_unheard(self, tasks: Iterable[asyncio.Future[Any]]) -> None:
        """Says that nobody will get what these tasks return (PWC-2)."""
        self.unheard.update(tasks)

    def cancel_put_off(self) -> bool:
        """Cancels the tasks again, unless a timeout whose block they have left has taken that back."""
        cleaning = {step.task for step in self.execution.open.values() if step.cleans_up()}
        due, self.put_off = self.put_off, []
        has_cancelled = False
        for task, count in due:
            if _cancellations(task) < count:
                continue
            if task in cleaning and self.waits_for_all():
                self.put_off.append((task, count))
            elif task.cancel():
                # It is still the same cancellation.
                getattr(task, "uncancel", int)()
                has_cancelled = True
        return has_cancelled

    def _waits_for(self, step: Step) -> bool:
        execution = self.execution
        if step.runs_once() and not execution.is_closing and not execution.loop.is_unloaded:
            return execution.patched(ONCE_FIRST)
        return step.reports_outcome() and self.waits_for_all()

    def _put_off(self) -> None:
        if (task := asyncio.current_task()) is not None:
            self.put_off.append((task, _cancellations(task)))

    def _warn_if_unheard(self, step: Step) -> None:
        if self.execution.is_closing or step.task in self.unheard:
            place = f"step {step.number}, {step.name!r} ({step.location}),"
            self.execution.warn(f"{place} has had its effect, but the code no longer waits for its task")


def _cancellations(task: asyncio.Task[Any]) -> int:
    """Before Python 3.11 nothing takes a cancellation back."""
    return int(getattr(task, "cancelling", int)())
