"""Turns the inputs of a call into something that a worker can run."""

from __future__ import annotations

import os
from functools import partial
from typing import Any, Callable

from . import pickling, sources
from .environment import Setup
from .errors import ActorDiedError, EndOfStream
from .output import name_output
from .session import Session, Value
from .submit import Mode

CACHED_FUNCTIONS_MAX = 256


class Calls:
    """The functions, the actor and the open streams of a worker."""

    def __init__(self, session: Session, setup: Setup) -> None:
        self.session, self.setup = session, setup
        self.functions: dict[bytes, Any] = {}
        self.generation = sources.modules.generation
        self.streams: dict[bytes, Any] = {}
        self.instance: Any = None
        self.concurrency, self.is_async = 1, False

    def prepare(self, values: list[Value]) -> Callable[[], Any]:
        if not self.functions:
            self.setup.check_python()
        try:
            (_, mode, target, name, depth), args, kwargs, slots = pickling.loads(values[0])
            name_output(name)
            self.session.depth = depth + 1
            for slot, value in zip(slots, values[len(values) - len(slots) :]):
                (args if isinstance(slot, int) else kwargs)[slot] = pickling.loads(value)
            return partial(self._callee(mode, target, values), *args, **kwargs)
        except Exception as error:
            self.setup.check_packages()
            if isinstance(error, ModuleNotFoundError):
                hint = "install it on the worker, or name it in `mobula.init(env=mobula.Env(...))`"
                raise ModuleNotFoundError(f"{error}: {hint}", name=error.name) from error
            raise

    def _callee(self, mode: int, target: Any, values: list[Value]) -> Any:
        if mode == Mode.FUNCTION:
            return self._code(target, values[1])
        if mode == Mode.METHOD:
            return getattr(self.instance, target)
        if mode == Mode.CONSTRUCT:
            digest, self.concurrency, self.is_async = target
            return partial(self._construct, self._code(digest, values[1]))
        if mode == Mode.OPEN_STREAM:
            return partial(self._open, getattr(self.instance, target))
        return self._next if mode == Mode.NEXT_ITEM else self._close

    def _code(self, digest: bytes, value: Value) -> Any:
        if self.generation != sources.modules.generation:
            self.generation = sources.modules.generation
            self.functions.clear()
        if digest not in self.functions:
            code, versions = pickling.loads(value)
            if self.setup.packages is not None:
                self.setup.packages.update(versions)
                self.setup.check_packages()
            if len(self.functions) >= CACHED_FUNCTIONS_MAX:
                del self.functions[next(iter(self.functions))]
            self.functions[digest] = code
        return self.functions[digest]

    def _construct(self, cls: type, /, *args: Any, **kwargs: Any) -> None:
        self.instance = cls(*args, **kwargs)

    def _open(self, method: Any, /, *args: Any, **kwargs: Any) -> bytes:
        key = os.urandom(8)
        self.streams[key] = method(*args, **kwargs)
        return key

    def _next(self, key: bytes) -> Any:
        if key not in self.streams:
            raise ActorDiedError("the actor was restarted while this stream was open")
        if hasattr(self.streams[key], "__anext__"):
            return _next_async(self.streams[key])
        for item in self.streams[key]:
            return item
        raise EndOfStream

    def _close(self, key: bytes) -> None:
        self.streams.pop(key, None)


async def _next_async(stream: Any) -> Any:
    async for item in stream:
        return item
    raise EndOfStream
