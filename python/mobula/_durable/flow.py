"""The interface for the code of a workflow."""

from __future__ import annotations

import asyncio
import reprlib
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextvars import copy_context
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, overload
from uuid import UUID

from .._runtime.hints import P, T
from .._text import readable
from . import apps, values
from .chat import Chat, Completion
from .entities import EntityMethod
from .errors import TEXT_LENGTH_MAX, EntityFailed
from .execution import Execution, Stopped
from .fingerprints import Fingerprint, fingerprint
from .limits import COUNT_MAX, checked_name
from .loop import running_owner
from .queues import Queue
from .readers import reader_of
from .steps import (
    FOREVER_MS,
    Body,
    Duration,
    Options,
    Step,
    checked_amounts,
    checked_pauses,
    milliseconds,
    moment,
)

if TYPE_CHECKING:
    from ..llm import Model
    from .workflows import Workflow

Input = TypeVar("Input")


UNSTATED: Any = object()

# It also survives a `__repr__` that fails.
_brief = reprlib.Repr()
_brief.maxstring = _brief.maxother = 300
_brief.maxlist = _brief.maxtuple = _brief.maxdict = 20


class Flow:
    """Runs the steps of a workflow, which gets it as its first argument.

    Each method returns a coroutine, and any number of them can run at a time with `asyncio.gather`,
    `asyncio.wait` or tasks. Cancelling one cancels its step. A `once` step, a call of an entity or a child
    that has begun gives its outcome first, unless it is a child that waits for an operator.
    """

    def __init__(self, execution: Execution, options: Options) -> None:
        self._execution, self._options = execution, options

    @property
    def id(self) -> str:
        """The id of this workflow."""
        return self._execution.id

    @property
    def unknown_outcomes(self) -> list[str]:
        """The names of the children, `once` steps and calls of entities that have given no outcome yet.

        They may have had their effect. They are children that wait for an operator, or belong to another
        task, such as a branch of a `gather`. After a timeout, look here before you await anything else.
        """
        return self._execution.unknown_outcomes()

    def options(
        self,
        *,
        retries: int | None = None,
        pauses: tuple[Duration, Duration] | None = None,
        timeout: Duration | None = None,
        once: bool | None = None,
        reserve: Mapping[str, int] | None = None,
        despite_cancel: bool | None = None,
        queue: Queue | None = None,
        name: str | None = None,
        returns: Any = UNSTATED,
    ) -> Flow:
        """Returns a flow whose steps have these options.

        An option that could not act leaves the workflow stuck.

        A step is tried again `retries` times (10), after `pauses` that double from the first to the longest
        (0.2 s and 5 min). Each attempt may take `timeout` (no limit). With `once` it never repeats. `reserve`
        is taken from the budget before each attempt, or given to a child. `despite_cancel` is for cleaning
        up. Each attempt waits for its turn in the `queue`. `name` and `returns` replace the name of the
        function and the annotation of its result.

            await flow.options(retries=3, reserve={"tokens": 4000}).step(judge, claim)
        """
        if retries is not None and (type(retries) is not int or not 0 <= retries <= COUNT_MAX):
            raise ValueError(f"`retries` must be a whole number from 0 on, not {retries!r}")
        if queue is not None and not isinstance(queue, Queue):
            raise TypeError(f"`queue` must be a `mobula.Queue`, not {queue!r}")
        stated: dict[str, Any] = {
            "retries": retries,
            "pauses_ms": None if pauses is None else checked_pauses(pauses),
            "timeout_ms": None if timeout is None else milliseconds(timeout, "timeout"),
            "once": None if once is None else bool(once),
            "reserve": None if reserve is None else checked_amounts(reserve, "reserve"),
            "despite_cancel": None if despite_cancel is None else bool(despite_cancel),
            "queue": queue,
            "name": None if name is None else checked_name(name, "the name of a step"),
            "returns": None if returns is UNSTATED else (returns,),
        }
        changes = {option: value for option, value in stated.items() if value is not None}
        return Flow(self._execution, self._options._replace(**changes))

    @overload
    def step(
        self, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def step(
        self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    def step(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        """Calls a function, in a thread unless it is `async`, and records its result.

        It runs again after an exception, and if its process ends before the result is stored;
        `mobula.current_step().key` lets the receiver of an effect detect that. When no attempt is left, it
        raises a `StepFailed` that also has the class of the last exception. It can also raise `OverBudget`.
        The method of an entity takes effect once in all attempts, also in a `partial`.
        """
        if not callable(function):
            getattr(function, "close", lambda: None)()
            raise TypeError("a step takes a function and its arguments: `flow.step(pay, 5)`, not `pay(5)`")
        options = self._options
        inner, all_args, all_kwargs = _unwrapped(function, args, kwargs)
        if isinstance(inner, EntityMethod):
            (returns,) = options.returns or (inner.returns,)
            fields = inner.addressed(all_args, all_kwargs)
            step = Step(options.name or inner.__name__, "Call", fields, options, returns)
            # In release 0.5.0, a method in a `partial` was recorded without its receiver and raised this.
            receiver = (inner.kind, inner.key) if inner is function else ()
            step.also_raises = () if receiver else (EntityFailed,)
            step.arguments = _fingerprint((*receiver, *all_args), all_kwargs)
            step.shown_arguments = _shown((inner.key, *all_args), all_kwargs) if options.once else None
            return self._perform(step)
        (returns,) = options.returns or (values.annotation_of(function, "return"),)
        # All attempts get the arguments as they are now, whatever the code does with them meanwhile.
        args, kwargs = values.copied_arguments(args, kwargs)
        body = Body(function, args, kwargs, copy_context())
        function, args, kwargs = _unwrapped(function, args, kwargs)
        name = options.name or str(getattr(function, "__name__", type(function).__name__))
        arguments = _fingerprint(options.depends_on or args, kwargs)
        step = Step(name, "Run", None, options, returns, body, arguments)
        step.shown_arguments = _shown(options.depends_on or args, kwargs) if options.once else None
        return self._perform(step)

    def chat(
        self,
        server: Model | str,
        messages: Sequence[Mapping[str, Any]] | str,
        *,
        max_tokens: int | None = None,
        api_key: str | None = None,
        **fields: Any,
    ) -> Coroutine[Any, Any, Completion]:
        """Asks a language model, in a step that writes the text to the stream and charges the real usage.

        `server` is a pool from `mobula.llm`, its name, or the base URL of a server with OpenAI's API.
        Either `max_tokens` or `max_completion_tokens` must limit the answer. `fields` are further fields of
        the request, such as `model` or `tools`. Unless the options say otherwise, each attempt reserves the
        most "tokens" that it could cost, and may take ten minutes and 0.1 s for each token of the limit. An
        answer that is cut off is asked for again. Raises as `step` does.

            answer = await flow.chat("smol", [{"role": "user", "content": question}], max_tokens=200)
        """
        chat, options = Chat(server, api_key, messages, max_tokens, fields, self.id), self._options
        reserve = {"tokens": chat.most_tokens, **options.reserve}
        timeout = chat.timeout if options.timeout_ms is None else None
        flow = self.options(name=options.name or "chat", reserve=reserve, timeout=timeout)
        return flow._depending_on(messages).step(chat.complete)

    def sleep(self, duration: Duration) -> Coroutine[Any, Any, None]:
        """Waits for some seconds or a `timedelta`, which a replay cannot change. It soon uses no memory."""
        fields = {"duration_ms": milliseconds(duration, "duration")}
        return self._perform(Step("", "Sleep", fields, self._without_body()))

    @overload
    def signal(self, name: str, kind: type[T], *, timeout: None = None) -> Coroutine[Any, Any, T]: ...

    @overload
    def signal(self, name: str, kind: type[T], *, timeout: Duration) -> Coroutine[Any, Any, T | None]: ...

    @overload
    def signal(
        self, name: str, kind: Any = Any, *, timeout: Duration | None = None
    ) -> Coroutine[Any, Any, Any]: ...

    def signal(
        self, name: str, kind: Any = Any, *, timeout: Duration | None = None
    ) -> Coroutine[Any, Any, Any]:
        """Returns the next signal with this name, which may have arrived earlier, or None at the `timeout`.

        A signal whose value is no valid `kind` is skipped, which `mobula flows` shows.
        """
        fields = {"timeout_ms": FOREVER_MS if timeout is None else milliseconds(timeout, "timeout")}
        name = checked_name(name, "the name of a signal")
        return self._perform(Step(name, "Signal", fields, self._without_body(), kind))

    def child(self, workflow: Workflow[Input, T], input: Input = UNSTATED) -> Coroutine[Any, Any, T]:
        """Runs another workflow, on any node that hosts it, and returns its output.

        Raises a `StepFailed` that also has the class of its exception if it fails. A child is cancelled with
        its parent, and ends before it.
        """
        if not hasattr(workflow, "encode_input"):
            raise TypeError(f"a child is a function with `@mobula.workflow`, not {workflow!r}")
        fields = {"input": workflow.encode_input(input)}
        step = Step(workflow.kind, "Child", fields, self._without_body(), workflow.returns)
        step.arguments = fingerprint([input])
        return self._perform(step)

    def now(self) -> Coroutine[Any, Any, datetime]:
        """Returns the time in UTC at which the workflow first got here, to the millisecond."""
        step = Step("", "Now", None, self._without_body(), int)
        return _moment(self._execution, self._checked(step))

    def uuid(self) -> UUID:
        """Returns a random UUID that is the same in each replay. This is no step, and is not awaited."""
        self._check_loop()
        return UUID(bytes=self._execution.draws.bytes("flow", 16), version=4)

    def random(self) -> float:
        """Returns a random number from 0 to below 1 that is the same in each replay. It is not awaited."""
        self._check_loop()
        return self._execution.draws.generator("flow").random()

    def publish(self, name: str, value: Any) -> None:
        """Sets a value that callers can ask for, also while the workflow sleeps and after its end.

        It is stored with the next step or wait, and replaces an earlier value of this name. Raises
        `SerializationError` if it cannot be stored, or if all values together would exceed 128 KiB.

            flow.publish("question", f"Refund {cents} cents?")
        """
        self._check_loop()
        name = checked_name(name, "the name of a published value")
        self._execution.publish(name, values.encode_untyped(value, f"the published value {name!r}"))

    async def retired(self, name: str) -> None:
        """Stands where the code had a step, a signal or a child with this name, or a "sleep" or "now".

        A workflow whose history has that here goes past it, and for all others this does nothing. A retired
        step without a result does not run again, and a child is waited for. If an attempt has begun and its
        outcome is unknown, the workflow is stuck.

            await flow.retired("send_fax")
        """
        self._check_loop()
        if self._execution.is_retired(checked_name(name, "the name of a step")):
            await self._perform(Step(name, "Retired", None, self._without_body()))

    def patched(self, name: str) -> bool:
        """Is false for the workflows that had passed this place before the patch existed.

        This lets the code gain or lose steps without a new version. The first answer holds for the whole
        workflow. Delete the call together with the old branch once those workflows have ended.
        """
        self._check_loop()
        return self._execution.patched(checked_name(name, "the name of a patch"))

    def continue_as_new(self, input: Any = UNSTATED) -> Coroutine[Any, Any, NoReturn]:
        """Starts this workflow again with another input and an empty history, so that it can go on forever.

        It keeps its id, its parent, what is left of its budget, its unreceived signals and the end of its
        stream. Awaiting this never returns. It raises `RuntimeError` while a step or a child runs.

            return await flow.continue_as_new(summary)
        """
        self._check_loop()
        execution = self._execution
        return execution.continue_as_new(apps.workflows[execution.kind].encode_input(input, execution.kept))

    def __repr__(self) -> str:
        return f"Flow({self.id!r})"

    def _settled_by(self, convert: Callable[[Any], Any]) -> Flow:
        """For adapters: `convert` turns what an operator settles a step with into its result, or raises."""
        return Flow(self._execution, self._options._replace(settled_by=convert))

    def _depending_on(self, *arguments: Any) -> Flow:
        """For adapters: a replay compares these in place of the arguments of the step."""
        return Flow(self._execution, self._options._replace(depends_on=arguments))

    def _asking_about(self, key: str) -> Flow:
        """For adapters: a step in doubt shows this key in place of its own, which nobody has received."""
        return Flow(self._execution, self._options._replace(sent_key=key))

    def _warn(self, text: str) -> None:
        """For adapters: adds a lasting warning to the status of the workflow."""
        self._execution.warn(text)

    def _get_stuck(self, reason: str, remedy: str) -> NoReturn:
        """For adapters: stops the workflow until other code is deployed."""
        self._execution.get_stuck(reason, remedy)
        raise Stopped(reason)

    def _without_body(self) -> Options:
        if self._options.name is not None or self._options.returns is not None:
            raise TypeError("the options `name` and `returns` act only on `flow.step`")
        return self._options

    def _perform(self, step: Step) -> Coroutine[Any, Any, Any]:
        return self._execution.perform(self._checked(step))

    def _checked(self, step: Step) -> Step:
        self._check_loop()
        # A type without a stored form is refused before the step has had an effect.
        reader_of(step.returns)
        return step

    def _check_loop(self) -> None:
        if asyncio._get_running_loop() is not self._execution.loop:
            raise RuntimeError("only the code of a workflow can use its `flow`, and a step cannot")


def current_flow() -> Flow | None:
    """The flow of the workflow whose code is running. None anywhere else, also in the body of a step."""
    owner = running_owner()
    return Flow(owner, owner.options) if isinstance(owner, Execution) else None


async def _moment(execution: Execution, step: Step) -> datetime:
    return moment(await execution.perform(step))


def _unwrapped(
    function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]:
    while isinstance(function, partial):
        args, kwargs = (*function.args, *args), {**function.keywords, **kwargs}
        function = function.func
    return function, args, kwargs


def _shown(args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
    named = (f"{name}={_brief.repr(value)}" for name, value in kwargs.items())
    return readable(", ".join([*map(_brief.repr, args), *named])[:TEXT_LENGTH_MAX]) or None


def _fingerprint(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Fingerprint | None:
    return fingerprint([*args, *(kwargs[name] for name in sorted(kwargs))]) if args or kwargs else None
