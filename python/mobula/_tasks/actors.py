"""Classes whose instances live in processes of their own."""

from __future__ import annotations

import inspect
import os
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Callable, Generic, NamedTuple, Protocol, overload

from . import pickling
from .driver import current
from .frames import Request, frame
from .hints import P, T
from .objects import ObjectRef, put
from .options import OF_ACTORS, ActorOptions, Options
from .session import Handle
from .signatures import Parameters, Signature, parameters_of_method
from .streams import PREFETCH, Stream
from .submit import Code, Mode, Submitter

if TYPE_CHECKING:
    from typing_extensions import Unpack

ASYNC_CONCURRENCY_DEFAULT = 1000


class Description(NamedTuple):
    """What every handle knows about its actor."""

    key: bytes
    name: str
    #: Whether each method is a generator.
    methods: dict[str, bool]
    retries: int
    is_concurrent: bool
    concurrency: int
    parameters: dict[str, Parameters | None]


class ActorMethod:
    """A method of an actor."""

    def __init__(self, handle: Handle, actor: Description, name: str) -> None:
        self._handle, self._actor, self._name = handle, actor, name
        options = Options(retries=actor.retries, concurrency=actor.concurrency)
        self._submitter = Submitter(Request.CALL, f"{actor.name}.{name}", options)
        self._signature = Signature(self._submitter.name, actor.parameters[name])

    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        """Queues a call and returns its `ObjectRef`, or a `Stream` for a generator."""
        self._signature.check(args, kwargs)
        if not self._actor.methods[self._name]:
            return self._call(Mode.METHOD, args, kwargs)
        opened = self._call(Mode.OPEN_STREAM, args, kwargs)
        request, close = (partial(self._call, m, [opened], {}) for m in (Mode.NEXT_ITEM, Mode.CLOSE_STREAM))
        return Stream(request, close, 1 if self._actor.is_concurrent else PREFETCH)

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        raise TypeError(f"the methods of an actor are called with `.{self._name}.remote(...)`")

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (ActorHandle(self._handle, self._actor), self._name)

    def _call(self, mode: int, args: Any, kwargs: dict[str, Any]) -> ObjectRef[Any]:
        handle = self._submitter.submit(self._handle, mode, self._name, args, kwargs)
        return ObjectRef(handle, self._submitter.name)


class ActorHandle:
    """A running actor, which ends with its last handle. Calls through one handle start in order."""

    def __init__(self, handle: Handle, actor: Description) -> None:
        # The prefix keeps these apart from the methods of the actor.
        self._mobula_handle, self._mobula_actor = handle, actor

    def __getattr__(self, name: str) -> ActorMethod:
        if name not in self._mobula_actor.methods:
            raise AttributeError(f"the actor {self._mobula_actor.name} has no method {name!r}")
        method = vars(self)[name] = ActorMethod(self._mobula_handle, self._mobula_actor, name)
        return method

    def __dir__(self) -> list[str]:
        return list(self._mobula_actor.methods)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ActorHandle) and self._mobula_actor.key == other._mobula_actor.key

    def __hash__(self) -> int:
        return hash(self._mobula_actor.key)

    def __repr__(self) -> str:
        return f"ActorHandle({self._mobula_actor.name} {self._mobula_actor.key.hex()})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore, (pickling.index_of(self._mobula_handle), self._mobula_actor)

    def __deepcopy__(self, memo: object = None) -> ActorHandle:
        return self

    __copy__ = __deepcopy__


