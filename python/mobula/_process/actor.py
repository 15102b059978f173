"""What the class of an actor looks like, and how a message finds its method."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

if TYPE_CHECKING:
    from .refs import Ref

Function = TypeVar("Function", bound=Callable[..., Any])

VARIADIC, VARIADIC_NAMED = 0x04, 0x08


class Actor:
    """The base class of a Python actor inside a Rust program.

    Its methods are the messages that it understands: `Classify` is `classify`.

    The fields of a message are the arguments, and its `Reply` is the return value. A plain method has
    the actor for itself. While an `async def` awaits something, and between two items of a generator,
    other messages are handled.

    An exception ends the run, and its supervisor decides; only `Err` is an answer.
    """

    #: The actor itself, as others see it: a `Ref`. There already when `__init__` begins.
    me: Ref = None  # type: ignore[assignment]

    #: The `Device` that the actor has a share of, or None. Missing if the class itself has something of
    #: this name.
    device: Any

    def __init__(self) -> None:
        """Takes what the actor is started with, as a method takes the fields of a message."""

    def restore(self, state: bytes) -> None:
        """Takes over the state of an earlier run, before the first message."""

    def checkpoint(self) -> Any:
        """Returns what `restore` is to get, as bytes; None to keep nothing."""

    def stopped(self, exit: Any) -> None:
        """Cleans up: the actor was asked to end."""


def batched(max: int = 32) -> Callable[[Function], Function]:
    """Hands the calls that wait for a method over together, `max` at a time: each argument is a list
    with one entry for each call, and so is the return value.
    """

    def mark(method: Function) -> Function:
        method.batch_max = max  # type: ignore[attr-defined]
        return method

    return mark


class Device(NamedTuple):
    """The device that an actor demanded. As text it is what PyTorch calls it: `cuda:0`, `cpu`."""

    #: `Cuda` or `Cpu`.
    kind: str
    #: Its number among the GPUs that this process sees: 0, since it sees no other.
    ordinal: int
    #: How many bytes of its memory the actor may use.
    vram_bytes: int

    def __str__(self) -> str:
        return f"cuda:{self.ordinal}" if self.kind == "Cuda" else "cpu"


class Method:
    """A method, and what it takes."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self.call = method
        self.name: str = method.__name__
        self.batch_max: int = getattr(method, "batch_max", 1)
        # The duration of the slowest recent call, in seconds. Each further call lowers it by a tenth,
        # unless that call has taken longer.
        self.slowest = 1.0
        function = unwrapped(method)
        code = function.__code__
        first = 1 if hasattr(method, "__self__") else 0
        names = code.co_varnames[first : code.co_argcount]
        self.names = {*names, *code.co_varnames[code.co_argcount :][: code.co_kwonlyargcount]}
        self.required = set(names[: len(names) - len(function.__defaults__ or ())])
        self.takes_any = bool(code.co_flags & VARIADIC_NAMED)
        self.count_max: float = inf if code.co_flags & VARIADIC else len(names)

    def arguments(self, fields: Any) -> tuple[Any, dict[str, Any]]:
        """The positional and the named arguments for the fields of a message. A tuple is several
        fields; a list may be that, or one value.
        """
        kind = type(fields)
        if kind is dict and self.required <= fields.keys():
            if self.takes_any or fields.keys() <= self.names:
                return (), fields
        args = fields
        if kind is not tuple and not (kind is list and self.count_max != 1):
            args = (fields,)
        if len(self.required) <= len(args) <= self.count_max:
            return args, {}
        takes = ", ".join(sorted(self.names)) or "nothing"
        given = ", ".join(map(str, fields)) if kind is dict else f"{len(args)} arguments"
        raise TypeError(f"`{self.name}` takes {takes}, and not {given}")


def unwrapped(method: Any) -> Any:
    """The function behind decorators that set `__wrapped__`."""
    while hasattr(method, "__wrapped__"):
        method = method.__wrapped__
    return method


def variant_of(method: str) -> str:
    """The name of the message for a method."""
    return "".join(word[:1].upper() + word[1:] for word in method.split("_"))


def methods(actor: Actor) -> dict[str, Method]:
    """The methods of an actor by the names of their messages: `move_to` is `MoveTo`, and `move_to`."""
    found = {}
    for name in dir(type(actor)):
        if name.startswith("_") or hasattr(Actor, name):
            continue
        if hasattr(unwrapped(getattr(type(actor), name)), "__code__"):
            found[name] = found[variant_of(name)] = Method(getattr(actor, name))
    return found
