"""Runs tasks and the methods of actors in a worker, with Ray's options."""

from __future__ import annotations

import atexit
import inspect
import os
import pickle
import sys
from collections.abc import Iterable, Mapping
from contextvars import ContextVar, copy_context
from functools import lru_cache
from itertools import count, islice
from types import CoroutineType
from typing import Any, Callable, NamedTuple, NoReturn

from .. import api
from .._tasks.parts import Parts
from ._generators import DynamicObjectRefGenerator
from ._outlet import Outlet
from ._program import Context, enter
from ._refs import adopted
from .exceptions import _ConstructorFailed

KEEP_DEVICES_VARIABLE = "RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES"

#: The id of the running task, once somebody has asked for it.
task_id: ContextVar[str | None] = ContextVar("task_id", default=None)


class Call(NamedTuple):
    """The options of a task or a call that its worker carries out."""

    #: A number, "streaming" or "dynamic", or None to return the result as it is.
    returns: int | str | None = None
    retry_on: tuple[type[BaseException], ...] = ()
    retries: int = 0
    concurrency_group: str | None = None


PLAIN = Call()


class Task:
    """Stands for a function. The last argument of a call is the pickle of its `Context` and its `Call`."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self.function, self.__name__ = function, name

    def __call__(self, /, *args: Any, _ray_outlet: Any = None, _ray_after: None = None, **kwargs: Any) -> Any:
        context, call = _loaded(args[-1])
        enter(context)
        task_id.set(None)
        try:
            return _run(self.function, args[:-1], kwargs, call, _ray_outlet)
        except SystemExit as end:
            _exit(end)


class Host:
    """The base of the class that Mobula runs for an actor. Its methods call those of the user's instance."""

    __ray_class__: type

    def __init__(self, /, *args: Any, **kwargs: Any) -> None:
        enter(context := _loaded(args[-1])[0])
        self._ray_lanes = Lanes(context.lanes) if context.lanes else None
        try:
            self._ray_instance = self.__ray_class__(*args[:-1], **kwargs)
        except Exception as error:
            raise _ConstructorFailed(f"{type(error).__name__}: {error}") from error
        if hasattr(self.__ray_class__, "__ray_shutdown__"):
            atexit.register(self._ray_instance.__ray_shutdown__)


class Lanes:
    """The concurrency groups of an actor. Its host is always `async`, so a waiting call holds no thread."""

    def __init__(self, limits: Mapping[str | None, int]) -> None:
        import asyncio
        from concurrent.futures import ThreadPoolExecutor

        self.turns = {name: asyncio.Semaphore(limit) for name, limit in limits.items()}
        self.threads = ThreadPoolExecutor(sum(limits.values()), "mobula-actor")

    async def call(self, instance: Any, name: str, args: Any, kwargs: dict[str, Any], is_async: bool) -> Any:
        import asyncio

        group = kwargs.get("_ray_call", PLAIN).concurrency_group
        async with self.turns[group]:
            if is_async:
                return await call_async_method(instance, name, args, kwargs)
            call = self.threads.submit(copy_context().run, call_method, instance, name, args, kwargs)
            return await asyncio.wrap_future(call)


def call_method(instance: Any, name: str, args: Any, kwargs: dict[str, Any]) -> Any:
    task_id.set(None)
    try:
        if "_ray_call" not in kwargs and name not in BUILT_IN:
            return getattr(instance, name)(*args, **kwargs)
        return _run(_method(instance, name), args, kwargs, *_instructions(kwargs))
    except SystemExit as end:
        _exit_actor(end)


async def call_async_method(instance: Any, name: str, args: Any, kwargs: dict[str, Any]) -> Any:
    task_id.set(None)
    try:
        return await _run_async(_method(instance, name), args, kwargs, *_instructions(kwargs))
    except SystemExit as end:
        _exit_actor(end)


def _call_with(instance: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    return function(instance, *args, **kwargs)


#: The methods that every actor has.
BUILT_IN: dict[str, Callable[..., Any]] = {
    "__ray_call__": _call_with,
    "__ray_ready__": lambda instance: True,
    "__ray_terminate__": lambda instance: api.exit_actor(),
}


def _method(instance: Any, name: str) -> Any:
    return BUILT_IN[name].__get__(instance) if name in BUILT_IN else getattr(instance, name)


def _instructions(kwargs: dict[str, Any]) -> tuple[Call, Any]:
    """Takes the keywords that are meant for this module out of those of a call."""
    kwargs.pop("_ray_after", None)
    return kwargs.pop("_ray_call", PLAIN), kwargs.pop("_ray_outlet", None)


@lru_cache(maxsize=256)
def _loaded(pickled: bytes) -> tuple[Context, Call]:
    context, call = pickle.loads(pickled)
    if os.environ.get(KEEP_DEVICES_VARIABLE, "0").lower() not in ("", "0", "false"):
        os.environ.pop("CUDA_VISIBLE_DEVICES", None)
        if visible := context.runtime_env.get("env_vars", {}).get("CUDA_VISIBLE_DEVICES"):
            os.environ["CUDA_VISIBLE_DEVICES"] = visible
    return context, call


def _run(function: Any, args: Any, kwargs: dict[str, Any], call: Call, outlet: Outlet | None) -> Any:
    for attempt in count():
        try:
            result = function(*args, **kwargs)
            if type(result) is CoroutineType or inspect.isasyncgen(result):
                import asyncio

                return asyncio.run(_shaped_async(result, call, outlet))
            return result if call.returns is None else _shaped(result, call, outlet)
        except call.retry_on:
            if attempt == call.retries:
                raise


async def _run_async(function: Any, args: Any, kwargs: dict[str, Any], call: Call, outlet: Any) -> Any:
    for attempt in count():
        try:
            return await _shaped_async(function(*args, **kwargs), call, outlet)
        except call.retry_on:
            if attempt == call.retries:
                raise


async def _shaped_async(result: Any, call: Call, outlet: Outlet | None) -> Any:
    if type(result) is CoroutineType:
        result = await result
    if inspect.isasyncgen(result) and outlet is not None:
        await outlet.send_all_async(result)
        return None
    if inspect.isasyncgen(result):
        result = [item async for item in result]
    return result if call.returns is None else _shaped(result, call, outlet)


def _shaped(result: Any, call: Call, outlet: Outlet | None) -> Any:
    if call.returns == 0:
        return None
    if not isinstance(result, Iterable):
        raise ValueError(f"with `num_returns={call.returns!r}`, a task cannot return {type(result).__name__}")
    if outlet is not None:
        outlet.send_all(result)
        return None
    if not isinstance(call.returns, int):
        return DynamicObjectRefGenerator([adopted(api.put(item)) for item in result])
    values = list(islice(result, call.returns + 1))
    if len(values) != call.returns:
        found = len(values) if len(values) < call.returns else "more"
        raise ValueError(f"the task has `num_returns={call.returns}`, but returned {found} values")
    return values[0] if call.returns == 1 else Parts(values)


def _exit(end: SystemExit) -> NoReturn:
    """In Ray, `sys.exit` ends the worker, which counts as a crash."""
    if end.code is not None and not isinstance(end.code, int):
        print(end.code, file=sys.stderr)
    os._exit(end.code if isinstance(end.code, int) else int(end.code is not None))


def _exit_actor(end: SystemExit) -> NoReturn:
    if not end.code:
        api.exit_actor()
    _exit(end)
