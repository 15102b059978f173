"""Sends calls to the node.

The inputs of a call are its pickled header and arguments, then the function or class if it has one, then
the references among the arguments.
"""

from __future__ import annotations

import pickle
import warnings
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from . import pickling, sources
from .bindings import Binding, bindings_of, checked, is_rebound
from .channel import Route
from .env import number_of
from .environment import package_versions
from .errors import SerializationError
from .frames import Mode as Mode
from .frames import Request, frame
from .objects import ObjectRef, store
from .options import Options
from .session import Handle, Session
from .signatures import Signature

if TYPE_CHECKING:
    from .._actors.resident import Construction

LARGE_CODE_BYTES = 16 << 20


class Code:
    """A function or a class. It is pickled at its first use, with the values that it refers to then."""

    #: The names behind those values. Pickles of earlier releases lack this attribute.
    bindings: Sequence[Binding] = ()

    def __init__(self, target: Any) -> None:
        self.target = target
        self.name: str = getattr(target, "__name__", type(target).__name__)
        self.signature = Signature.of(target, self.name)
        self.stored: tuple[Handle, bytes] | None = None

    def store(self, session: Session) -> tuple[Handle, bytes]:
        """Returns the stored pickle, and the digest under which workers cache it."""
        if self.stored is None or self.stored[0].session is not session:
            parts, handles = _dumps((self.target, package_versions()), self.target, self.name)
            size = sum(map(len, parts))
            if size > LARGE_CODE_BYTES:
                warnings.warn(f"{self.name} captures {size >> 20} MiB: pass it as an argument", stacklevel=3)
            digest = blake2b(digest_size=16)
            for part in parts:
                digest.update(part)
            self.stored = store(session, (parts, handles)), digest.digest()
            # Watching a value keeps it in memory.
            self.bindings = bindings_of(self.target) if size <= LARGE_CODE_BYTES else ()
        elif self.bindings and is_rebound(self.bindings):
            self.bindings = checked(self.bindings, self.name)
        return self.stored

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "stored": None, "bindings": ()}


class Submitter:
    """Sends calls with one name and one set of options."""

    def __init__(self, kind: int, name: str, options: Options, role: str = "tasks") -> None:
        self.kind, self.name, self.options, self.role = kind, pickling.plain_text(name), options, role
        self.plans: dict[tuple[bytes, int], Handle] = {}

    def submit(
        self,
        first: Handle,
        mode: int,
        target: Any,
        args: Sequence[Any],
        kwargs: dict[str, Any],
        *more: Handle,
    ) -> Handle:
        """Sends a call whose first input is its code or its actor. `more` inputs follow that."""
        session, inputs = first.session, [first, *more]
        # The instance of an actor needs the modules with which it was made, whereas a key is made again.
        may_unload = mode in (Mode.FUNCTION, Mode.KEYED)
        header: tuple[Any, ...] = None, mode, target, self.name, session.depth
        value: pickling.Pickled
        is_plain = mode in (Mode.METHOD, Mode.FUNCTION)
        given = (*args, *kwargs, *kwargs.values()) if kwargs else args
        if mode == Mode.KEYED:
            # The arguments of the constructor are the user's too.
            given = *given, *target[2]
        if not given or all(map(pickling.is_flat, given)):
            prelude = sources.prelude(may_unload=may_unload)
            value = (prelude + pickle.dumps((header, args, kwargs, ()), 5),), ()
        elif pickling.ATOMS.issuperset(map(type, given)):
            prelude = sources.prelude(may_unload=may_unload)
            value = [prelude, *pickling.in_parts((header, args, kwargs, ()))], ()
        else:
            header = sources.digest(may_unload=may_unload), *header[1:]
            value = self._dumps(header, list(args), dict(kwargs), inputs)
            is_plain = is_plain and len(inputs) == 1 and pickling.is_self_contained(value)
        plan = self.plans.get((session.identity, session.depth)) or self.plan(session)
        handle = Handle(session)
        handle.name, handle.callee = self.name, first.number
        references = session.numbers_of(value[1]) if value[1] else ()
        numbers = session.numbers_of(inputs) if len(inputs) > 1 else [first.number]
        route = first.route or plan.route
        if route is not None and route.send(handle, plan, value[0] if is_plain else None):
            return handle
        session.send_call(handle, frame(self.kind, handle.number, value[0], plan.number, numbers, references))
        # The calls of an actor raise the exception of its constructor.
        first.mark_read()
        return handle

    def store_constructor(
        self, code: Handle, target: Construction, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> list[Handle]:
        """Returns the inputs with which each run of an actor calls its constructor."""
        session, inputs = code.session, [code]
        header = sources.digest(may_unload=True), Mode.CONSTRUCT, target, self.name, session.depth
        return [store(session, self._dumps(header, list(args), dict(kwargs), inputs)), *inputs]

    def plan(self, session: Session) -> Handle:
        """Returns the handle under which the node has the options."""
        if (session.identity, session.depth) not in self.plans:
            plan, environment = Handle(session), number_of(self.options.env, session)
            data = self.options.plan(self.name, self.role, session.depth, environment)
            session.writer.send(frame(Request.PLAN, plan.number, [data]), is_counted=False)
            # A task would keep the cores of its children from the tasks that wait for it.
            if self.kind == Request.SUBMIT and session.depth == 0:
                plan.route = Route(is_for_tasks=True)
            self.plans[session.identity, session.depth] = plan
        return self.plans[session.identity, session.depth]

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "plans": {}}

    def _dumps(self, header: Any, args: Any, kwargs: Any, inputs: list[Handle]) -> pickling.Pickled:
        """Pickles the arguments, and moves those that are references to `inputs`."""
        named, slots = {}, []
        for slot, argument in [*enumerate(args), *kwargs.items()]:
            if isinstance(argument, ObjectRef):
                (args if isinstance(slot, int) else kwargs)[slot] = None
                inputs.append(argument._handle)
                argument._handle.mark_read()
                slots.append(slot)
            named[f"argument {slot}"] = argument
        return _dumps((header, args, kwargs, slots), named, self.name)


def _dumps(value: Any, user_part: Any, name: str) -> pickling.Pickled:
    """Pickles `value`. An error has the path within the part of it that the user knows."""
    try:
        return pickling.dumps(value, name)
    except SerializationError:
        pickling.dumps(user_part, name)
        raise
