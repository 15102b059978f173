"""Runs the calls of keyed actors. The node keeps their states, and sends one along with each call."""

from __future__ import annotations

import asyncio
import threading
import zlib
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from .._runtime import pickling
from .._runtime.errors import ActorExit
from .._runtime.frames import Request, frame
from .._runtime.options import CONCURRENCY_MAX
from .._runtime.session import Session
from . import keyspaces, script_classes, state

# How many calls of different keys run at a time. Keys may wait for each other, so none is held back.
THREADS = CONCURRENCY_MAX
# How many instances stay constructed between their calls.
INSTANCES_MAX = 1024


class Constructed(NamedTuple):
    instance: Any
    #: The attributes that its constructor has set.
    names: list[str]
    #: The module that has first written the state of its key.
    origin: str
    #: While nothing is stored of its key, the state with which each instance for that key begins.
    first_state: bytes | None = None

    def pickled(self) -> bytes:
        return b"".join(state.save(self.instance, self.names, (), {"module": self.origin}))


class Answer:
    """A pickled result that is stored for later callers. Unpickling this yields the result."""

    def __init__(self, pickled: bytes) -> None:
        self.pickled = pickled

    def __reduce__(self) -> tuple[Any, ...]:
        # Each class of a script comes with a copy of all that it refers to.
        return _load_answer, (zlib.compress(self.pickled),)


class KeyHost:
    def __init__(self, session: Session) -> None:
        self.session = session
        #: For each key, the state that its last call here has left, and its instance.
        self.instances: OrderedDict[bytes, tuple[bytes, Constructed]] = OrderedDict()
        self.lock = threading.Lock()

    def call(
        self, number: int, key: bytes, saved: bytes, cls: type, target: Any, /, *args: Any, **kwargs: Any
    ) -> Any:
        """After an exception, the node keeps the previous state, and the instance is discarded.

        A call without a method only shows the state.
        """
        # Callers of release 0.6.0 leave out the last option unless it is true.
        _, name, constructor_args, expiry_ms, origin, *last = target
        is_once = last == [True]
        is_periodic = last == [None]
        construct = partial(_construct, cls, constructor_args, saved, origin)
        if name is None:
            return state.shown(construct().instance) if saved else None
        constructed = self._take(key, saved, cls) or construct()
        method = getattr(constructed.instance, name)
        is_stored = is_once or state.is_stored(method)
        first_state = None if saved or is_stored else constructed.first_state or constructed.pickled()
        try:
            result = _run(number, partial(method, *args, **kwargs))
        except ActorExit:
            self.session.writer.send(frame(Request.KEY_STATE, number, argument=1))
            return None
        if is_once:
            result = _as_answer(result, f"the result of {cls.__name__}.{name}")
        present = saved if saved and state.is_read_only(method) else constructed.pickled()
        # A key that has only been read leaves nothing behind, unless its constructor makes up an id or so.
        if present == first_state and present == (constructed.first_state or construct().pickled()):
            present = b""
            constructed = constructed._replace(first_state=first_state)
        waits = is_stored or (present != saved and not is_periodic)
        self.session.writer.send(frame(Request.KEY_STATE, number, [present], expiry_ms << 1 | waits))
        with self.lock:
            self.instances[key] = present, constructed
            if len(self.instances) > INSTANCES_MAX:
                self.instances.popitem(last=False)
        return result

    def _take(self, key: bytes, saved: bytes, cls: type) -> Constructed | None:
        """The key may have changed in another process since, or its caller may have another class."""
        with self.lock:
            known, constructed = self.instances.pop(key, (None, None))
        if constructed is None or known != saved or script_classes.foreign:
            return None
        return constructed if type(constructed.instance) is cls else None


def _run(number: int, method: Callable[[], Any]) -> Any:
    """Runs a call, whose publications wait for the state that it leaves."""
    call = [number]
    token = state.key_call.set(call)
    try:
        result = method()
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    finally:
        # A thread that the method has started may still have this context.
        call.clear()
        state.key_call.reset(token)


def _load_answer(compressed: bytes) -> Any:
    """Journals have the name of this function."""
    return pickling.loads((zlib.decompress(compressed), ()), True)


def _as_answer(result: Any, name: str) -> Any:
    """Lets each run of a script get the result with its own classes.

    The node refuses a result with references.
    """
    if pickling.is_flat(result):
        return result
    token = pickling.rules.set(pickling.Rules(reduce=script_classes.reduce_in_answer))
    try:
        parts, handles = pickling.dumps(result, name)
    finally:
        pickling.rules.reset(token)
    return result if handles else Answer(b"".join(parts))


def _construct(cls: type, args: Any, saved: bytes, origin: str | None) -> Constructed:
    """`origin` is None if the class states its keyspace."""
    stored_origin = state.notes_in(saved).get("module") if saved else None
    if origin and stored_origin:
        keyspaces.check_origin(cls, origin, stored_origin)
    instance = cls(*args)
    names = state.names(instance)
    if saved:
        state.restore(instance, saved)
    return Constructed(instance, names, stored_origin or origin or keyspaces.origin_of(cls))
