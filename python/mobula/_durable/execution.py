"""One run of the code of a workflow, which advances only when it is told an event of its history.

Invariants:
- **PW-1** The same events in the same order make the code reach the same steps in the same order.
- **PW-2** The code is not cancelled while it awaits a child, or a step with `once` or `despite_cancel`.
- **PW-3** A workflow ends only after all of its tasks have ended.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import Any, Callable, NoReturn

from . import locations, values
from .errors import Fatal, OverBudget, StepFailed, described, failure_text, leaves
from .limits import ANSWER_BYTES
from .loop import Loop, Timer, log
from .steps import Options, Step, milliseconds

# How often the tasks of a workflow are cancelled when it leaves memory.
UNLOAD_ROUNDS = 100
CORRECT_IT = "deploy corrected code, or give it up with `mobula flows cancel`"


class Stopped(BaseException):
    """Unwinds code that cannot continue. Its execution knows the reason."""


class Execution:
    def __init__(self, id: str, recorded: int, patches: Iterable[str], kind: str = "") -> None:
        self.kind = kind
        self.id, self.loop = id, Loop(self)  # type: ignore[abstract]
        self.recorded, self.reached = recorded, 0
        self.patches = dict.fromkeys(patches, True)
        #: The steps whose results the code waits for, and those whose bodies may still be needed.
        self.open: dict[int, Step] = {}
        self.bodies: dict[int, Step] = {}
        # What the node has not been told yet.
        self.new_steps: deque[tuple[Step, list[str]]] = deque()
        self.new_patches: list[str] = []
        self.abandoned: list[int] = []
        self.end: Any = None
        #: The steps that the node has cancelled. Their tasks learn of it after the function itself.
        self.held: list[asyncio.Future[Any]] = []
        self.is_cancelled = self.is_cancel_due = self.is_closing = False

    def begin(self, code: Callable[[], Awaitable[bytes]], fails_on: tuple[type[Exception], ...]) -> None:
        self.fails_on = (StepFailed, Fatal, *fails_on)
        with self.loop.entered():
            self.main = self.loop.create_task(code())
            self._run()

    def tell(self, event: Any) -> None:
        """Passes a `Told` of the node's protocol to the code, and lets it run until it waits (PW-1)."""
        if self.end is not None:
            return
        with self.loop.entered():
            if event == "Cancelled":
                self.is_cancelled = self.is_cancel_due = True
            else:
                ((outcome, fields),) = event.items()
                self._finish(outcome, **fields)
            self._run()

    def report(self) -> dict[str, Any]:
        """Returns what the code has done since the last report."""
        steps, size = [], 0
        while self.new_steps and size < ANSWER_BYTES:
            step, patches = self.new_steps.popleft()
            steps.append(step.for_node(patches))
            size += step.size()
        abandoned, self.abandoned = self.abandoned, []
        # A frame has room for the largest result only if that is alone.
        has_more = bool(self.new_steps or (steps and self.end))
        end = None if has_more else self.end
        return {"steps": steps, "abandoned": abandoned, "has_more": has_more, "end": end}

    def refusal_of(self, number: int, value: bytes) -> str | None:
        """Why a wait for a signal would not take this value."""
        returns = self.open[number].returns
        try:
            values.decode(value, returns)
        except Exception as error:
            return values.problem_of(error, returns)
        return None

    def unload(self) -> None:
        """Unwinds the tasks. The steps that their `finally` blocks reach do not run."""
        self.loop.is_unloaded = True
        with self.loop.entered(), suppress(BaseException):
            for _ in range(UNLOAD_ROUNDS):
                for task in list(self.loop.tasks):
                    task.cancel()
                self.loop.run_ready(lambda: True)
                if not self.loop.tasks:
                    break

    async def perform(self, step: Step) -> Any:
        step.waiter = future = self.loop.create_future()
        self._reach(step)
        try:
            return await future
        finally:
            self._abandon(step)

    async def continue_as_new(self, input: bytes) -> NoReturn:
        if self.is_cancelled:
            raise asyncio.CancelledError
        for step in self.open.values():
            if step.does_work():
                place = f"{step.name!r} ({step.location})"
                raise RuntimeError(
                    f"it cannot continue as new while {place} runs: await or cancel that first"
                )
        self.end = self.end or {"Continued": input}
        # Only unloading ends this wait.
        await self.loop.create_future()
        raise AssertionError

    def patched(self, name: str) -> bool:
        if name not in self.patches:
            self.patches[name] = self.reached >= self.recorded
            self.new_patches += [name] if self.patches[name] else []
        return self.patches[name]

    def start_timer(self, timer: Timer, seconds: float) -> Callable[[], None]:
        # A cancellation reaches the task that waits, and its clean-up may still need timeouts.
        fields, options = {"duration_ms": milliseconds(seconds, "delay")}, Options(despite_cancel=True)
        step = Step("", "Sleep", fields, options, waiter=timer)
        self._reach(step)
        return lambda: self._abandon(step)

    def refuse(self, what: str) -> NoReturn:
        self.get_stuck(f"its code uses {what} ({locations.here()})", "move that into a step, and deploy")
        raise Stopped(f"the code of a workflow cannot use {what}: move that into a step")

    def get_stuck(self, reason: str, remedy: str = CORRECT_IT) -> None:
        self.end = self.end or {"Stuck": f"{reason}\n{remedy}"}

    def _reach(self, step: Step) -> None:
        self.reached = step.number = self.reached + 1
        self.open[step.number] = step
        if step.body is not None:
            self.bodies[step.number] = step
        self.new_steps.append((step, self.new_patches))
        self.new_patches = []

    def _abandon(self, step: Step) -> None:
        if self.open.pop(step.number, None) is not None:
            self.abandoned.append(step.number)
            # The node may have recorded an attempt, which then runs to its end.
            if not step.options.once:
                self.bodies.pop(step.number, None)

    def _finish(self, outcome: str, step: int, **fields: Any) -> None:
        if step > self.reached:
            self.end = "Diverged"
        self.bodies.pop(step, None)
        found = self.open.pop(step, None)
        if found is None:
            return
        if isinstance(found.waiter, Timer):
            self.loop.fire(found.waiter)
        elif found.waiter is not None and not found.waiter.done():
            self._settle(found, found.waiter, outcome, fields)

    def _settle(self, step: Step, future: asyncio.Future[Any], outcome: str, fields: dict[str, Any]) -> None:
        if outcome == "Output":
            try:
                # A wait that has reached its deadline has an empty output.
                data = bytes(fields["value"])
                future.set_result(values.decode(data, step.returns) if data else None)
            except Exception as error:
                number, problem = step.number, values.problem_of(error, step.returns)
                self.get_stuck(
                    f"its code has changed: step {number} ({step.location}) has an output that is {problem}",
                    f"deploy the code that began it, or use `mobula flows fork --from {number}`",
                )
        elif outcome == "StepCancelled" and self.is_cancelled:
            self.held.append(future)
        elif outcome == "StepCancelled":
            future.set_exception(StepFailed(f"{step.name} was cancelled", step.name))
        else:
            kind = OverBudget if outcome == "OverBudget" else StepFailed
            future.set_exception(kind(fields["text"], step.name, fields.get("is_unknown", False)))

    def _run(self) -> None:
        try:
            self.loop.run_ready(lambda: self.end is None)
            while self.end is None and self._wind_down():
                self.loop.run_ready(lambda: self.end is None)
        except BaseException as error:
            # The loop lets `SystemExit` and `KeyboardInterrupt` pass.
            self._fail(error)
        if self.end is None and not self.open and self.loop.tasks:
            place = locations.of_task(next(iter(self.loop.tasks)))
            self.get_stuck(f"its code waits for something that is no step ({place})")

    def _wind_down(self) -> bool:
        """Cancels what has to end (PW-2). Returns whether that gives the loop more to do."""
        if self.main.done():
            self.is_cancel_due = False
            if self._close():
                return True
        elif self.is_cancel_due and not any(step.delays_cancellation() for step in self.open.values()):
            self.is_cancel_due = False
            return self.main.cancel()
        if self.is_cancel_due or not self.held:
            return False
        while self.held:
            self.held.pop(0).cancel()
        return True

    def _close(self) -> bool:
        """Ends the tasks that have outlived the function (PW-3). Returns whether it has cancelled any."""
        if not self.is_closing:
            self._check_outcome()
            if self.end is not None or any(step.cleans_up() for step in self.open.values()):
                return False
            self.is_closing = True
            if [task for task in list(self.loop.tasks) if task.cancel()]:
                return True
        if not self.loop.tasks:
            self.end = self.outcome
        return False

    def _check_outcome(self) -> None:
        try:
            self.outcome: dict[str, Any] = {"Completed": self.main.result()}
        except BaseException as error:
            is_cancellation = isinstance(error, asyncio.CancelledError) and self.is_cancelled
            if is_cancellation or all(isinstance(it, self.fails_on) for it in leaves(error)):
                self.outcome = {"Failed": failure_text(error)}
            else:
                self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if self.end is None:
            log.error("the workflow %r is stuck", self.id, exc_info=error)
            cause = next((it for it in leaves(error) if not isinstance(it, self.fails_on)), error)
            self.get_stuck(f"its code raised {described(cause)} ({locations.of_error(cause)})")
