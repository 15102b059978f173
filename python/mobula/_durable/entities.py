"""Declares entities, and calls them."""

from __future__ import annotations

import dataclasses
import inspect
from base64 import b64decode
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from copy import deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, cast, overload

from .._runtime.annotations import signature_of
from .._runtime.hints import P, T
from . import apps, values
from .classes import is_model
from .errors import EntityError, EntityFailed
from .limits import checked_name
from .readers import reader_of
from .requests import Errors, Request, check_may_block, text_of

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, TypeVar

    # With these defaults, an annotation may leave out the arguments of `EntityHandle` and `EntityMethod`.
    Class = TypeVar("Class", default=Any, covariant=True)
    Parameters = ParamSpec("Parameters", default=...)
    Result = TypeVar("Result", default=Any, covariant=True)
else:
    Class, Parameters, Result = T, P, T

ERRORS: Errors = {"failed": EntityFailed, "refused": EntityFailed, "": EntityError}
MUTABLE = (list, dict, set)

#: The kind and the key of the entity whose method is running.
running: ContextVar[tuple[str, str] | None] = ContextVar("mobula.entity", default=None)


def entity(kind: str) -> Callable[[type[T]], Entity[T]]:
    """Declares a class of which there is one stored instance for each key.

    Its annotated fields are its state, and need defaults. Its public methods run one at a time for each
    key, and their callers get the result once the new state is on disk. If a method raises an exception,
    nothing is stored. `kind` is the name under which the instances are stored, and must never change.

        @mobula.entity("bank.account")
        class Account:
            cents: int = 0

            def deposit(self, cents: int) -> int:
                self.cents += cents
                return self.cents

        Account.at("anna").deposit(5)
    """
    if not isinstance(kind, str):
        raise TypeError('an entity needs a name under which it is stored: `@mobula.entity("account")`')

    def declare(cls: type[T]) -> Entity[T]:
        made = Entity(checked_name(kind, "the kind of an entity"), _with_fields(cls))
        apps.check_kind(kind, cls)
        apps.entities[kind] = made
        return made

    return declare


class Entity(Generic[T]):
    """A kind of entity, as `@mobula.entity` returns it. `cls` is the class itself."""

    def __init__(self, kind: str, cls: type[T]) -> None:
        self.kind, self.cls, self.__doc__ = kind, cls, cls.__doc__
        self.methods = _methods_of(cls)

    def at(self, key: str) -> T:
        """Returns a handle of the entity with this key. Each exists, with the defaults as its state.

        Type checkers take this `EntityHandle` for an instance of the class, so that they can check its calls.
        """
        handle: EntityHandle[T] = EntityHandle(
            self.kind, checked_name(key, "the key of an entity"), self.methods
        )
        return cast(T, handle)

    def check_types(self) -> None:
        """Raises `TypeError` if the state or a method has a type without a stored form."""
        reader_of(self.cls)
        for function in self.methods.values():
            for name in (*_signature(function).parameters, "return"):
                reader_of(values.annotation_of(function, name))

    def __getattr__(self, name: str) -> Any:
        """Constants of the class are still found under its name."""
        if name.startswith("__") or name == "cls":
            raise AttributeError(name)
        return getattr(self.cls, name)

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        raise TypeError(f"an entity is not constructed: use `{self.cls.__name__}.at(key)`")

    def __repr__(self) -> str:
        return f"Entity({self.kind!r})"


class EntityHandle(Generic[Class]):
    """One entity, from `Entity.at`. It has the methods of the class, each as an `EntityMethod`."""

    def __init__(self, kind: str, key: str, methods: dict[str, Callable[..., Any]]) -> None:
        self._kind, self._key, self._methods = kind, key, methods

    def __getattr__(self, name: str) -> EntityMethod[..., Any]:
        if name.startswith("_") or name not in self._methods:
            known = "" if name.startswith("_") else f"; it has {', '.join(self._methods)}"
            raise AttributeError(f"the entity has no method `{name}`{known}")
        return EntityMethod(self._kind, self._key, name, self._methods[name])

    def __repr__(self) -> str:
        return f"EntityHandle({self._kind!r}, {self._key!r})"