class ActorClass(Generic[P, T]):
    """A class with `.remote()`. Calling it directly makes an ordinary instance."""

    def __init__(self, code: Code, options: Options) -> None:
        update_wrapper(self, code.target, updated=())
        self._code, self._options = code, options
        self._parameters: dict[str, Parameters | None] | None = None

    # References can stand for arguments of any type, so calls with one are not checked.
    @overload
    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> ActorHandle: ...
    @overload
    def remote(self, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> ActorHandle: ...
    @overload
    def remote(self, a: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> ActorHandle: ...
    @overload
    def remote(self, a: Any, b: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any) -> ActorHandle: ...
    @overload
    def remote(
        self, a: Any, b: Any, c: Any, ref: ObjectRef[Any], /, *args: Any, **kwargs: Any
    ) -> ActorHandle: ...
    def remote(self, /, *args: Any, **kwargs: Any) -> ActorHandle:
        """Starts an actor. If its constructor fails, its calls raise that exception.

        Raises `TypeError` if the arguments do not fit the constructor.
        """
        self._code.signature.check(args, kwargs)
        cls, name, options = self._code.target, self._code.name, self._options
        is_concurrent = options.concurrency > 1 or _is_async(cls)
        submitter = Submitter(Request.SPAWN, name, options, "concurrent_actor" if is_concurrent else "actor")
        code, digest = self._code.store(current())
        target = digest, options.concurrency, _is_async(cls)
        handle = submitter.submit(code, Mode.CONSTRUCT, target, args, kwargs)
        methods = {name: is_generator(method) for name, method in _methods(cls).items()}
        if self._parameters is None:
            self._parameters = {name: parameters_of_method(cls, name) for name in methods}
        facts = methods, options.retries, is_concurrent, options.concurrency, self._parameters
        actor = ActorHandle(handle, Description(os.urandom(8), name, *facts))
        if options.name is not None:
            _register(options.name, actor)
        return actor

    def options(self, **options: Unpack[ActorOptions]) -> ActorClass[P, T]:
        """Returns the same class with other options."""
        return ActorClass(self._code, self._options.updated(OF_ACTORS, options))

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        instance: T = self._code.target(*args, **kwargs)
        return instance

    def __getattr__(self, name: str) -> Any:
        """Methods refer to constants of their class by its name, which now means this object."""
        if name == "_code" or name.startswith("__"):
            raise AttributeError(name)
        return getattr(self._code.target, name)

    def __mro_entries__(self, bases: object) -> tuple[type]:
        return (self._code.target,)


class ActorDecorator(Protocol):
    """What `mobula.actor` returns for options without a class."""

    def __call__(self, cls: Callable[P, T], /) -> ActorClass[P, T]: ...


@overload
def actor(cls: Callable[P, T], /, **options: Unpack[ActorOptions]) -> ActorClass[P, T]: ...
@overload
def actor(cls: None = None, /, **options: Unpack[ActorOptions]) -> ActorDecorator: ...
def actor(cls: Any = None, /, **options: Any) -> Any:
    """Makes a class an actor: `@mobula.actor`, or `@mobula.actor(restarts=5)`.

    The options are `cpus` (0), `gpus`, `memory`, `labels`, `resources`, `env`, `name`, `restarts` (0),
    `retries` (0, for calls during which the actor died) and `concurrency` (1, or 1,000 with `async` methods).
    """
    if cls is None:
        return partial(actor, **options)
    if not isinstance(cls, type):
        raise TypeError(f"`mobula.actor` takes a class, not {cls!r}: use `mobula.task` for a function")
    defaults = Options(concurrency=ASYNC_CONCURRENCY_DEFAULT if _is_async(cls) else 1)
    return ActorClass(Code(cls), defaults.updated(OF_ACTORS, options))


def lookup(name: str) -> ActorHandle:
    """Returns the actor with this name anywhere in the cluster, or raises `LookupError`."""
    session = current()
    value = session.ask(Request.LOOKUP, name.encode()).answer()
    if not value[0]:
        private = "this program has found no cluster, and has a private node"
        cause = private if session.is_private else "a named actor ends with the program that has started it"
        raise LookupError(f"no actor has the name {name!r}: {cause}")
    handle: ActorHandle = pickling.loads(value)
    return handle


def kill(actor: ActorHandle) -> None:
    """Ends an actor without a restart. Its unanswered calls raise `ActorDiedError`."""
    handle = actor._mobula_handle
    handle.mark_read()
    handle.session.unread.killed.add(handle.number)
    handle.session.writer.send(frame(Request.CANCEL, handle.number))


def is_generator(function: Any) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _methods(cls: type) -> dict[str, Any]:
    members = inspect.getmembers(cls, callable)
    return {name: method for name, method in members if not name.startswith("__") or name == "__call__"}


def _is_async(cls: type) -> bool:
    return any(
        inspect.iscoroutinefunction(m) or inspect.isasyncgenfunction(m) for m in _methods(cls).values()
    )


def _register(name: str, actor: ActorHandle) -> None:
    handle = actor._mobula_handle
    pickled = put(actor)
    # Nobody has this pickle yet, so a failure of the constructor is still unread.
    handle.name = actor._mobula_actor.name
    if not handle.session.ask(Request.NAME, name.encode(), [handle, pickled._handle]).answer()[0]:
        kill(actor)
        raise ValueError(f"the name {name!r} is taken: use `mobula.lookup`, or kill that actor first")


def _restore(index: int, actor: Description) -> ActorHandle:
    return ActorHandle(pickling.handle_at(index), actor)
