"""One run of the code of a workflow, which advances only when it is told an event of its history.

Invariants:
- **PW-1** The same events in the same order make the code reach the same steps in the same order.
- **PW-2** The code is not cancelled while it awaits a child, a call of an entity, or a step with `once` or
  `despite_cancel`.
- **PW-3** A workflow ends only after all of its tasks have ended.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn

from .._runtime.errors import SerializationError
from . import locations, values
from .cancellations import Cancellations
from .errors import Fatal, OverBudget, StepFailed, described, failure_text, leaves
from .fingerprints import Fingerprint, RecordedNames
from .kept import Kept
from .limits import ANSWER_BYTES, PUBLISHED_BYTES_MAX
from .loop import Loop, Timer, log
from .randomness import Draws
from .step_errors import lost_class, record_of, step_failure
from .steps import NO_OPTIONS, Options, Step, milliseconds

if TYPE_CHECKING:
    from .._runtime.features import Serialized

# How often the tasks of a workflow are cancelled when it leaves memory.
UNLOAD_ROUNDS = 100
CORRECT_IT = "deploy corrected code, or give it up with `mobula flows cancel`"


class Stopped(BaseException):
    """Unwinds code that cannot continue. Its execution knows the reason."""


class Execution:
    def __init__(
        self,
        id: str,
        recorded: Sequence[str] = (),
        patches: Iterable[str] = (),
        seeds: Iterable[tuple[int, str]] = (),
        kind: str = "",
        forbids_network: bool = False,
        is_child: bool = False,
    ) -> None:
        self.kind, self.options, self.forbids_network = kind, NO_OPTIONS, forbids_network
        #: A retry of its parent can take back the cancellation of a child.
        self.is_child = is_child
        self.id, self.loop = id, Loop(self)  # type: ignore[abstract]
        #: The titles of the steps in the history, and the number of steps that the code has reached.
        self.recorded, self.reached = recorded, 0
        self.is_replaying = bool(recorded)
        #: The fields of the input that the code does not know, which a continuation keeps.
        self.kept: Kept | None = None
        self.draws = Draws(seeds, lambda: self.reached + 1, self._note)
        #: The sizes of the published values, and the warnings so far.
        self.published, self.warnings = dict[str, int](), set[str]()
        #: The patches of the history, and the answers that the code has got so far.
        self.recorded_patches, self.patches = set(patches), dict[str, bool]()
        self.names = RecordedNames(self.recorded_patches)
        #: The steps whose results the code waits for, and the steps whose bodies may still be needed.
        self.open: dict[int, Step] = {}
        self.bodies: dict[int, Step] = {}
        # What the node has not been told yet.
        self.new_steps: deque[tuple[Step, list[str]]] = deque()
        self.new_patches: list[str] = []
        self.abandoned: list[int] = []
        self.withdrawn: list[int] = []
        self.notes: list[Serialized] = []
        self.publishing: dict[str, bytes] = {}
        self.end: Serialized | None = None
        #: The steps that the node has cancelled. Their tasks learn of it after the function itself.
        self.held: list[asyncio.Future[Any]] = []
        #: The kinds of the cancelled children that were left behind because they wait for an operator.
        self.left_open: list[str] = []
        self.cancellations = Cancellations(self)
        self.is_cancelled = self.is_cancel_due = self.is_closing = False

    def begin(self, code: Callable[[], Awaitable[bytes]], fails_on: tuple[type[Exception], ...]) -> None:
        self.fails_on = (StepFailed, Fatal, *fails_on)
        with self.loop.entered():
            self.main: asyncio.Task[bytes] = self.loop.create_task(code())
            self._run()

    def tell(self, event: Any) -> None:
        """Passes a `Told` of the node's protocol to the code, and lets it run until it waits (PW-1)."""
        if self.end is not None:
            return
        with self.loop.entered():
            if event == "Live":
                self.is_replaying = False
            elif event == "Cancelled":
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
        # A frame has room for the largest result only if that is alone.
        has_more = bool(self.new_steps or (steps and self.end))
        report = {"steps": steps, "has_more": has_more, "end": None if has_more else self.end}
        report["abandoned"], self.abandoned = self.abandoned, []
        if self.withdrawn:
            report["withdrawn"], self.withdrawn = self.withdrawn, []
        if self.notes or self.publishing:
            published = [{"Published": {"name": name, "value": it}} for name, it in self.publishing.items()]
            report["notes"], self.notes, self.publishing = self.notes + published, [], {}
        return report

    def refusal_of(self, number: int, value: bytes) -> str | None:
        """Why a wait for a signal would not take this value."""
        returns = self.open[number].returns
        try:
            values.decode_sent(value, returns, is_new=True)
        except Exception as error:
            return values.problem_of(error, returns)
        return None

    def unload(self) -> None:
        """Unwinds the tasks. The steps that their `finally` blocks reach do not run."""
        self.loop.is_unloaded = self.is_replaying = True
        with self.loop.entered(), suppress(BaseException):
            for _ in range(UNLOAD_ROUNDS):
                for task in list(self.loop.tasks):
                    task.cancel()
                self.loop.run_ready(lambda: True)
                if not self.loop.tasks:
                    break

    async def perform(self, step: Step) -> Any:
        step.waiter = future = self.loop.create_future()
        step.task = task = self.cancellations.begin_wait()
        self._reach(step)
        try:
            output = await future
        except asyncio.CancelledError as cancellation:
            output = await self.cancellations.outcome_of_step(step, cancellation)
        finally:
            self._abandon(step)
        if task is not None and step.reports_outcome():
            task.effect, step.has_value = step, output is not None
        return output

    async def continue_as_new(self, input: bytes) -> NoReturn:
        if self.is_cancelled:
            raise asyncio.CancelledError
        for step in self.open.values():
            if step.does_work():
                place = f"{step.name!r} ({step.location})"
                remedy = "await or cancel that first, and wait until its task has ended"
                raise RuntimeError(f"it cannot continue as new while {place} runs: {remedy}")
        self.cancellations.warn_of_unread_results()
        self.end = self.end or {"Continued": input}
        # Only unloading ends this wait.
        await self.loop.create_future()
        raise AssertionError

    def patched(self, name: str) -> bool:
        if name not in self.patches:
            self.patches[name] = name in self.recorded_patches or self.reached >= len(self.recorded)
            self.new_patches += [name] if self.patches[name] else []
        return self.patches[name]

    def is_retired(self, name: str) -> bool:
        """Whether the history has a step with this name next, which the code no longer has."""
        # An older workflow can come here again with this code, and the next step is then a live one.
        is_older = not (
            self.patched(f"retired {name}") or self.patched(f"retired {name} at {self.reached + 1}")
        )
        return is_older and self.reached < len(self.recorded) and self.recorded[self.reached] == name

    def unknown_outcomes(self) -> list[str]:
        """Only the node knows whether an open step has begun, so that must not matter here (PW-1)."""
        return self.left_open + [step.name for step in self.open.values() if step.reports_outcome()]

    def publish(self, name: str, value: bytes) -> None:
        sizes = {**self.published, name: len(name.encode()) + len(value)}
        if (size := sum(sizes.values())) > PUBLISHED_BYTES_MAX:
            limit = f"the limit is {PUBLISHED_BYTES_MAX}: publish less"
            raise SerializationError(f"the published values would have {size} bytes; {limit}")
        self.published, self.publishing[name] = sizes, value

    def warn(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.add(text)
            self._note({"Warning": text})

    def differ(self, reason: str, remedy: str) -> None:
        if reason not in self.warnings:
            self.warnings.add(reason)
            self._note({"Difference": {"reason": reason, "remedy": remedy}})

    def use_network(self, reason: str, remedy: str) -> None:
        self.differ(reason, remedy)
        if self.forbids_network:
            self.get_stuck(reason, remedy)
            raise Stopped(reason)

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

    def _note(self, note: Serialized) -> None:
        self.notes.append(note)

    def _reach(self, step: Step) -> None:
        self.reached = step.number = self.reached + 1
        if self.reached > len(self.recorded) and not self.loop.is_unloaded:
            self.is_replaying = False
        self.open[step.number] = step
        if step.body is not None:
            self.bodies[step.number] = step
        if step.arguments is not None and step.arguments.names is not None:
            self._compare_names(step, step.arguments)
        self.new_steps.append((step, self.new_patches))
        self.new_patches = []

    def _compare_names(self, step: Step, arguments: Fingerprint) -> None:
        """The node compares the values of the arguments, and reports a difference in the same words."""
        if step.number > len(self.recorded):
            self.new_patches.append(self.names.patch(step.number, arguments))
        elif self.names.differ(step.number, arguments):
            site = f'step {step.number}, "{step.name}" ({step.location})'
            remedy = "declare the former name of a class or a field, or deploy the code that began it"
            self.differ(f"{site}, has other arguments than in its first run", remedy)

    def _abandon(self, step: Step) -> None:
        if self.open.pop(step.number, None) is not None:
            self.abandoned.append(step.number)
            # The node may have recorded an attempt, which then runs to its end.
            if not step.options.once:
                self.bodies.pop(step.number, None)

    def _finish(self, outcome: str, step: int, **fields: Any) -> None:
        if step > self.reached:
            self.end = "Diverged"
        self.loop.now = max(self.loop.now, (fields.get("elapsed_ms") or 0) / 1_000)
        if outcome == "LeftOpen" and not (step in self.open and self.open[step].is_withdrawn):
            return
        self.bodies.pop(step, None)
        found = self.open.pop(step, None)
        if found is None:
            return
        if isinstance(found.waiter, Timer):
            self.loop.fire(found.waiter, fields.get("elapsed_ms") is not None)
        elif found.waiter is not None and not found.waiter.done():
            self._settle(found, found.waiter, outcome, fields)

    def _settle(self, step: Step, future: asyncio.Future[Any], outcome: str, fields: dict[str, Any]) -> None:
        if step.action == "Retired":
            future.set_result(None)
        elif outcome == "Output":
            try:
                # A wait that has reached its deadline has an empty output.
                data = bytes(fields["value"])
                future.set_result(self._decoded(step, data) if data else None)
            except Exception as error:
                number, problem = step.number, values.problem_of(error, step.returns)
                self.get_stuck(
                    f"its code has changed: step {number} ({step.location}) has an output that is {problem}",
                    f"deploy the code that began it, or use `mobula flows fork --from {number}`",
                )
        elif outcome == "LeftOpen":
            self.left_open.append(step.name)
            future.cancel()
        elif outcome == "StepCancelled" and step.is_withdrawn:
            future.cancel()
        elif outcome == "StepCancelled" and self.is_cancelled:
            self.held.append(future)
        elif outcome == "StepCancelled":
            future.set_exception(StepFailed(f"{step.name} was cancelled", step.name))
        elif outcome == "OverBudget":
            future.set_exception(OverBudget(fields["text"], step.name))
        else:
            record = None if fields.get("exception") is None else bytes(fields["exception"])
            if lost := lost_class(record):
                reason = f"step {step.number} has raised {lost}, a class that the code no longer has"
                self.differ(reason, "keep its old name, as `Old = New` does, and deploy")
            # A `once` step ends with an exception only if it has had no effect.
            is_unknown = fields["is_unknown"] and not (step.options.once and record is not None)
            future.set_exception(
                step_failure(fields["text"], step.name, is_unknown, record, step.also_raises)
            )

    def _decoded(self, step: Step, data: bytes) -> Any:
        def warn(text: str) -> None:
            self.warn(f"the value of step {step.number} {text}")

        if step.action not in ("Signal", "Child"):
            return values.decode(data, step.returns, warn)
        return values.decode_sent(
            data, step.returns, is_new=False, warn=warn, is_output=step.action == "Child"
        )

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
        if self.cancellations.put_off and self.cancellations.cancel_put_off():
            return True
        if self.main.done():
            self.is_cancel_due = False
            if self._close():
                return True
        elif self.is_cancel_due and not any(map(self.cancellations.is_held_up_by, self.open.values())):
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
            self.cancellations.warn_of_unread_results()
            self.end = self.outcome
        return False

    def _check_outcome(self) -> None:
        try:
            self.outcome: Serialized = {"Completed": self.main.result()}
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) and self.is_cancelled:
                self.outcome = "Cancelled"
            elif all(isinstance(it, self.fails_on) for it in leaves(error)):
                self.outcome = {"Failed": {"text": failure_text(error), "exception": record_of(error)}}
            else:
                self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if self.end is None:
            self.is_replaying = False
            log.error("the workflow %r is stuck", self.id, exc_info=error)
            cause = next((it for it in leaves(error) if not isinstance(it, self.fails_on)), error)
            self.get_stuck(f"its code raised {described(cause)} ({locations.of_error(cause)})")
