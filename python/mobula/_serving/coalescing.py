"""Joins the concurrent calls of a coroutine function into batches, within one process."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import wraps
from typing import Any

from .._runtime.annotations import signature_of

Function = Callable[..., Awaitable[Any]]


def coalesced(max: int = 32, wait: float = 0.01) -> Callable[[Function], Function]:
    """Lets an `async` function or method take lists, while each of its callers passes and gets one value.

        @mobula.serving.coalesced(max=16)
        async def embed(texts: list[str]) -> list[list[float]]: ...

        vector = await embed("hello")

    Unlike `@batched`, it is for a step inside a request, such as in an ASGI application. A batch begins when
    it has `max` calls or has waited for `wait` seconds, and the batch before has ended. All of its callers
    get the exception that it raises. The result has `max` and `wait` as attributes, which can be changed.
    """
    if max < 1 or wait < 0:
        raise ValueError("`max` must be at least 1, and `wait` at least 0")

    def decorate(function: Function) -> Function:
        if not inspect.iscoroutinefunction(function):
            raise TypeError(f"only an `async def` without `yield` can take batches, unlike {function!r}")
        is_method = next(iter(signature_of(function).parameters), None) == "self"
        # By the id of the instance.
        lines: dict[int, _Line] = {}

        @wraps(function)
        async def call(*args: Any, **kwargs: Any) -> Any:
            instance, args = (args[:1], args[1:]) if is_method else ((), args)
            key = id(instance[0]) if instance else 0
            if key not in lines or lines[key].task.done():
                lines[key] = _Line(function, instance, call)
            return await lines[key].join(args, kwargs)

        vars(call).update(max=max, wait=wait)
        return call

    return decorate


class _Line:
    """The calls that wait, and the task that works them off."""

    def __init__(self, function: Function, instance: tuple[Any, ...], limits: Any) -> None:
        # Importing this at the top would delay the start of every replica.
        import asyncio

        self.function, self.instance, self.limits = function, instance, limits
        self.waiting: list[tuple[tuple[Any, ...], dict[str, Any], asyncio.Future[Any]]] = []
        self.is_full = asyncio.Event()
        self.task = asyncio.ensure_future(self._work())

    def join(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        if any(
            len(args) != len(other) or kwargs.keys() != named.keys() for other, named, _ in self.waiting[:1]
        ):
            raise TypeError("the calls of a batch must pass the same arguments, in the same way")
        answer = self.task.get_loop().create_future()
        self.waiting.append((args, kwargs, answer))
        if len(self.waiting) >= self.limits.max:
            self.is_full.set()
        return answer

    async def _work(self) -> None:
        import asyncio

        while self.waiting:
            if len(self.waiting) < self.limits.max:
                self.is_full.clear()
                with suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(self.is_full.wait(), self.limits.wait)
            # The callers of the others have been cancelled.
            calls = [call for call in self.waiting if not call[2].done()]
            batch, self.waiting = calls[: self.limits.max], calls[self.limits.max :]
            if batch:
                await self._run(*zip(*batch))
        # An idle line must not keep its instance alive.
        self.instance = ()

    async def _run(self, args: Any, kwargs: Any, answers: Any) -> None:
        try:
            named = {name: [given[name] for given in kwargs] for name in kwargs[0]}
            results = list(await self.function(*self.instance, *map(list, zip(*args)), **named))
            if len(results) != len(answers):
                raise ValueError(f"a batch of {len(answers)} calls got {len(results)} results")
            for answer, result in zip(answers, results):
                if not answer.done():
                    answer.set_result(result)
        except Exception as error:
            for answer in answers:
                if not answer.done():
                    answer.set_exception(error)
        finally:
            # If the function was cancelled, its callers must not wait for good.
            for answer in answers:
                answer.cancel()
