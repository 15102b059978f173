"""Constructs a served class, with the event loop in which its methods will run."""

from __future__ import annotations

import gc
import inspect
import logging
import re
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

# How asyncio, aiohttp and others complain.
NEEDS_LOOP = re.compile(r"no running event loop|no current event loop|running event loop is required", re.I)


class Starter:
    def __init__(self) -> None:
        self.loop: AbstractEventLoop | None = None

    def start(self, make: Callable[[], Any]) -> Any:
        """Returns an instance whose hooks have run."""
        instance = self._call(make, "the constructor")
        kind = type(instance)
        for name in dict.fromkeys(name for base in reversed(kind.__mro__) for name in vars(base)):
            if getattr(inspect.getattr_static(kind, name), "runs_on_start", False) is True:
                self._call(getattr(instance, name), f"`{name}`")
        return instance

    def state(self) -> tuple[AbstractEventLoop | None, bool]:
        """The loop, and whether it has tasks that must go on before the first coroutine is called."""
        return self.loop, self.loop is not None and bool(sys.modules["asyncio"].all_tasks(self.loop))

    def _call(self, function: Callable[[], Any], name: str) -> Any:
        """Some code needs a running loop, as `create_task` does. Other code needs none: `asyncio.run`."""
        if "asyncio" in sys.modules:
            self._current_loop()
        try:
            result = function()
            return self._current_loop().run_until_complete(result) if inspect.iscoroutine(result) else result
        except RuntimeError as error:
            if not NEEDS_LOOP.search(str(error)):
                raise
        logging.getLogger("mobula.serving").warning(
            "%s needs a running event loop, so it runs again inside one. To run its other parts only once, "
            "move that part to an `async` method with `@mobula.serving.on_start`",
            name,
        )
        # The first attempt may have loaded a model.
        gc.collect()
        return self._current_loop().run_until_complete(_inside_loop(function))

    def _current_loop(self) -> AbstractEventLoop:
        import asyncio

        self.loop = self.loop or asyncio.new_event_loop()
        asyncio.set_event_loop(self.loop)
        return self.loop


async def _inside_loop(function: Callable[[], Any]) -> Any:
    return function()


def instance_of(kind: type, /, *args: Any, **kwargs: Any) -> Any:
    """Calls a class. For a class with an `async def __init__`, as Ray allows it, this returns a coroutine."""
    if not inspect.iscoroutinefunction(kind.__init__):  # type: ignore[misc]
        return kind(*args, **kwargs)

    async def construct() -> Any:
        instance: Any = object.__new__(kind)
        await instance.__init__(*args, **kwargs)
        return instance

    return construct()
