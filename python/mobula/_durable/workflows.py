"""Declares workflows."""

from __future__ import annotations

import inspect
import warnings
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cached_property
from typing import Any, Generic, Literal, TypeVar

from .._runtime.annotations import signature_of
from .._runtime.features import Serialized
from . import apps, values
from .errors import WorkflowIdTaken
from .flow import UNSTATED, Flow
from .handles import WorkflowHandle
from .kept import Kept
from .limits import checked_name
from .requests import Request, text_of
from .steps import NO_OPTIONS, Duration, Options, checked_amounts, milliseconds, moment, unix_ms

Input = TypeVar("Input")
Output = TypeVar("Output")
Code = Callable[[Flow, Input], Awaitable[Output]] | Callable[[Flow], Awaitable[Output]]

KEEP_DEFAULT = timedelta(days=7)


def workflow(
    kind: str,
    *,
    keep: Duration = KEEP_DEFAULT,
    fails_on: type[Exception] | tuple[type[Exception], ...] = (),
    strict: bool = False,
    over_budget: Literal["raise", "wait"] = "raise",
    out_of_retries: Literal["raise", "wait"] = "raise",
) -> Callable[[Code[Input, Output]], Workflow[Input, Output]]:
    """Declares an async function that continues where it was after a crash.

    To continue, it runs again from the top, and each step with a recorded result returns that. Clocks and
    I/O therefore belong inside steps. `kind` is the name and the version under which it is stored, and `keep`
    is how long it stays after its end. `StepFailed`, `Fatal` and the types in `fails_on` fail it for good;
    any other exception leaves it stuck until its code is corrected.

    If a replay gives a step other arguments, or the code uses the network between steps, the workflow gets a
    warning; with `strict` it is stuck. With `over_budget="wait"`, a step for which too little is left waits
    for `add_budget` instead of raising `OverBudget`. With `out_of_retries="wait"`, a step whose retries are
    spent leaves the workflow stuck until `mobula flows retry` instead of raising `StepFailed`.

        @mobula.workflow("shop.refund/1")
        async def refund(flow: mobula.Flow, cents: int) -> int:
            if not await flow.signal("approved", bool, timeout=timedelta(days=3)):
                return 0
            return await flow.options(once=True).step(pay, cents)
    """
    if callable(kind):
        raise TypeError('a workflow needs a name under which it is stored: `@mobula.workflow("refund/1")`')
    failures = fails_on if isinstance(fails_on, tuple) else (fails_on,)
    if not all(isinstance(it, type) and issubclass(it, Exception) for it in failures):
        raise TypeError(f"`fails_on` must be a class of exceptions or a tuple of them, not {fails_on!r}")

    for option, choice in (("over_budget", over_budget), ("out_of_retries", out_of_retries)):
        if choice not in ("raise", "wait"):
            raise ValueError(f'`{option}` must be "raise" or "wait", not {choice!r}')

    def declare(function: Code[Input, Output]) -> Workflow[Input, Output]:
        made: Workflow[Input, Output] = Workflow(kind)
        made.function, made.parameter = function, _input_parameter(function)
        made.keep_ms, made.fails_on, made.__doc__ = milliseconds(keep, "keep"), failures, function.__doc__
        made.is_strict, made.waits_for_operator = bool(strict), out_of_retries == "wait"
        if over_budget == "wait":
            made.options = Options(waits_for_budget=True)
        apps.check_kind(kind, function)
        apps.workflows[kind] = made
        return made

    return declare


