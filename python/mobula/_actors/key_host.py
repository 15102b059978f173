"""Runs the calls of keyed actors. The node keeps their states, and sends one along with each call."""

from __future__ import annotations

import asyncio
import threading
import zlib
from collections import OrderedDict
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
        _, name, constructor_args, expiry_ms, origin, *once = target
        if name is None:
            return state.shown(_construct(cls, constructor_args, saved, origin).instance) if saved else None
        constructed = self._take(key, saved, cls) or _construct(cls, constructor_args, saved, origin)
        method = getattr(constructed.instance, name)
        try:
            result = method(*args, **kwargs)
            if asyncio.iscoroutine(result):
                result = asyncio.run(result)
        except ActorExit:
            self.session.writer.send(frame(Request.KEY_STATE, number, argument=1))
            return None
        if any(once):
            result = _as_answer(result, f"the result of {cls.__name__}.{name}")
        notes = {"module": constructed.origin}
        saved = b"".join(state.save(constructed.instance, constructed.names, (), notes))
        how_to_keep = expiry_ms << 1 | state.is_stored(method)
        self.session.writer.send(frame(Request.KEY_STATE, number, [saved], how_to_keep))
        with self.lock:
            self.instances[key] = saved, constructed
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
