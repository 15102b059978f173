"""Calls to and from Rust actors. `features/tasks/src/actors/python/interop` is the other end.

Messages have the forms of `mobula._process`. The node writes pickles that call `request`, `handle`, `answer`
and `failure`.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Awaitable, Callable
from functools import lru_cache, partial
from types import CoroutineType
from typing import Any, NamedTuple

from .._process import arrays, forms
from .._process.actor import Method, unwrapped, variant_of
from .._process.answer import value_of
from .._process.node import CALL, CALL_NUMBERS, encoding_error
from .._process.pack import MALFORMED, Extension, reader, writer
from .._process.rights import Reply, parted, rights_in
from .._process.values import CallError, Err, Rejected, Unknown, body_of, error_of
from .._runtime import pickling, raised
from .._runtime.frames import Encoded, Request, frame
from .._runtime.objects import ObjectRef
from .._runtime.options import Options
from .._runtime.output import task_name
from .._runtime.session import Handle
from .._runtime.submit import Mode, Submitter
from . import resident
from .handles import is_generator

# The first byte of a result for Rust.
ANSWER, FAILURE = b"\0", b"\1"
REPLY = Extension(CALL, CALL_NUMBERS.pack(1))


class Variant(NamedTuple):
    """A message of a Rust actor. `variants.rs` explains the fields."""

    name: str
    fields: list[str]
    reply: int | None
    is_guess: bool


class RustHandle:
    """An actor that a Rust program has exposed. Its method `add_item` sends the message `AddItem`."""

    def __init__(self, handle: Handle, name: str, variants: dict[str, Variant]) -> None:
        self._mobula_handle, self._mobula_name, self._mobula_variants = handle, name, variants

    def __getattr__(self, name: str) -> RustMethod:
        variants = self._mobula_variants
        variant = None if name.startswith("_") else variants.get(name) or variants.get(variant_of(name))
        if variant is None:
            known = ", ".join(variants)
            raise AttributeError(f"the Rust actor {self._mobula_name} has no message {name!r}, only {known}")
        method = vars(self)[name] = RustMethod(self._mobula_handle, f"{self._mobula_name}.{name}", variant)
        return method

    def __repr__(self) -> str:
        return f"RustHandle({self._mobula_name})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore, (pickling.index_of(self._mobula_handle), self._mobula_name, self._mobula_variants)

    def __deepcopy__(self, memo: object = None) -> RustHandle:
        return self

    __copy__ = __deepcopy__


class RustMethod:
    """A message of a Rust actor."""

    def __init__(self, actor: Handle, name: str, variant: Variant) -> None:
        self._actor, self._variant = actor, variant
        self._submitter = Submitter(Request.CALL, name, Options(retries=0))

    def remote(self, /, *args: Any, **kwargs: Any) -> ObjectRef[Any]:
        """Queues the message. Without a reply, its result is None once it is on its way to the mailbox.

        Raises `TypeError` if the arguments are not its fields, or have no form in a message.
        """
        message = encode(self._message(args, kwargs))
        session, name = self._actor.session, self._submitter.name
        plan, result = self._submitter.plan(session), Handle(session)
        result.name, result.callee = name, self._actor.number
        session.expect(result)
        session.writer.send(frame(Request.CALL, result.number, [message], plan.number, [self._actor.number]))
        return ObjectRef(result, name)

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        raise TypeError(f"the methods of an actor are called with `{self._submitter.name}.remote(...)`")

    def _message(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        variant, fields, reply, is_guess = self._variant
        if is_guess and len(args) + len(kwargs) >= len(fields):
            reply = None
        wanted = [field for index, field in enumerate(fields) if index != reply]
        if not any(fields):
            if kwargs or len(args) != len(wanted):
                raise self._misfit(f"{len(wanted)} positional arguments", args, kwargs)
            values = args if reply is None else (*args[:reply], REPLY, *args[reply:])
            return {variant: values[0] if len(values) == 1 else values} if values else variant
        # Rust decides which fields may be missing.
        if len(args) > len(wanted) or not kwargs.keys() <= set(wanted[len(args) :]):
            raise self._misfit(", ".join(wanted) or "nothing", args, kwargs)
        named = {**dict(zip(wanted, args)), **kwargs}
        return {variant: named if reply is None else {**named, fields[reply]: REPLY}}

    def _misfit(self, takes: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> TypeError:
        given = ", ".join([f"{len(args)} positional arguments", *kwargs])
        return TypeError(f"{self._submitter.name}() takes {takes}, and not {given}")


def handle(data: bytes) -> RustHandle:
    """Returns what `mobula.lookup` finds."""
    name, variants = _decode(data)
    return _restore(0, name, {variant["name"]: Variant(**variant) for variant in variants})


def answer(data: bytes) -> Any:
    """Returns the answer of a Rust actor, or raises its `Err`."""
    return value_of(_decode(data))


def failure(data: bytes) -> tuple[str, str, bytes]:
    """Returns what `raised.unpack` takes, for a call that a Rust actor has not answered."""
    text, body = _decode(data)
    return text, f"in a call to a Rust actor: {text}", pickle.dumps(error_of(body))


def request(data: bytes) -> tuple[Any, ...]:
    """Returns a message from Rust in the form of a call from Python."""
    instance, call = resident.required("rust").instance, Incoming()
    try:
        call.parse(instance, data)
    except (*MALFORMED, OverflowError) as error:
        call.refusal = str(error)
    return (None, Mode.FROM_RUST, call.bind, f"{type(instance).__name__}.{call.name}", 0), (), {}, ()


class Incoming:
    """A message from Rust to the actor of this process."""

    name = "?"
    refusal: str | None = None

    def parse(self, instance: Any, data: bytes) -> None:
        message = _decode(data)
        if isinstance(message, str):
            message = {message: ()}
        if not isinstance(message, dict) or len(message) != 1:
            raise TypeError("the messages to a Python actor must be the variants of an enum")
        variant, fields = message.popitem()
        kind: Any = type(instance)
        if variant not in _methods(kind):
            raise TypeError(f"{kind.__name__} has no method for {variant}")
        self.name = _methods(kind)[variant]
        self.method = getattr(instance, self.name)
        reply, fields = parted(fields, None)
        if is_generator(self.method):
            raise TypeError(f"`{self.name}` is a generator, which Rust cannot read: return a list")
        if any(rights_in(fields)):
            raise TypeError(f"the reply of {variant} must be a field of the variant itself")
        self.is_call = reply is not None
        self.args, self.kwargs = Method(self.method).arguments(fields)

    def bind(self, number: int, actor: resident.Resident) -> Callable[[], Any]:
        """Returns the function that runs the message and encodes its outcome."""
        if self.refusal is not None:
            return partial(_failed, Rejected({"Incompatible": self.refusal}))
        method = partial(actor.call, number, self.method) if actor.keeps_state else self.method
        return partial(self._run, method)

    def _run(self, method: Callable[..., Any]) -> Any:
        try:
            result = method(*self.args, **self.kwargs)
        except Exception as error:
            return self._raised(error)
        return self._finish(result) if type(result) is CoroutineType else self._returned(result)

    async def _finish(self, running: Awaitable[Any]) -> Encoded:
        try:
            result = await running
        except Exception as error:
            return self._raised(error)
        return self._returned(result)

    def _returned(self, result: Any) -> Encoded:
        try:
            return Encoded(ANSWER + encode(result if self.is_call else None))
        except CallError as error:
            return _failed(Unknown(str(error)))

    def _raised(self, error: Exception) -> Encoded:
        if isinstance(error, Err) and self.is_call:
            return self._returned(error)
        summary, text = raised.texts(raised.pack(error, task_name.get()))
        print(text, file=sys.stderr)
        return _failed(Unknown(f"{task_name.get()} raised {summary}"))


@lru_cache(16)
def _methods(kind: type) -> dict[str, str]:
    """Returns the names of the public methods by the names of their messages."""
    names = [name for name in dir(kind) if not name.startswith("_")]
    names = [name for name in names if hasattr(unwrapped(getattr(kind, name, None)), "__code__")]
    return {variant: name for name in names for variant in (variant_of(name), name)}


def _restore(index: int, name: str, variants: dict[str, Variant]) -> RustHandle:
    return RustHandle(pickling.handle_at(index), name, variants)


def _failed(error: CallError) -> Encoded:
    return Encoded(FAILURE + encode(body_of(error)))


def encode(value: Any) -> bytes:
    out = bytearray()
    try:
        _write(value, out)
    except Exception as error:
        raise encoding_error(error, value) from None
    return bytes(out)


def _decode(data: bytes) -> Any:
    return read(data, 0)[0]


def _plain(value: Any) -> Any:
    return value.tobytes() if isinstance(value, memoryview) else forms.plain(value)


def _extension(kind: int, _: bytes) -> Reply:
    if kind != CALL:
        raise TypeError("streams and references cannot be sent to a Python actor")
    # It only marks its field, because the result of the call is the answer.
    spent: Any = None
    return Reply(spent, spent)


read, _write = reader(_extension, arrays.read), writer(_plain)
