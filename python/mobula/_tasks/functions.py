"""Functions that run as tasks."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Generic, Protocol, overload

from .._actors.actors import ActorClass, is_generator
from .._actors.specs import ActorCode
from .._runtime.driver import current
from .._runtime.frames import Request
from .._runtime.hints import P, R_co, T
from .._runtime.objects import ObjectRef
from .._runtime.options import OF_TASKS, Options, TaskOptions
from .._runtime.streams import Stream
from .._runtime.submit import Code, Mode, Submitter

if TYPE_CHECKING:
    from typing_extensions import Unpack

RETRIES_DEFAULT = 3

# What generator functions are declared to return.
Yielding = Iterator[T] | AsyncIterator[T]


class RemoteFunction(Generic[P, R_co]):
    """A function with `.remote()`. Calling it directly runs it in this process."""

    def __init__(self, code: Code, options: Options) -> None:
        update_wrapper(self, code.target, updated=())
        self._code, self._options = code, options
        self._is_generator = is_generator(code.target)
        self._submitter = Submitter(Request.SUBMIT, options.name or code.name, options)

    # References can stand for arguments of any type, so calls with one are not checked.
    @overload
    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def remote(self, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> R_co: ...
    @overload
    def remote(self, a: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> R_co: ...
    @overload
    def remote(self, a: Any, b: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> R_co: ...
    @overload
    def remote(self, a: Any, b: Any, c: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> R_co: ...
    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        """Starts a task and returns its `ObjectRef`, or a `Stream` for a generator.

        An argument that is an `ObjectRef` is replaced by its value, for which the task waits. Raises
        `TypeError` if the arguments do not fit the function.
        """
        self._code.signature.check(args, kwargs)
        if self._is_generator:
            return self._stream(args, kwargs)
        code, digest = self._code.store(current())
        submitter = self._submitter
        return ObjectRef(
            submitter.submit(code, Mode.FUNCTION, digest, args, kwargs), submitter.name, is_task=True
        )

    def options(self, **options: Unpack[TaskOptions]) -> RemoteFunction[P, R_co]:
        """Returns the same function with other options."""
        return RemoteFunction(self._code, self._options.updated(OF_TASKS, options))

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Any:
        return self._code.target(*args, **kwargs)

    def _stream(self, args: Any, kwargs: Any) -> Any:
        function = self._code.target
        host = ActorCode(_AsyncGeneratorHost if inspect.isasyncgenfunction(function) else _GeneratorHost)
        host.name = self._submitter.name
        options = self._options._replace(name=None, retries=0, once=False)
        host_class: ActorClass[..., Any] = ActorClass(host, options)
        actor = host_class.remote()
        return actor.items.remote(function, *args, **kwargs)


class _Unannotated:
    """No function returns this, so it matches only functions of unknown type, which are seldom generators."""


class TaskDecorator(Protocol):
    """What `mobula.task` returns for options without a function."""

    @overload
    def __call__(self, function: Callable[P, _Unannotated], /) -> RemoteFunction[P, ObjectRef[Any]]: ...
    @overload
    def __call__(self, function: Callable[P, Yielding[T]], /) -> RemoteFunction[P, Stream[T]]: ...  # type: ignore[overload-overlap]
    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, T]], /
    ) -> RemoteFunction[P, ObjectRef[T]]: ...
    @overload
    def __call__(self, function: Callable[P, T], /) -> RemoteFunction[P, ObjectRef[T]]: ...


@overload
def task(
    function: Callable[P, _Unannotated], /, **options: Unpack[TaskOptions]
) -> RemoteFunction[P, ObjectRef[Any]]: ...
@overload
def task(  # type: ignore[overload-overlap]
    function: Callable[P, Yielding[T]], /, **options: Unpack[TaskOptions]
) -> RemoteFunction[P, Stream[T]]: ...
@overload
def task(
    function: Callable[P, Coroutine[Any, Any, T]], /, **options: Unpack[TaskOptions]
) -> RemoteFunction[P, ObjectRef[T]]: ...
@overload
def task(function: Callable[P, T], /, **options: Unpack[TaskOptions]) -> RemoteFunction[P, ObjectRef[T]]: ...
@overload
def task(function: None = None, /, **options: Unpack[TaskOptions]) -> TaskDecorator: ...
def task(function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
    """Makes a function a task: `@mobula.task`, or `@mobula.task(cpus=2, memory="4GB")`.

    `function.remote(...)` then runs it in a worker process, and returns an `ObjectRef`. The options are:

    - `cpus`: the cores to reserve. The default is 1, or 0 for a generator.
    - `gpus`: a share of one GPU, such as 0.5, or a whole number of GPUs of one node.
    - `memory`: a size such as `"4GB"`. A task that exceeds it is killed, and retried with more.
    - `labels` and `resources`: what the node must offer, such as `["ssd"]` and `{"licences": 1}`.
    - `env`: an `Env` with packages, variables and files.
    - `name`: the name of the task in output and statistics.
    - `retries`: further attempts after its process or node has died, by default 3. `once=True` allows none.
    - `priority`: lets the task take capacity from work with a lower priority. The default is 0.

    One of these options can choose the node: `within` names a reservation, `node` and `prefer_node` take the
    id of a node, and `spread=True` uses as many nodes as possible.
    """
    if function is None:
        return partial(task, **options)
    if isinstance(function, type) or not callable(function):
        raise TypeError(f"`mobula.task` takes a function, not {function!r}: use `mobula.actor` for a class")
    # A stream that waits for its reader must not keep others from starting.
    defaults = Options(cpus=0 if is_generator(function) else 1, retries=RETRIES_DEFAULT)
    return RemoteFunction(Code(function), defaults.updated(OF_TASKS, options))


class _GeneratorHost:
    def items(self, function: Any, /, *args: Any, **kwargs: Any) -> Iterator[Any]:
        yield from function(*args, **kwargs)


class _AsyncGeneratorHost:
    async def items(self, function: Any, /, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        async for item in function(*args, **kwargs):
            yield item