class Workflow(Generic[Input, Output]):
    """A kind of workflow, as `@mobula.workflow` returns it.

    The constructor refers to a workflow whose code this program does not have, such as one in Rust:

        refund = mobula.Workflow("shop.refund/1", returns=int)
    """

    function: Callable[..., Awaitable[Any]] | None = None
    #: The parameter that takes the input, if the function has one.
    parameter: inspect.Parameter | None = None
    keep_ms = 0
    fails_on: tuple[type[Exception], ...] = ()
    is_strict = waits_for_operator = False
    #: The options that all its steps begin with.
    options = NO_OPTIONS

    def __init__(self, kind: str, *, returns: Any = Any) -> None:
        self.kind, self._returns = checked_name(kind, "the kind of a workflow"), returns

    def start(
        self,
        id: str,
        input: Input = UNSTATED,
        *,
        budget: Mapping[str, int] | None = None,
        exactly: bool = False,
    ) -> WorkflowHandle[Output]:
        """Starts a workflow, and returns once that is on disk. A workflow with this id is left as it is.

        If that has another input, this gives a `RuntimeWarning`, or with `exactly` raises `WorkflowIdTaken`.
        `budget` limits what its steps and children may reserve of each unit. Raises `SerializationError`
        if the input does not fit its annotation, and `WorkflowError` if no node hosts the kind.
        """
        handle, data = self.at(id), self.encode_input(input)
        stored = handle._start(data, checked_amounts(budget or {}, "budget")).wait()
        self._compare_inputs(id, data, stored, exactly)
        return handle

    async def start_async(
        self,
        id: str,
        input: Input = UNSTATED,
        *,
        budget: Mapping[str, int] | None = None,
        exactly: bool = False,
    ) -> WorkflowHandle[Output]:
        """Like `start`, for coroutines."""
        handle, data = self.at(id), self.encode_input(input)
        stored = await handle._start(data, checked_amounts(budget or {}, "budget"))
        self._compare_inputs(id, data, stored, exactly)
        return handle

    def at(self, id: str) -> WorkflowHandle[Output]:
        """Returns a handle of the workflow with this id, which need not exist yet."""
        return WorkflowHandle(self.kind, checked_name(id, "the id of a workflow"), self.returns)

    def schedule(
        self,
        name: str,
        pattern: str,
        input: Input = UNSTATED,
        *,
        zone: str = "UTC",
        budget: Mapping[str, int] | None = None,
        overlap: Literal["allow", "skip", "wait", "queue"] = "allow",
    ) -> datetime:
        """Starts a workflow at each time of a cron pattern from now on, and returns the next such time.

        The schedule is stored under `name`, in place of an earlier schedule, and each run has the id
        `NAME/TIME`. If a run is still open at the next time, `overlap` decides: "allow" starts another beside
        it, "skip" leaves the time out, "wait" afterwards runs only the latest time, and "queue" runs every
        time in turn, up to 1,000 that wait. After an outage, all but "queue" run only the latest missed time.
        Warns if it replaces the schedule of another workflow. Raises `WorkflowError` for an invalid pattern
        or time zone.

            report.schedule("nightly", "0 3 * * *", zone="Europe/Berlin")
        """
        if overlap not in ("allow", "skip", "wait", "queue"):
            raise ValueError(f"`overlap` must be 'allow', 'skip', 'wait' or 'queue', not {overlap!r}")
        plan = {
            "overlap": overlap,
            "pattern": checked_name(pattern, "the pattern"),
            "zone": checked_name(zone, "`zone`"),
            "input": text_of(self.encode_input(input)),
            "budget": checked_amounts(budget or {}, "budget"),
        }
        request = Request(self.kind, checked_name(name, "the name of a schedule"), {"schedule": plan})
        next_ms, warning = request.wait()
        if warning is not None:
            warnings.warn(warning, RuntimeWarning, stacklevel=2)
        return moment(next_ms)

    def unschedule(self, name: str) -> bool:
        """Removes a schedule, and returns whether it existed. The workflows that it has started go on."""
        return bool(Request(self.kind, checked_name(name, "the name of a schedule"), "unschedule").wait())

    def pause_schedule(self, name: str) -> None:
        """Lets a schedule start no runs until it is resumed. Raises `WorkflowError` if there is none."""
        self._change_schedule(name, "pause")

    def resume_schedule(self, name: str) -> None:
        """Ends the pause of a schedule. The times that have passed run only with a `backfill`."""
        self._change_schedule(name, "resume")

    def backfill(self, name: str, start: datetime, end: datetime) -> None:
        """Starts a run for each past time of a schedule in this range, unless the journal still has that run.

        Both ends count, and need a time zone. If runs must not overlap, they go one after the other. Raises
        `WorkflowError` if there is no such schedule, or if it has no such time or more than 10,000.

            report.backfill("nightly", now - timedelta(days=7), now)
        """
        self._change_schedule(name, {"backfill": {"from": unix_ms(start), "to": unix_ms(end)}})

    def _change_schedule(self, name: str, change: Serialized) -> None:
        Request(self.kind, checked_name(name, "the name of a schedule"), {"change_schedule": change}).wait()

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        remedy = "use `.start(id, input)`, or `flow.child(workflow, input)` in another workflow"
        raise TypeError(f"a workflow cannot be called: {remedy}")

    def __repr__(self) -> str:
        return f"Workflow({self.kind!r})"

    # Annotations are looked at late, since they may name classes that follow the function.
    @cached_property
    def returns(self) -> Any:
        return self._returns if self.function is None else values.annotation_of(self.function, "return")

    @cached_property
    def takes(self) -> Any:
        if self.function is None or self.parameter is None:
            return Any
        return values.annotation_of(self.function, self.parameter.name)

    def encode_input(self, input: Any, kept: Kept | None = None) -> bytes:
        what = f"the input of {self.kind!r}"
        if self.function is None:
            return values.encode_untyped(None if input is UNSTATED else input, what)
        if self.parameter is None:
            if input is not UNSTATED:
                raise TypeError(f"the workflow {self.kind!r} takes no input")
            return values.encode(None, Any, what)
        if input is UNSTATED and self.parameter.default is inspect.Parameter.empty:
            raise TypeError(f"the workflow {self.kind!r} needs its input `{self.parameter.name}`")
        input = self.parameter.default if input is UNSTATED else input
        return values.encode(input, self.takes, what, kept=kept)

    def _compare_inputs(self, id: str, asked: bytes, stored: str | None, must_agree: bool) -> None:
        """The node returns the `stored` input if that has other bytes, as an equal set may have too."""
        if stored is None:
            return
        # The input of another version may have another type.
        with suppress(Exception):
            if values.decode(asked, self.takes) == values.decode(b64decode(stored), self.takes):
                return
        text = f"the workflow {id!r} was started with another input, and keeps that: choose another id"
        if must_agree:
            raise WorkflowIdTaken(text)
        warnings.warn(text, RuntimeWarning, stacklevel=3)


def _input_parameter(function: Callable[..., Any]) -> inspect.Parameter | None:
    if not inspect.iscoroutinefunction(function):
        raise TypeError(f"a workflow is an `async def`, unlike {getattr(function, '__name__', function)!r}")
    parameters = list(signature_of(function).parameters.values())
    positional = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    if len(parameters) not in (1, 2) or any(it.kind not in positional for it in parameters):
        remedy = "put several values into a dataclass"
        raise TypeError(f"the workflow `{function.__name__}` takes `flow` and at most one input: {remedy}")
    return parameters[1] if len(parameters) == 2 else None
