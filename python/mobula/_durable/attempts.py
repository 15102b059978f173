"""Runs the body of a step."""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, NoReturn

from .._runtime.errors import SerializationError
from .._runtime.poison import end_if_poisoned
from . import values
from .errors import Fatal, causes, denies_effect, described, leaving_in_doubt
from .limits import ANSWER_BYTES, RESULT_BYTES_MAX, STREAM_BYTES_MAX
from .loop import log
from .reading import Mismatch
from .step_errors import record_of
from .steps import Body, Duration, Step, checked_amounts, milliseconds

# What an item counts for besides its value.
ITEM_BYTES = 64

Answer = Callable[[Any], None]

_current: ContextVar[StepRun] = ContextVar("mobula.step")


class StepRun:
    """One attempt of a step, as its body sees it. See `mobula.current_step`."""

    def __init__(
        self,
        key: str,
        attempt: int,
        announce: Callable[[], None],
        step: Step | None = None,
        warn: Callable[[str], object] = lambda _: None,
    ) -> None:
        #: An idempotency key, which is unique to this step and the same for all its attempts.
        self.key = key
        #: The number of this attempt, from 1.
        self.attempt = attempt
        self._spent: dict[str, int] = {}
        self._retry_after_ms = 0
        self._exception: bytes | None = None
        self._items: deque[bytes] = deque()
        # None once the attempt has ended.
        self._room: int | None = STREAM_BYTES_MAX
        self._announce = announce
        self._step = step
        #: For adapters: adds a lasting warning to the status of the workflow, from any thread.
        self._warn = warn

    def spent(self, unit: str, amount: int) -> None:
        """States what the attempt has cost in total.

        The rest of its reservation returns to the budget. Without this call, all of it counts as spent.
        """
        self._spent.update(checked_amounts({unit: amount}, "spent"))

    def retry_after(self, pause: Duration) -> None:
        """States that the next attempt, if this attempt fails, must not begin before this time has passed.

        Pass what a server has asked for with `Retry-After`.
        """
        self._retry_after_ms = milliseconds(pause, "pause")

    def write(self, item: Any) -> None:
        """Adds an item to the stream of the workflow, which callers `read`. This does not block.

        It is committed within 50 ms, or with the result. If the attempt fails, readers are told to discard
        it. Raises `Fatal` if the item cannot be stored or the stream is full, and after the attempt has been
        cancelled or has timed out. That leaves a `once` step in doubt.
        """
        with leaving_in_doubt():
            self._write(item)

    def _write(self, item: Any) -> None:
        try:
            data = values.encode_untyped(item, "an item of the stream")
        except SerializationError as error:
            raise Fatal(str(error)) from None
        room = self._check_running()
        if room < len(data) + ITEM_BYTES:
            raise Fatal(f"the stream has reached {STREAM_BYTES_MAX} bytes: write less, or continue as new")
        self._room = room - len(data) - ITEM_BYTES
        self._items.append(data)
        self._announce()

    def _check_running(self) -> int:
        """A thread runs on after its attempt has ended. Returns the room that the stream has left."""
        if (room := self._room) is None:
            raise Fatal("the attempt has ended")
        return room


def current_step() -> StepRun:
    """Returns the attempt that is running.

    Raises `RuntimeError` outside the body of a step.

        def pay(cents: int) -> str:
            return bank.transfer(cents, idempotency_key=mobula.current_step().key)
    """
    run = _current.get(None)
    if run is None:
        raise RuntimeError("`current_step` can only be called in a function that `flow.step` runs")
    return run


