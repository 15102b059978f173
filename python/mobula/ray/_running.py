"""Runs tasks and the methods of actors in a worker, with Ray's options."""

from __future__ import annotations

import atexit
import inspect
import os
import pickle
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import lru_cache, partial
from types import CoroutineType
from typing import Any, NamedTuple, NoReturn

from .. import api
from .._runtime.driver import current
from .._runtime.errors import ActorExit
from .._runtime.output import set_title_prefix, show_in_ps, task_name
from .._runtime.poison import end_if_poisoned
from .._tasks.calls import RELOAD
from ._outlet import Outlet
from ._program import Context, Here, enter
from ._refs import TASK_ID_BYTES
from ._results import shaped
from .exceptions import RayTaskError, TaskCancelledError, _ConstructorFailed
from .runtime_env import _run_setup_hook

KEEP_DEVICES_VARIABLE = "RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES"
# Scripts and people look for this in the output of `ps` and `nvidia-smi`.
TITLE_PREFIX = "ray::"
# The keywords of a call that are meant for this module.
OWN_KEYWORDS = ("_ray_after", "_ray_call", "_ray_outlet", "_ray_replaceable", RELOAD)
# The pickle of a task is followed by its id and this. Earlier releases send neither, and ignore both.
ID_MARK = b"#"

#: The id of the running task. The call of an actor gets one when somebody asks for it.
task_id: ContextVar[str | None] = ContextVar("task_id", default=None)
#: The function of the running task, or the name of the running method.
callee: ContextVar[Any] = ContextVar("callee", default=None)


class Call(NamedTuple):
    """The options of a task or a call that its worker carries out."""

    #: A number, "streaming" or "dynamic", or None to return the result as it is.
    returns: int | str | None = None
    retry_on: tuple[type[BaseException], ...] = ()
    retries: int = 0
    concurrency_group: str | None = None
    #: After so many calls of its function, the worker ends. With 0, it never does.
    calls_max: int = 0
    #: The name that the call of a method has in place of its own.
    name: str | None = None


PLAIN = Call()


class Task:
    """Stands for a function. The last argument of a call is the pickle of its `Context` and its `Call`."""

    #: How often this worker has run it.
    calls = 0

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self.function, self.__name__ = function, name

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        pickled, id = args[-1], None
        if pickled.endswith(ID_MARK):
            pickled, id = pickled[: -TASK_ID_BYTES - 1], pickled[-TASK_ID_BYTES - 1 : -1].hex()
        context, call = _loaded(pickled)
        enter(context)
        task_id.set(id)
        callee.set(self.function)
        self.calls += 1
        if 0 < call.calls_max <= self.calls:
            current().retire()
        try:
            if not kwargs and call.returns is None:
                return self.function(*args[:-1])
            return _Attempts(self.function, args, kwargs, call, slice(-1)).run()
        except SystemExit as end:
            _exit(end)
        except KeyboardInterrupt as error:
            raise TaskCancelledError("the task was interrupted") from error
        except BaseException as error:
            _raise_sendable(error)


class Host:
    """The base of the class that Mobula runs for an actor.

    Its methods call the methods of the user's instance.
    """

    __ray_class__: type
    __ray_is_async__: bool

    def __init__(self, /, *args: Any, **kwargs: Any) -> None:
        enter(context := _loaded(args[-1])[0])
        self._ray_lanes = _lanes_of(context.lanes, self.__ray_is_async__) if context.lanes else {}
        construct = partial(self._ray_construct, args[:-1], kwargs)
        # What the constructor leaves on its event loop or in its thread is there for the default group.
        if context.lanes:
            self._ray_lanes[None].submit(construct).result()
        else:
            construct()

    def _ray_construct(self, args: Any, kwargs: dict[str, Any]) -> None:
        try:
            self._ray_instance = self.__ray_class__(*args, **kwargs)
        except SystemExit as end:
            _exit_actor(end)
        except ActorExit:
            raise
        except BaseException as error:
            raise _ConstructorFailed(f"{type(error).__name__}: {error}") from error
        finally:
            _exit_if_asked()
        if hasattr(self.__ray_class__, "__ray_shutdown__"):
            atexit.register(self._ray_instance.__ray_shutdown__)


