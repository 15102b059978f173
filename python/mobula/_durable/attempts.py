"""Runs the body of a step."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any

from .._tasks.errors import SerializationError
from . import values
from .errors import Fatal, described
from .limits import THREADS_MAX
from .loop import log
from .steps import Body, Step, checked_amounts

_current: ContextVar[StepRun] = ContextVar("mobula.step")
_threads = ThreadPoolExecutor(THREADS_MAX, "mobula-step")


class StepRun:
    """One attempt of a step, as its body sees it. See `mobula.current_step`."""

    def __init__(self, key: str, attempt: int) -> None:
        #: An idempotency key, which is unique to this step and the same for all its attempts.
        self.key = key
        #: The number of this attempt, from 1.
        self.attempt = attempt
        self._spent: dict[str, int] = {}

    def spent(self, unit: str, amount: int) -> None:
        """States what the attempt has cost in total.

        The rest of its reservation returns to the budget. Without this call, all of it counts as spent.
        """
        self._spent.update(checked_amounts({unit: amount}, "spent"))


def current_step() -> StepRun:
    """Returns the attempt that is running. Raises `RuntimeError` outside the body of a step.

    def pay(cents: int) -> str:
        return bank.transfer(cents, idempotency_key=mobula.current_step().key)
    """
    run = _current.get(None)
    if run is None:
        raise RuntimeError("`current_step` can only be called in a function that `flow.step` runs")
    return run


def is_in_async_step() -> bool:
    return _current.get(None) is not None and threading.current_thread() is threading.main_thread()


async def attempt(workflow: str, step: Step, key: str, number: int) -> dict[str, Any]:
    """Returns an `Attempted` of the node's protocol."""
    assert step.body is not None
    run, context = StepRun(key, number), step.body.context.copy()
    context.run(_current.set, run)
    task = context.run(asyncio.ensure_future, _outcome(workflow, step, step.body, run))
    return {"outcome": await task, "spent": dict(run._spent)}


async def _outcome(workflow: str, step: Step, body: Body, run: StepRun) -> dict[str, Any]:
    try:
        result = await _call(body)
    except asyncio.CancelledError as error:
        # The node ignores this if it has cancelled the attempt itself.
        return {"Unknown": described(error)}
    except BaseException as error:
        log.warning("attempt %d of %r in %r has failed", run.attempt, step.name, workflow, exc_info=error)
        if isinstance(error, Fatal):
            return {"Fatal": described(error)}
        # An exception can come after the effect as well as before it.
        return {"Unknown" if step.options.once or _may_have_run(error) else "Failed": described(error)}
    try:
        return {"Output": values.encode(result, step.returns, f"the result of {step.name!r}")}
    except Exception as error:
        return {"Unstorable": described(error).removeprefix(f"{SerializationError.__name__}: ")}


async def _call(body: Body) -> Any:
    # What a body did to its arguments would be missing in a replay, and would spoil the next attempt.
    args, kwargs = values.copied((body.args, body.kwargs), {})
    call = partial(body.function, *args, **kwargs)
    if inspect.iscoroutinefunction(body.function):
        return await call()
    result = await asyncio.get_running_loop().run_in_executor(_threads, copy_context().run, _guarded, call)
    return await result if inspect.isawaitable(result) else result


def _guarded(call: partial[Any]) -> Any:
    try:
        return call()
    except StopIteration as error:
        # A future cannot hold this one, and would never be done.
        raise RuntimeError("the step raised StopIteration") from error


def _may_have_run(error: BaseException) -> bool:
    """Whether a request may have arrived. The node also looks for the usual words in the text."""
    broken = (ConnectionResetError, ConnectionAbortedError, BrokenPipeError)
    return any(isinstance(it, broken) or "Timeout" in type(it).__name__ for it in _causes(error))


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