class Attempt:
    """Runs a body in a task of the running loop."""

    def __init__(
        self, workflow: str, step: Step, body: Body, key: str, number: int, warn: Callable[[str], None]
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.answer: Answer | None = None
        self.outcome: dict[str, Any] | None = None
        self.run = StepRun(
            key, number, self._announce, step, lambda text: self.loop.call_soon_threadsafe(warn, text)
        )
        context = body.context.copy()
        context.run(_current.set, self.run)
        self.task = context.run(self.loop.create_task, self._finish(workflow, step, body))

    def follow(self, answer: Answer) -> None:
        """Passes an `Attempted` of the protocol to `answer`, once the body has ended or written something."""
        # From here on, a write in another thread announces itself.
        self.answer = answer
        self._report()

    def abort(self) -> None:
        self.run._room = self.answer = None
        self.task.cancel()

    async def _finish(self, workflow: str, step: Step, body: Body) -> None:
        self.outcome = await _outcome(workflow, step, body, self.run)
        self.run._room = None
        self._report()

    def _announce(self) -> None:
        if self.answer is not None:
            self.loop.call_soon_threadsafe(self._report)

    def _report(self) -> None:
        answer, outcome, waiting = self.answer, self.outcome, self.run._items
        if answer is None or (outcome is None and not waiting):
            return
        self.answer = None
        items, size = [], 0
        while waiting and size < ANSWER_BYTES:
            items.append(waiting.popleft())
            size += len(items[-1]) + ITEM_BYTES
        progress: dict[str, Any] = {"items": items} if items else {}
        # A frame has room for the largest result only if that is alone.
        if outcome and not waiting and len(outcome.get("Output", b"")) + size <= RESULT_BYTES_MAX:
            progress["outcome"] = outcome
            if self.run._spent:
                progress["spent"] = dict(self.run._spent)
            if "Output" not in outcome:
                progress.update(retry_after_ms=self.run._retry_after_ms, exception=self.run._exception)
        answer(progress)


async def call_anywhere(call: partial[Any]) -> Any:
    """Awaits a coroutine function, and runs any other in a thread."""
    if inspect.iscoroutinefunction(call.func):
        return await call()
    result = await asyncio.get_running_loop().run_in_executor(None, copy_context().run, _guarded, call)
    return await result if inspect.isawaitable(result) else result


async def settled_output(step: Step, stated: bytes) -> dict[str, Any]:
    """Returns what a step records for the output that an operator has stated, or why it refuses that."""
    try:
        if (convert := step.options.settled_by) is None:
            output = values.decode_sent(stated, step.returns, is_new=True, warn=_refuse)
        else:
            output = await call_anywhere(partial(convert, values.decode(stated, Any)))
        return {"Ok": values.encode(output, step.returns, "it", RESULT_BYTES_MAX)}
    except Exception as error:
        is_converted = step.options.settled_by is not None
        return {
            "Err": described(error) if is_converted else f"it is {values.problem_of(error, step.returns)}"
        }


def _refuse(doubt: str) -> NoReturn:
    """A misspelt field would otherwise get its default, while the operator can still correct it."""
    raise Mismatch(doubt)


async def _outcome(workflow: str, step: Step, body: Body, run: StepRun) -> dict[str, Any]:
    try:
        result = await _call(body)
    except asyncio.CancelledError as error:
        # The node ignores this if it has cancelled the attempt itself.
        return {"Unknown": described(error)}
    except BaseException as error:
        # A crash test ends an attempt by letting its next write fail.
        if run._room is not None:
            log.warning("attempt %d of %r in %r has failed", run.attempt, step.name, workflow, exc_info=error)
        end_if_poisoned(error)
        run._exception = record_of(error)
        if denies_effect(error) or (isinstance(error, Fatal) and not step.options.once):
            return {"Fatal": described(error)}
        # An exception can come after the effect as well as before it.
        return {"Unknown" if step.options.once or _may_have_run(error) else "Failed": described(error)}
    try:
        what = f"the result of {step.name!r}"
        return {"Output": values.encode(result, step.returns, what, RESULT_BYTES_MAX)}
    except Exception as error:
        return {"Unstorable": described(error).removeprefix(f"{SerializationError.__name__}: ")}


async def _call(body: Body) -> Any:
    # What a body did to its arguments would be missing in a replay, and would spoil the next attempt.
    args, kwargs = values.copied_arguments(body.args, body.kwargs)
    return await call_anywhere(partial(body.function, *args, **kwargs))


def _guarded(call: partial[Any]) -> Any:
    try:
        return call()
    except StopIteration as error:
        # A future cannot hold this exception, and would never be done.
        raise RuntimeError("the function raised StopIteration") from error


def _may_have_run(error: BaseException) -> bool:
    """Whether a request may have arrived. The node also looks for the usual words in the text."""
    broken = (ConnectionResetError, ConnectionAbortedError, BrokenPipeError)
    return any(isinstance(it, broken) or "Timeout" in type(it).__name__ for it in causes(error))