async def call_in_lane(host: Host, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """With concurrency groups, the host is always `async`, so a waiting call holds no thread."""
    import asyncio

    lane = host._ray_lanes[kwargs.get("_ray_call", PLAIN).concurrency_group]
    call = call_async_method if host.__ray_is_async__ else call_method
    return await asyncio.wrap_future(lane.submit(partial(call, host._ray_instance, name, args, kwargs)))


def _lanes_of(limits: Mapping[str | None, int], is_async: bool) -> dict[str | None, Any]:
    """Gives each concurrency group threads or an event loop of its own, so that none can block another."""
    from .._actors.concurrency import EventLoop, Threads

    kind = EventLoop if is_async else Threads
    return {name: kind(limit) for name, limit in limits.items()}


def call_method(instance: Any, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    task_id.set(None)
    callee.set(name)
    try:
        if "_ray_call" not in kwargs:
            return _method(instance, name)(*args, **kwargs)
        return _Attempts(_method(instance, name), args, kwargs, kwargs.get("_ray_call", PLAIN)).run()
    except SystemExit as end:
        _exit_actor(end)
    except BaseException as error:
        _raise_sendable(error)
    finally:
        _exit_if_asked()


async def call_async_method(instance: Any, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    _exit_if_asked()
    task_id.set(None)
    callee.set(name)
    try:
        attempts = _Attempts(_method(instance, name), args, kwargs, kwargs.get("_ray_call", PLAIN))
        return await attempts.run_async()
    except SystemExit as end:
        _exit_actor(end)
    except BaseException as error:
        _raise_sendable(error)
    finally:
        _exit_if_asked()


def _call_with(instance: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    return function(instance, *args, **kwargs)


#: The methods that every actor has.
BUILT_IN: dict[str, Callable[..., Any]] = {
    "__ray_call__": _call_with,
    "__ray_ready__": lambda instance: True,
    "__ray_terminate__": lambda instance: api.exit_actor(),
}


class _Attempts:
    """Calls a function until it succeeds or may not be retried. `own` selects its part of `args`."""

    def __init__(
        self, function: Any, args: Any, kwargs: dict[str, Any], call: Call, own: slice = slice(None)
    ) -> None:
        self.function, self.call, self.own = function, call, own
        self.outlet: Outlet | None = kwargs.get("_ray_outlet")
        self.is_replaceable = "_ray_replaceable" in kwargs
        self.reload: Any = kwargs.get(RELOAD)
        self.args, self.kwargs, self.retries = args, kwargs, call.retries
        if call.name:
            task_name.set(call.name)
            show_in_ps(call.name)

    def run(self) -> Any:
        while True:
            try:
                result = self._begin()
                if type(result) is CoroutineType or inspect.isasyncgen(result):
                    from .._actors.concurrency import run_coroutine

                    return run_coroutine(self._finish_async(result))
                return self._finish(result)
            except Exception as error:
                if not self._is_retried(error):
                    raise
            self._prepare_retry()

    async def run_async(self) -> Any:
        while True:
            try:
                return await self._finish_async(self._begin())
            except Exception as error:
                if not self._is_retried(error):
                    raise
            self._prepare_retry()

    def _begin(self) -> Any:
        kwargs = {name: it for name, it in self.kwargs.items() if name not in OWN_KEYWORDS}
        return self.function(*self.args[self.own], **kwargs)

    def _finish(self, result: Any) -> Any:
        if self.call.returns is None:
            return result
        return shaped(result, self.call.returns, self.outlet, self._is_retried, self.is_replaceable)

    async def _finish_async(self, result: Any) -> Any:
        if type(result) is CoroutineType:
            result = await result
        if inspect.isasyncgen(result) and self.outlet is not None:
            return await self.outlet.send_all_async(result, self.is_replaceable)
        if inspect.isasyncgen(result):
            result = (item for item in [item async for item in result])
        return self._finish(result)

    def _is_retried(self, error: Exception) -> bool:
        is_retried = self.retries > 0 and isinstance(error, self.call.retry_on) and not Here.is_exiting
        if is_retried:
            # Only another process could succeed then.
            end_if_poisoned(error)
        return is_retried

    def _prepare_retry(self) -> None:
        """The failed attempt may have changed its arguments."""
        self.retries -= 1
        self.args, self.kwargs = self.reload()


def _method(instance: Any, name: str) -> Any:
    if name in BUILT_IN:
        return BUILT_IN[name].__get__(instance)
    if callable(method := getattr(instance, name)):
        return method
    # As in Ray, an attribute such as `self.count` does not hide the method `count`.
    return inspect.getattr_static(type(instance), name).__get__(instance)


@lru_cache(maxsize=256)
def _loaded(pickled: bytes) -> tuple[Context, Call]:
    context, call = pickle.loads(pickled)
    set_title_prefix(TITLE_PREFIX)
    show_in_ps(task_name.get())
    if os.environ.get(KEEP_DEVICES_VARIABLE, "0").lower() not in ("", "0", "false"):
        os.environ.pop("CUDA_VISIBLE_DEVICES", None)
        if visible := context.runtime_env.get("env_vars", {}).get("CUDA_VISIBLE_DEVICES"):
            os.environ["CUDA_VISIBLE_DEVICES"] = visible
    _run_setup_hook(context.runtime_env)
    return context, call


def _raise_sendable(error: BaseException) -> NoReturn:
    """Mobula sends only an `Exception` with its class, so any other travels as the cause of one."""
    is_cancelled = type(error).__name__ == "CancelledError"
    if is_cancelled or isinstance(error, (Exception, ActorExit, GeneratorExit, KeyboardInterrupt)):
        raise
    raise RayTaskError(task_name.get(), repr(error), error) from error


def _exit(end: SystemExit) -> NoReturn:
    """In Ray, `sys.exit` ends the worker, which counts as a crash."""
    if end.code is not None and not isinstance(end.code, int):
        print(end.code, file=sys.stderr)
    os._exit(end.code if isinstance(end.code, int) else int(end.code is not None))


def _exit_actor(end: SystemExit) -> NoReturn:
    if not end.code:
        api.exit_actor()
    _exit(end)


def _exit_if_asked() -> None:
    """The code of the actor may have caught the exception of `exit_actor`."""
    if Here.is_exiting:
        api.exit_actor()
