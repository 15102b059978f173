"""Turns the inputs of a call into something that a worker can run."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from .._actors import state
from .._actors.resident import Construction, Resident
from .._runtime import pickling, sources
from .._runtime.environment import Setup
from .._runtime.errors import ActorDiedError, EndOfStream
from .._runtime.frames import Buffer
from .._runtime.output import name_output, show_in_ps, task_name
from .._runtime.session import Session, Value
from .._runtime.submit import Mode
from .channels import Offer

if TYPE_CHECKING:
    from .._actors.key_host import KeyHost

CACHED_FUNCTIONS_MAX = 256
# A call with this keyword gets in it a function that returns new copies of its arguments, for a retry.
RELOAD = "_mobula_reload"


class Calls:
    """The functions, the actor and the open streams of a worker."""

    def __init__(
        self, session: Session, setup: Setup, deliver: Callable[[str, Callable[[], Any], bool], None]
    ) -> None:
        self.session, self.setup, self.deliver = session, setup, deliver
        self.functions: dict[bytes, Any] = {}
        self.generation = sources.modules.generation
        self.streams: dict[bytes, Any] = {}
        #: The method that has opened each stream.
        self.generators: dict[bytes, Any] = {}
        self.resident: Resident | None = None
        #: The state of the actor's previous run.
        self.saved: Buffer | None = None
        self.keys: KeyHost | None = None
        self.concurrency, self.is_async = 1, False

    def prepare(self, number: int, values: list[Value]) -> Callable[[], Any] | Offer:
        if not self.functions:
            self.setup.check_python()
            # Only a declared actor and its tasks have this time.
            if sources.modules.kept_since == inf:
                from .._actors.declared import use_own_folders

                use_own_folders(self.session)
        try:
            call = sources.without_prelude(values[0][0]), values[0][1]
            (_, mode, target, name, depth), args, kwargs, slots = pickling.loads(call)
            if name != task_name.get():
                name_output(name)
                # An actor would otherwise pay for this with each change of the method.
                show_in_ps(name if self.resident is None else name.rpartition(".")[0] or name)
            self.session.depth = depth + 1
            if mode == Mode.OFFER:
                return Offer(args[0], values[1:])
            if slots:
                _fill(args, kwargs, slots, values)
            if RELOAD in kwargs:
                kwargs[RELOAD] = partial(_arguments, values)
            return partial(self._callee(number, mode, target, values), *args, **kwargs)
        except Exception as error:
            self.setup.check_packages()
            if isinstance(error, ModuleNotFoundError):
                hint = "install it on the worker, or name it in `mobula.init(env=mobula.Env(...))`"
                raise ModuleNotFoundError(f"{error}: {hint}", name=error.name) from error
            raise

    def _callee(self, number: int, mode: int, target: Any, values: list[Value]) -> Any:
        if mode == Mode.FUNCTION:
            return self._code(target, values[1])
        if mode == Mode.CONSTRUCT:
            return self._constructor(number, target, values)
        if mode == Mode.KEYED:
            return self._keyed(number, target, values)
        resident = self.resident
        assert resident is not None
        if mode == Mode.FROM_RUST:
            return target(number, resident)
        if mode == Mode.STATE:
            method: Any = state.read_only(lambda: state.shown(resident.instance))
        elif mode == Mode.METHOD:
            method = getattr(resident.instance, target)
        elif mode == Mode.OPEN_STREAM:
            generator = getattr(resident.instance, target)
            method = state.with_marks_of(generator, partial(self._open, generator))
        else:
            step = self._next if mode == Mode.NEXT_ITEM else self._close
            return partial(self._continue, number, resident, step) if resident.keeps_state else step
        return partial(resident.call, number, method) if resident.keeps_state else method

    def _constructor(self, number: int, construction: Construction, values: list[Value]) -> Any:
        given = [handle for _, handles in values for handle in handles]
        self.resident = Resident(self.session, construction, given, self.deliver)
        self.concurrency, self.is_async = construction.concurrency, construction.is_async
        saved, self.saved = self.saved, None
        return partial(self.resident.construct, number, saved, self._code(construction.digest, values[1]))

    def _keyed(self, number: int, target: Any, values: list[Value]) -> Any:
        from .._actors.key_host import THREADS, KeyHost

        self.keys, self.concurrency = self.keys or KeyHost(self.session), THREADS
        key, saved = bytes(values[2][0]), bytes(values[3][0])
        return partial(self.keys.call, number, key, saved, self._code(target[0], values[1]), target)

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

    def _open(self, method: Any, /, *args: Any, **kwargs: Any) -> bytes:
        key = os.urandom(8)
        self.streams[key] = method(*args, **kwargs)
        self.generators[key] = method
        return key

    def _continue(self, number: int, resident: Resident, step: Callable[[bytes], Any], key: bytes) -> Any:
        """Takes a step of a stream, which is read-only if its generator is."""
        return resident.call(number, state.with_marks_of(self.generators.get(key), step), key)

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
        self.generators.pop(key, None)


def _arguments(values: list[Value]) -> tuple[Any, dict[str, Any]]:
    _, args, kwargs, slots = pickling.loads(values[0])
    _fill(args, kwargs, slots, values)
    return args, kwargs


def _fill(args: Any, kwargs: dict[str, Any], slots: Any, values: list[Value]) -> None:
    """Puts the values of the references among the arguments into their places."""
    for slot, value in zip(slots, values[len(values) - len(slots) :]):
        (args if isinstance(slot, int) else kwargs)[slot] = pickling.loads(value)


async def _next_async(stream: Any) -> Any:
    async for item in stream:
        return item
    raise EndOfStream
