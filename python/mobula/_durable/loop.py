"""The event loop of one workflow. It runs only when it is told to, and always in the same order."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Protocol

if TYPE_CHECKING:
    from .cancellations import Cancellations
    from .randomness import Draws
    from .steps import Step

log = logging.getLogger("mobula.workflows")

TIME_RESOLUTION_S = 0.001


class Owner(Protocol):
    """What a loop and the guards ask of the execution that it belongs to."""

    main: asyncio.Task[bytes]
    draws: Draws
    is_replaying: bool
    cancellations: Cancellations

    def use_network(self, reason: str, remedy: str) -> None:
        """Reports a call that each replay would repeat, or stops the code before it is made."""

    def start_timer(self, timer: Timer, seconds: float) -> Callable[[], None]:
        """Returns the function that stops the timer."""

    def refuse(self, what: str) -> NoReturn:
        """Stops the workflow, whose code has used something that a replay could not repeat."""


class Future(asyncio.Future):  # type: ignore[type-arg]
    """Sets of futures must not be ordered by addresses, which differ in a replay."""

    order = 0

    def __hash__(self) -> int:
        return self.order


class Request(NamedTuple):
    """One call of `cancel`."""

    #: The task that was cancelled, and each task to which asyncio has passed that on.
    tasks: tuple[Task, ...]
    #: The number of cancellations that the first of them had before.
    earlier: int


class Task(asyncio.Task):  # type: ignore[type-arg]
    #: The cancellation that a task which awaits this task is passing on.
    passed_on: Request | None = None
    #: The cancellations that have reached it in its present wait.
    requests: tuple[Request, ...] = ()
    #: Its latest step, if that has had an effect which the code must learn of.
    effect: Step | None = None
    #: Whether code has asked for its outcome, and whether a callback has, as that of a `gather` does.
    is_heard = is_passed_on = False
    #: What each `gather` or `shield` around it has raised in place of its result.
    dropped_for: tuple[BaseException, ...] = ()
    group: object = None

    def __init__(self, coroutine: Any, order: int, loop: Loop, **options: Any) -> None:
        self.order, self.creator = order, asyncio.current_task(loop)
        #: The effects that its own tasks have returned since its latest step began.
        self.inner_effects: list[Step] = []
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self.order

    def __await__(self) -> Generator[Any, None, Any]:
        self.is_heard = True
        return super().__await__()

    def result(self) -> Any:
        self._note_reading(has_outcome=True)
        return super().result()

    def exception(self) -> BaseException | None:
        self._note_reading(has_outcome=self._exception is not None)
        return super().exception()

    def add_done_callback(self, callback: Any, /, **options: Any) -> None:
        if getattr(callback, "__qualname__", "").startswith("TaskGroup."):
            self.group = getattr(callback, "__self__", callback)
        super().add_done_callback(callback, **options)

    def returned_effects(self) -> list[Step]:
        has_returned = self.done() and not self.cancelled() and self._exception is None
        return [it for it in (self.effect, *self.inner_effects) if it and has_returned]

    def is_read(self) -> bool:
        """Whether any code has learnt how it has ended. A group that ends well says that of all its tasks."""
        if self.dropped_for and not self.is_heard:
            return all(it is self._exception for it in self.dropped_for)
        is_in_sound_group = self.group is not None and not getattr(self.group, "_aborting", False)
        return self.is_heard or self.is_passed_on or is_in_sound_group

    def cancel(self, *args: Any, **options: Any) -> bool:
        tasks, earlier = self.passed_on or ((), self.cancellations())
        request, self.passed_on = Request((*tasks, self), earlier), None
        if isinstance(awaited := getattr(self, "_fut_waiter", None), Task):
            awaited.passed_on = request
        else:
            self.requests += (request,)
        return super().cancel(*args, **options)

    def cancel_again(self, request: Request) -> bool:
        """It counts as the same cancellation."""
        self.passed_on = request._replace(tasks=())
        if is_cancelled := self.cancel():
            getattr(self, "uncancel", int)()
        return is_cancelled

    def cancellations(self) -> int:
        """Before Python 3.11 they are not counted, and nothing takes one back."""
        return int(getattr(self, "cancelling", int)())

    def _note_reading(self, has_outcome: bool) -> None:
        self.is_heard |= asyncio.current_task(self.get_loop()) is not None
        self.is_passed_on |= has_outcome


class Timer(asyncio.TimerHandle):
    stop: Callable[[], None]


class Loop(asyncio.AbstractEventLoop):
    """Has callbacks, tasks and timers, and refuses sockets, threads and processes."""

    def __init__(self, owner: Owner) -> None:
        self.owner = owner
        self.ready: deque[asyncio.Handle] = deque()
        #: The unfinished tasks, oldest first.
        self.tasks: dict[Task, None] = {}
        # Each has a counter of its own, since versions of Python differ in the futures that they create.
        self.task_numbers, self.future_numbers = itertools.count(), itertools.count()
        self.now = 0.0
        self.is_unloaded = False

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Makes this the running loop. The caller must not be a task of another one."""
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            yield
        finally:
            asyncio._set_running_loop(outer)

    def run_ready(self, goes_on: Callable[[], bool]) -> None:
        while self.ready and goes_on():
            handle = self.ready.popleft()
            if not handle.cancelled():
                handle._run()

    def fire(self, timer: Timer, has_recorded_time: bool) -> None:
        # The duration may have been edited since, so it only makes up for the rounding of a recorded time.
        if not has_recorded_time or timer.when() <= self.now + TIME_RESOLUTION_S:
            self.now = max(self.now, timer.when())
        self.ready.append(timer)

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        handle = asyncio.Handle(callback, args, self, context)
        self.ready.append(handle)
        return handle

    def call_later(self, delay: float, callback: Any, *args: Any, context: Context | None = None) -> Timer:  # type: ignore[override]
        return self.call_at(self.now + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> Timer:  # type: ignore[override]
        timer = Timer(when, callback, args, self, context)
        timer.stop = self.owner.start_timer(timer, when - self.now)
        return timer

    def create_future(self) -> Future:
        future = Future(loop=self)
        future.order = next(self.future_numbers)
        return future

    def create_task(self, coro: Any, **options: Any) -> Task:
        task = Task(coro, next(self.task_numbers), loop=self, **options)
        self.tasks[task] = None
        task.add_done_callback(self._note_end)
        return task

    def time(self) -> float:
        """The seconds from the first step to the latest event of the history, which a replay gets again."""
        return self.now

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if not self.is_unloaded and not isinstance(error, asyncio.CancelledError):
            log.error("in a workflow: %s", context["message"], exc_info=error)

    def _note_end(self, task: Task) -> None:
        del self.tasks[task]
        self.owner.cancellations.note_end(task)

    def _timer_handle_cancelled(self, timer: Timer) -> None:
        timer.stop()


def is_in_workflow() -> bool:
    return isinstance(asyncio._get_running_loop(), Loop)


def running_owner() -> Owner | None:
    """The execution whose code this thread is running, if any."""
    loop = asyncio._get_running_loop()
    return loop.owner if type(loop) is Loop else None


def make_asyncio_repeatable() -> None:
    """Replaces those parts of asyncio whose order depends on addresses or on the version of Python.

    Outside workflows they do what they did. This has to run before programs import them.
    """
    if hasattr(asyncio.wait, "__wrapped__"):
        return
    for module in (asyncio, asyncio.tasks):
        vars(module).update(
            wait=_with_tasks_in_order(module.wait),
            as_completed=_with_tasks_in_order(module.as_completed),
            wait_for=_with_own_wait_for(module.wait_for),
            shield=_with_dropped_task_noted(module.shield),
        )
    gathering = vars(asyncio.tasks)["_GatheringFuture"]
    gathering.__hash__, gathering.cancel = _hash_of_gathering, _with_lost_outcomes_reported(gathering.cancel)
    gathering.set_exception = _fail_gathering


def _with_tasks_in_order(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def call(fs: Iterable[Any], *args: Any, **options: Any) -> Any:
        if is_in_workflow():
            fs = [asyncio.ensure_future(it) for it in dict.fromkeys(fs)]
        return function(fs, *args, **options)

    return call


def _with_own_wait_for(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def call(*args: Any, **options: Any) -> Any:
        return (_wait_for if is_in_workflow() else function)(*args, **options)

    return call


async def _wait_for(fut: Awaitable[Any], timeout: float | None) -> Any:
    """Before Python 3.12 the awaitable runs as a task, and so reaches its steps later than in 3.12."""
    if timeout is None:
        return await fut
    task, owner = asyncio.ensure_future(fut), running_owner()
    assert owner is not None
    owner.cancellations.begin_wait()
    try:
        await asyncio.wait([task], timeout=timeout)
        is_late = task.cancel()
    except asyncio.CancelledError as cancellation:
        task.cancel()
        return await owner.cancellations.outcome_first(task, cancellation)
    try:
        if is_late:
            await asyncio.wait([task])
    except asyncio.CancelledError as cancellation:
        if not owner.cancellations.waits_for_all():
            raise
        return await owner.cancellations.outcome_first(task, cancellation)
    try:
        return task.result()
    except asyncio.CancelledError:
        if is_late:
            raise asyncio.TimeoutError from None
        raise


def _with_lost_outcomes_reported(cancel: Callable[..., bool]) -> Callable[..., bool]:
    """A `gather` that is cancelled raises that, whatever its tasks return."""

    @wraps(cancel)
    def call(gathering: Any, *args: Any, **options: Any) -> bool:
        loop = gathering.get_loop()
        if isinstance(loop, Loop) and not gathering.done():
            loop.owner.cancellations.note_unheard(gathering._children)
            gathering.reason = getattr(gathering, "reason", args[0] if args else options.get("msg"))
        return cancel(gathering, *args, **options)

    return call


def _with_dropped_task_noted(shield: Callable[..., Any]) -> Callable[..., Any]:
    def note_end(inner: asyncio.Future[Any], outer: asyncio.Future[Any]) -> None:
        if outer.cancelled():
            _drop(inner, asyncio.CancelledError())

    @wraps(shield)
    def call(arg: Any, **options: Any) -> Any:
        if not is_in_workflow():
            return shield(arg, **options)
        outer = shield(inner := asyncio.ensure_future(arg), **options)
        outer.add_done_callback(partial(note_end, inner))
        return outer

    return call


def _fail_gathering(gathering: asyncio.Future[Any], error: BaseException) -> None:
    if isinstance(gathering.get_loop(), Loop):
        _drop(gathering, error)
        # A scope of anyio knows its cancellation by the message, which a task that has returned lacks.
        if isinstance(error, asyncio.CancelledError) and (reason := getattr(gathering, "reason", None)):
            error.args = error.args or (reason,)
    asyncio.Future.set_exception(gathering, error)


def _drop(future: asyncio.Future[Any], error: BaseException) -> None:
    if isinstance(future, Task):
        future.dropped_for += (error,)
    for child in getattr(future, "_children", ()):
        _drop(child, error)


def _hash_of_gathering(future: asyncio.Future[Any]) -> int:
    children = getattr(future, "_children", None)
    return hash(children[0]) if children and isinstance(future.get_loop(), Loop) else object.__hash__(future)


def _refusal(name: str) -> Callable[..., NoReturn]:
    return lambda loop, *args, **options: loop.owner.refuse(f"the event loop's `{name}`")


for _name in vars(asyncio.AbstractEventLoop).keys() - vars(Loop).keys():
    if not _name.startswith("_"):
        setattr(Loop, _name, _refusal(_name))