class EntityMethod(Generic[Parameters, Result]):
    """A method of one entity. Call it, or pass it to `flow.step` or `mobula.tx().send`.

    A call raises `EntityFailed` if the method has raised an exception, and `EntityError` if no host has
    answered within 30 s. Only `call_once` is safe to repeat then.
    """

    def __init__(self, kind: str, key: str, method: str, function: Callable[..., Any]) -> None:
        self.kind, self.key, self.method, self.function = kind, key, method, function
        self.__name__ = f"{kind}.{method}"

    @overload
    @staticmethod
    def of(method: Callable[P, Coroutine[Any, Any, T]]) -> EntityMethod[P, T]: ...

    @overload
    @staticmethod
    def of(method: Callable[P, T]) -> EntityMethod[P, T]: ...

    @staticmethod
    def of(method: Callable[..., Any]) -> EntityMethod[..., Any]:
        """Returns the method of a handle as it is, and tells pyright that it is an `EntityMethod`.

        Raises `TypeError` for anything else.

            mobula.EntityMethod.of(Account.at("anna").deposit).call_once("order-7", 5)
        """
        if not isinstance(method, EntityMethod):
            raise TypeError(f"`of` takes a method such as `Account.at(key).deposit`, not {method!r}")
        return method

    def __call__(self, /, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
        check_may_block(f"{self.method}()", f"await {self.method}.call_async()")
        return self._result(self._send(None, args, kwargs).wait())

    def call_once(self, key: str, /, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
        """Takes effect once, however often it is called with this idempotency key within 24 hours.

        Each repeat gets the first answer, if the fields of its arguments have the same values. While nodes
        fail, this repeats the request by itself.
        """
        check_may_block("call_once()", "await call_once_async()")
        return self._result(self._send(checked_name(key, "an idempotency key"), args, kwargs).wait())

    async def call_async(self, /, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
        """Like a call, for coroutines."""
        return self._result(await self._send(None, args, kwargs))

    async def call_once_async(
        self, key: str, /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> Result:
        """Like `call_once`, for coroutines."""
        return self._result(await self._send(checked_name(key, "an idempotency key"), args, kwargs))

    @property
    def returns(self) -> Any:
        return values.annotation_of(self.function, "return")

    def addressed(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Returns the receiver and the `Invocation` of the node's protocol."""
        return {
            "kind": self.kind,
            "key": self.key,
            "invocation": invocation(self.function, self.method, args, kwargs),
        }

    def __repr__(self) -> str:
        return f"EntityMethod({self.kind!r}, {self.key!r}, {self.method!r})"

    def _send(self, key: str | None, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        if running.get() == (self.kind, self.key):
            raise RuntimeError(f"an entity would wait for itself: use `self.{self.method}()`")
        if key is None:
            call = {"arguments": text_of(invocation(self.function, self.method, args, kwargs)["arguments"])}
        else:
            call = _identified(_encoded(self.function, self.method, args, kwargs, values.encode_identified))
        return Request(self.kind, self.key, {"call": {"method": self.method, "key": key, **call}}, ERRORS)

    def _result(self, answer: str) -> Result:
        try:
            return cast(Result, values.decode(b64decode(answer), self.returns))
        except Exception as error:
            problem = values.problem_of(error, self.returns)
            raise EntityError(f"`{self.method}` has run, but its result is {problem}") from None


def invocation(
    function: Callable[..., Any], method: str, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> dict[str, Any]:
    """The arguments are stored as a map from the names of parameters to their encoded values."""
    encoded = _encoded(function, method, args, kwargs, values.encode_argument)
    return {"method": method, "arguments": values.packed(encoded)}


def _encoded(
    function: Callable[..., Any],
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    encode: Callable[[Any, Any, str], T],
) -> dict[str, T]:
    try:
        given = _signature(function).bind(*args, **kwargs).arguments
    except TypeError as error:
        raise TypeError(f"`{method}`: {error}") from None
    return {
        name: encode(value, values.annotation_of(function, name), f"`{name}` of `{method}`")
        for name, value in given.items()
    }


def _identified(arguments: dict[str, values.Argument]) -> dict[str, Any]:
    """Returns the forms of the arguments in the node's `Call`, which takes `arguments` for a missing one."""

    def form(pick: Callable[[values.Argument], bytes]) -> str:
        return text_of(values.packed({name: pick(it) for name, it in arguments.items()}))

    sent, identity = form(lambda it: it.data), form(lambda it: it.identity)
    earlier = {form(lambda it: it.in_release_5), form(lambda it: it.in_release_4), form(lambda it: it.plain)}
    if {identity, *earlier} == {sent}:
        return {"arguments": sent}
    return {"arguments": sent, "identity": identity, "earlier": list(earlier - {sent})}


def _signature(function: Callable[..., Any]) -> inspect.Signature:
    """Without `self`."""
    return signature_of(partial(function, None))


def _with_fields(cls: type[T]) -> type[T]:
    if not is_model(cls) and "__dataclass_fields__" not in vars(cls):
        for name, default in list(vars(cls).items()):
            if isinstance(default, MUTABLE) and not name.startswith("__") and not name.isupper():
                # Without an annotation, the dataclass refuses this.
                setattr(cls, name, dataclasses.field(default_factory=partial(deepcopy, default)))
        if "__init__" in vars(cls):
            raise TypeError(f"the state of `{cls.__name__}` is its annotated fields, so it has no `__init__`")
        dataclasses.dataclass(cls)
    try:
        cls()
    except (TypeError, ValueError) as error:
        raise TypeError(f"each field of the entity `{cls.__name__}` needs a default: {error}") from None
    return cls


def _methods_of(cls: type) -> dict[str, Callable[..., Any]]:
    own = (base for base in reversed(cls.__mro__) if not base.__module__.startswith("pydantic."))
    members = {name: member for base in own for name, member in vars(base).items()}
    methods = {name: it for name, it in members.items() if inspect.isfunction(it) and name[0] != "_"}
    for name, function in methods.items():
        kinds = {it.kind for it in _signature(function).parameters.values()}
        if not kinds <= {inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY}:
            raise TypeError(
                f"arguments are stored by name, so `{name}` cannot have `*args`, `**kwargs` or `/`"
            )
    return dict(methods)
