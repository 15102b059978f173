"""The handles through which programs call actors."""

from __future__ import annotations

import inspect
import json
from collections.abc import Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

from .._runtime import pickling
from .._runtime.channel import Route
from .._runtime.driver import current
from .._runtime.frames import Notice, Request, frame
from .._runtime.objects import ObjectRef
from .._runtime.options import Options
from .._runtime.session import Handle, Session
from .._runtime.signatures import Parameters, Signature
from .._runtime.streams import PREFETCH, Stream
from .._runtime.submit import Mode, Submitter

# How many detached actors a process follows without looking them up again.
ATTACHED_MAX = 1024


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
    #: The `__mobula_notes__` of its class.
    notes: Any = None
    #: Where the node finds a detached actor, as JSON.
    address: bytes | None = None

    def declared_terms(self) -> dict[str, Any] | None:
        """Returns what cannot change about an actor that nodes have declared, and None for any other."""
        terms: dict[str, Any] | None = json.loads(self.address or b"{}").get("terms")
        return terms


class ActorMethod:
    """A method of an actor."""

    def __init__(self, handle: Handle, actor: Description, name: str) -> None:
        self._handle, self._actor, self._name = handle, actor, pickling.plain_text(name)
        handle.route = handle.route or Route()
        unordered = actor.is_concurrent and getattr(actor.notes, "allows_overtaking", False)
        # Only the actors of `mobula.ray` have these notes.
        lenient = hasattr(actor.notes, "allows_overtaking")
        options = Options(
            retries=actor.retries, concurrency=actor.concurrency, unordered=unordered, lenient=lenient
        )
        self._submitter = Submitter(Request.CALL, f"{actor.name}.{name}", options)
        self._signature = Signature(self._submitter.name, actor.parameters[name])

    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        """Queues a call and returns its `ObjectRef`, or a `Stream` for a generator."""
        self._signature.check(args, kwargs)
        if not self._actor.methods[self._name]:
            submitter = self._submitter
            return ObjectRef(
                submitter.submit(self._handle, Mode.METHOD, self._name, args, kwargs), submitter.name
            )
        opened = self._call(Mode.OPEN_STREAM, args, kwargs)
        request, close = (partial(self._call_stream, m, opened) for m in (Mode.NEXT_ITEM, Mode.CLOSE_STREAM))
        return Stream(request, close, 1 if self._actor.is_concurrent else PREFETCH)

    def options(self, *, retries: int) -> ActorMethod:
        """Returns the same method, whose calls are sent again up to `retries` times if the actor dies."""
        checked = Options().updated(frozenset({"retries"}), {"retries": retries})
        return ActorMethod(self._handle, self._actor._replace(retries=checked.retries), self._name)

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        raise TypeError(f"the methods of an actor are called with `.{self._name}.remote(...)`")

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (ActorHandle(self._handle, self._actor), self._name)

    def _call_stream(self, mode: int, opened: ObjectRef[bytes]) -> ObjectRef[Any]:
        """Once the key of the stream is known, it is quicker to send than its reference."""
        outcome = opened._handle.outcome
        key = pickling.loads(outcome[1][0]) if outcome and outcome[0] == Notice.VALUE else opened
        return self._call(mode, [key], {})

    def _call(self, mode: int, args: Sequence[Any], kwargs: dict[str, Any]) -> ObjectRef[Any]:
        handle = self._submitter.submit(self._handle, mode, self._name, args, kwargs)
        return ObjectRef(handle, self._submitter.name)


class ActorHandle:
    """An actor, wherever it runs and however often it restarts. Calls through one handle start in order.

    The actor ends with its last handle, unless it has a name or is detached.
    """

    def __init__(self, handle: Handle | None, actor: Description) -> None:
        # The prefix keeps these apart from the methods of the actor.
        self._mobula_attached, self._mobula_actor = handle, actor

    @property
    def _mobula_handle(self) -> Handle:
        address, attached = self._mobula_actor.address, self._mobula_attached
        if address is not None and (attached is None or attached.session is not current()):
            self._mobula_attached = attach(current(), address)
        assert self._mobula_attached is not None
        return self._mobula_attached

    def __getattr__(self, name: str) -> ActorMethod:
        actor = self._mobula_actor
        if name not in actor.methods:
            if name.startswith("_") or actor.declared_terms() is None:
                raise AttributeError(f"the actor {actor.name} has no method {name!r}")
            # A deploy may have added it.
            actor = actor._replace(methods={name: False}, parameters={name: None})
        method = vars(self)[name] = ActorMethod(self._mobula_handle, actor, name)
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
        if self._mobula_actor.address is not None:
            return ActorHandle, (None, self._mobula_actor)
        return _restore, (pickling.index_of(self._mobula_handle), self._mobula_actor)

    def __deepcopy__(self, memo: object = None) -> ActorHandle:
        return self

    __copy__ = __deepcopy__


def request_state(actor: ActorHandle) -> ObjectRef[Any]:
    """Queues a call that returns the state of an actor."""
    description = actor._mobula_actor
    options = Options(retries=description.retries, concurrency=description.concurrency)
    submitter = Submitter(Request.CALL, f"the state of {description.name}", options)
    return ObjectRef(submitter.submit(actor._mobula_handle, Mode.STATE, None, (), {}), submitter.name)


def is_generator(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


@lru_cache(ATTACHED_MAX)
def attach(session: Session, address: bytes) -> Handle:
    """Returns a handle with which the node follows a detached actor."""
    handle = Handle(session)
    session.writer.send(frame(Request.ATTACH, handle.number, [address]))
    return handle


def _restore(index: int, actor: Description) -> ActorHandle:
    return ActorHandle(pickling.handle_at(index), actor)
