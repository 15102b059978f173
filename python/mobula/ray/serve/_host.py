"""The class that Mobula serves in place of a deployment."""

from __future__ import annotations

import asyncio
import atexit
import inspect
import os
import pickle
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, NamedTuple

from ..._runtime.driver import current
from ..._serving.answers import items_of
from .._pinned import pins_handles
from .._program import Context, enter
from ._http import answer, started
from .exceptions import RayServeException
from .handle import _Returned


class Spec(NamedTuple):
    """What a replica is made of."""

    target: Any
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    user_config: Any


class ReplicaContext(NamedTuple):
    """What a replica knows about itself."""

    app_name: str
    deployment: str
    replica_tag: str
    servable_object: Any


class Here:
    replica: ReplicaContext | None = None


def get_replica_context() -> ReplicaContext:
    """Describes this replica. Raises `RayServeException` in any other process."""
    if Here.replica is None:
        raise RayServeException("`serve.get_replica_context` works only inside a deployment")
    return Here.replica


class Host:
    async def __init__(self, app_name: str, name: str, context: Context, spec: bytes) -> None:  # type: ignore[misc]
        # The tasks and actors of a replica are in the namespace of its driver.
        current()
        enter(context)
        target, args, kwargs, user_config = pickle.loads(spec)
        is_class = isinstance(target, type)
        # The constructor can already ask for its context, which has the instance.
        self.instance = target.__new__(target) if is_class else target
        Here.replica = ReplicaContext(app_name, name, os.urandom(4).hex(), self.instance)
        if is_class:
            await _resolved(self.instance.__init__(*args, **kwargs))
        if user_config is not None:
            await _resolved(self._method("reconfigure")(user_config))
        if hasattr(target, "__del__"):
            # Python may never collect the instance, and cannot await its finalizer.
            finalize, target.__del__ = self.instance.__del__, lambda _: None
            _at_exit(lambda: _resolved(finalize()))
        app = getattr(target, "_ray_application", None)
        self.app = app and await started(app, _at_exit)

    async def call(self, _method: str, **named: Any) -> Any:
        result = await _resolved(self._call(_method, named))
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError(f"`{_method}` is a generator: call it through `handle.options(stream=True)`")
        return _Returned.wrap(result)

    async def stream(self, _method: str, **named: Any) -> AsyncIterator[Any]:
        result = await _resolved(self._call(_method, named))
        if not isinstance(result, (Iterator, AsyncIterator)):
            raise TypeError(f"`{_method}` is no generator: call it through a handle without `stream=True`")
        async for item in items_of(result):
            yield _Returned.wrap(item)

    async def asgi(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        if self.app:
            await self.app(scope, receive, send)
        else:
            await answer(self._method("__call__"), scope, receive, send)

    async def check_health(self) -> None:
        if hasattr(self.instance, "check_health"):
            await _resolved(self.instance.check_health())

    def _call(self, method: str, named: dict[str, Any]) -> Any:
        # The result is pickled later, in the context of this request.
        pins_handles.set(True)
        named = {name: _Returned.unwrap(value) for name, value in named.items()}
        args = [named.pop(name) for name in list(named) if name.isdigit()]
        return self._method(method)(*args, **named)

    def _method(self, name: str) -> Any:
        if name == "__call__" and inspect.isfunction(self.instance):
            return self.instance
        if not hasattr(self.instance, name):
            raise RayServeException(
                f"the deployment {get_replica_context().deployment} has no method `{name}`"
            )
        return getattr(self.instance, name)


def _at_exit(function: Callable[[], Any]) -> None:
    loop = asyncio.get_running_loop()
    atexit.register(lambda: loop.run_until_complete(function()))


async def _resolved(value: Any) -> Any:
    return await value if inspect.iscoroutine(value) else value
