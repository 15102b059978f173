"""How a cancellation or a timeout reaches the tasks of a workflow.

Invariants:
- **PWC-1** A task that is cancelled while it awaits a `once` step, a call of an entity or a child gets the
  real outcome of that first, if it has begun. The cancellation follows where the task next waits for
  anything but a clean-up that has begun since. It is made again to the task that it was meant for, which may
  await this task. A child that waits for an operator gives no outcome, and the node warns of that.
- **PWC-2** If a task ends with such an output or with the failure of a step, and no code reads how it has
  ended, the workflow has a warning. That holds however the code has waited for the task.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakSet

from .errors import StepFailed
from .loop import Request, Task
from .steps import Step

if TYPE_CHECKING:
    from .execution import Execution

# Histories of release 0.3.0 have gone on without the outcome of a cancelled `once` step.
ONCE_FIRST = "mobula.once ends before a cancellation"
# Histories of 0.4.0 have waited only for a `once` step, only in its first cancellation, and not at their end.
ALL_FIRST = "mobula.all that has begun ends before a cancellation"
# A wait that is cancelled more often than this is in a scope of anyio, which does not stop by itself.
REPEATS_MAX = 100


class PutOff(NamedTuple):
    """A cancellation that has waited for an outcome, and has yet to be made again."""

    request: Request
    #: The tasks with a higher number were created after the outcome.
    latest_task: int
    #: Whether it has come during a clean-up, which it is then meant to end.
    ends_clean_up: bool

    def is_taken_back(self) -> bool:
        """A timeout does that when the task leaves its block."""
        return sys.version_info >= (3, 11) and self.request.tasks[0].cancellations() <= self.request.earlier

    def spares(self, task: asyncio.Future[Any] | None) -> bool:
        """Whether it waits for the clean-up of this task."""
        while isinstance(task, Task) and task.order > self.latest_task:
            task = task.creator
        return task in self.request.tasks and not self.ends_clean_up


class Cancellations:
    def __init__(self, execution: Execution) -> None:
        self.execution = execution
        self.put_off: list[PutOff] = []
        #: The tasks whose results nobody will get.
        self.unheard: WeakSet[asyncio.Future[Any]] = WeakSet()
        #: The tasks that have got an outcome after their cancellation, and whether that was of a clean-up.
        self.late: dict[Task, bool] = {}
        #: The tasks that have ended with outcomes which the code must learn of.
        self.ended: dict[Task, list[Step]] = {}

    def waits_for_all(self) -> bool:
        """Whether this history follows PWC-1 in full."""
        return not self.execution.loop.is_unloaded and self.execution.patched(ALL_FIRST)

    def is_held_up_by(self, step: Step) -> bool:
        """Whether a cancellation of the whole workflow waits for this step, which the node ends."""
        is_certain = step.options.once or step.action == "Child" or step.cleans_up()
        return is_certain or (step.reports_outcome() and self.waits_for_all())

    def begin_wait(self) -> Task | None:
        """Returns the current task, whose earlier cancellations have been delivered or put off."""
        task = self._current_task()
        if task is not None:
            task.requests, task.effect, task.inner_effects = (), None, []
        return task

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
        repeats = 0
        while future.cancelled():
            step.waiter = future = execution.loop.create_future()
            if (repeats := repeats + 1) > REPEATS_MAX:
                self._pause_anyio_until(future)
            try:
                await future
            except (asyncio.CancelledError, Exception):
                # The future has any other outcome, unless the node has cancelled the step.
                if future.cancelled() and (step.number not in execution.open or not self.waits_for_all()):
                    raise cancellation from None
        is_unheard = execution.is_closing or step.task in self.unheard or step.is_tool()
        if is_unheard and future.exception() is None:
            self._warn_of(step)
        self._put_off(ends_clean_up=step.cleans_up())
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
        self._put_off(ends_clean_up=isinstance(task, Task) and self.late.get(task, False))
        return task.result()

    def note_unheard(self, tasks: Iterable[asyncio.Future[Any]]) -> None:
        """Says that nobody will get what these tasks return, or have returned (PWC-2)."""
        for task in tasks:
            self.unheard.add(task)
            self._warn_if_effect_is_returned(task)

    def note_end(self, task: Task) -> None:
        """A task that only waits for others, as in `wait_for`, returns their outcomes as its own."""
        effects = task.returned_effects()
        if effects and asyncio.Task.result(task) is None and task not in self.late and not task.dropped_for:
            # It has got these outputs and returns none, so it may have passed them on in another way.
            effects = [it for it in effects if not it.has_value]
        if isinstance(task.creator, Task):
            task.creator.inner_effects += effects
        if effects or isinstance(task._exception, StepFailed):
            self.ended[task] = effects

    def warn_of_unread_results(self) -> None:
        """For the end of the workflow, when no code can ask for them any more (PWC-2)."""
        for task in [it for it in self.ended if not it.is_read()]:
            for step in self.ended[task]:
                self._warn_of(step)
            if isinstance(error := task._exception, StepFailed):
                self.execution.warn(f'the step "{error.step}" has failed, but the code never learns of that')

    def cancel_put_off(self) -> bool:
        """Cancels the tasks again. Returns whether there has been any."""
        cleaning = [step.task for step in self.execution.open.values() if step.cleans_up()]
        due, self.put_off = [it for it in self.put_off if not it.is_taken_back()], []
        cancelled = set[Task]()
        for put_off in due:
            task = put_off.request.tasks[0]
            if any(map(put_off.spares, cleaning)) and self.waits_for_all():
                self.put_off.append(put_off)
            elif task not in cancelled and task.cancel_again(put_off.request):
                cancelled.add(task)
        return bool(cancelled)

    def _waits_for(self, step: Step) -> bool:
        execution = self.execution
        if step.runs_once() and not execution.is_closing and not execution.loop.is_unloaded:
            return execution.patched(ONCE_FIRST)
        return step.reports_outcome() and self.waits_for_all()

    def _pause_anyio_until(self, future: asyncio.Future[Any]) -> None:
        """A scope of anyio cancels its tasks again in each pass of the loop, which would never rest."""
        ready: Any = self.execution.loop.ready
        paused = [it for it in ready if getattr(it._callback, "__name__", "") == "_deliver_cancellation"]
        for handle in paused:
            ready.remove(handle)
        future.add_done_callback(lambda _: ready.extend(paused))

    def _put_off(self, ends_clean_up: bool) -> None:
        if (task := self._current_task()) is None:
            return
        self.late[task] = ends_clean_up
        latest_task = next(reversed(self.execution.loop.tasks)).order
        # Histories of 0.4.0 have repeated only the last cancellation, and only to this task.
        requests = task.requests if self.waits_for_all() else [Request((task,), task.cancellations() - 1)]
        self.put_off += [PutOff(request, latest_task, ends_clean_up) for request in requests]

    def _current_task(self) -> Task | None:
        task = asyncio.current_task(self.execution.loop)
        return task if isinstance(task, Task) else None

    def _warn_if_effect_is_returned(self, task: asyncio.Future[Any]) -> None:
        for step in task.returned_effects() if isinstance(task, Task) else ():
            self._warn_of(step)

    def _warn_of(self, step: Step) -> None:
        place = f'step {step.number}, "{step.name}" ({step.location}),'
        self.execution.warn(f"{place} has had its effect, but the code no longer waits to learn its outcome")
