"""Turns values into bytes and back.

A value is a plain pickle, unless it has large buffers. Then it is a zero byte, the number and the sizes
of its parts, the pickle and the buffers, each aligned so that arrays can use them in place.
"""

from __future__ import annotations

import inspect
import marshal
import pickle
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from math import inf
from struct import calcsize, pack, unpack_from
from types import CodeType, FunctionType, MethodType, SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakValueDictionary

from . import by_value
from .errors import MobulaError, SerializationError
from .frames import INLINE_BYTES_MAX, Buffer
from .session import Handle, Value

if TYPE_CHECKING:
    from .tensors import Tensors

ALIGNMENT = 64
# Values of these types need none of cloudpickle's extensions, which take time to set up.
ATOMS = frozenset({int, float, bool, str, bytes, type(None)})
ATOMS_BUT_BYTES = ATOMS - {bytes}
CONTAINERS = frozenset({tuple, list, dict})
# Checking the items of a longer container would take more time than it saves.
FLAT_ITEMS_MAX = 128
PATH_LENGTH_MAX = 20

# The parts of a value, and the results and actors that it refers to.
Pickled = tuple[Sequence[Buffer], Sequence[Handle]]

#: The code of the functions that this process has pickled by value, by its `id`.
sent_code: WeakValueDictionary[int, CodeType] = WeakValueDictionary()
_handles: ContextVar[list[Handle]] = ContextVar("handles")


class Rules(NamedTuple):
    #: Buffers of this size and more are shared, and so arrive read-only.
    shared_bytes_min: float = INLINE_BYTES_MAX
    #: Returns the result of `__reduce__` for an array, or None for the usual one.
    reduce_array: Callable[[Any], Any] | None = None
    #: The same for any object. It is asked first.
    reduce: Callable[[Any], Any] | None = None
    #: Whether tensors are left to PyTorch, so that a program without Mobula can load them.
    is_standalone: bool = False


rules: ContextVar[Rules] = ContextVar("rules", default=Rules())  # noqa: B039


def dumps(value: Any, name: str) -> Pickled:
    """Pickles a value, which an error calls `name`."""
    if type(value) in ATOMS:
        return in_parts(value) if type(value) is bytes and _may_split() else (pickle.dumps(value, 5),), ()
    if is_flat(value):
        return (pickle.dumps(value, 5),), ()
    try:
        return _dumps(value)
    except MobulaError:
        raise
    except Exception as error:
        raise SerializationError(f"cannot send {' → '.join([name, *_path(value)])}: {error}") from None


def is_flat(value: Any) -> bool:
    """Whether it is one of `ATOMS_BUT_BYTES` or a short container of them, for which `pickle` is enough."""
    kind = type(value)
    if kind not in CONTAINERS:
        return kind in ATOMS_BUT_BYTES
    if len(value) > FLAT_ITEMS_MAX:
        return False
    return ATOMS_BUT_BYTES.issuperset(map(type, (*value, *value.values()) if kind is dict else value))


def plain_text(text: str) -> str:
    """Returns a name without its class, such as an enum of the script, which `pickle` could not send."""
    return str.__str__(text) if isinstance(text, str) else text


def in_parts(atoms: Any) -> list[bytes]:
    """Pickles `ATOMS` and their containers. Large `bytes` are not copied, but are parts of the result."""
    parts: list[bytes] = []
    pickle.Pickler(SimpleNamespace(write=parts.append), 5).dump(atoms)
    return parts


def is_self_contained(value: Pickled) -> bool:
    """Whether it has neither references nor buffers that its readers share."""
    return not value[1] and bool(value[0] and value[0][0][0])


def standalone(value: Any, name: str) -> bytes:
    """Like `dumps`, for a process that is no worker: the result is a plain pickle without references."""
    token = rules.set(Rules(shared_bytes_min=inf, is_standalone=True))
    try:
        parts, handles = dumps(value, name)
    finally:
        rules.reset(token)
    if handles:
        raise SerializationError(
            f"cannot send {name}: it has an `ObjectRef` or the handle of an actor. Pass the value itself, "
            "or name the actor and find it with `mobula.lookup` where it is needed"
        )
    return bytes(parts[0])


def loads(value: Value, copy: bool = False) -> Any:
    data, handles = value
    if data[0] and not handles:
        return pickle.loads(data)
    body, *buffers = [data] if data[0] else _split(memoryview(data))
    token = _handles.set(list(handles))
    try:
        return pickle.loads(body, buffers=map(bytearray, buffers) if copy else buffers)
    finally:
        _handles.reset(token)


def carries_handles() -> bool:
    """Whether the value that is being pickled goes to the node, which then keeps what it refers to."""
    return _handles.get(None) is not None


def index_of(handle: Handle) -> int:
    """Adds a handle to the value that is being pickled."""
    handles = _handles.get(None)
    if handles is None:
        raise SerializationError("references can be passed to tasks and to `put`, but not pickled otherwise")
    handles.append(handle)
    handle.mark_read()
    return len(handles) - 1


def handle_at(index: int) -> Handle:
    """Returns a handle of the value that is being unpickled."""
    return _handles.get()[index]


class _Pickler(by_value.Pickler):  # type: ignore[misc]
    #: Created for the first tensor, because its module imports PyTorch.
    tensors: Tensors | None = None
    reduce: Callable[[Any], Any] | None = None

    def reducer_override(self, value: Any) -> Any:
        if self.reduce is not None and (reduced := self.reduce(value)):
            return reduced
        kind = type(value)
        if kind is CodeType:
            sent_code[id(value)] = value
            # cloudpickle would drop the name of the file, which tracebacks need.
            return marshal.loads, (marshal.dumps(value),)
        is_array = kind.__name__ == "ndarray" and kind.__module__ == "numpy"
        reduce_array = rules.get().reduce_array if is_array or kind.__name__ == "memmap" else None
        if reduce_array and (reduced := reduce_array(value)):
            return reduced
        # numpy would copy a strided array into the pickle, and each reader would copy it out again.
        if is_array and not value.flags.forc:
            return value.copy().__reduce_ex__(5)
        is_tensor = kind.__name__ == "Tensor" and kind.__module__ == "torch"
        if is_tensor and not rules.get().is_standalone:
            from .tensors import Tensors

            self.tensors = self.tensors or Tensors()
            return self.tensors.reduce(value)
        return super().reducer_override(value)


def _dumps(value: Any, tensors: Tensors | None = None) -> Pickled:
    handles: list[Handle] = []
    buffers: list[Buffer] = []
    written: list[Buffer] = []

    def stays_in_band(buffer: pickle.PickleBuffer) -> bool:
        is_small = len(buffer.raw()) < rules.get().shared_bytes_min
        if not is_small:
            buffers.append(buffer.raw())
        return is_small

    def write(part: Any) -> None:
        # Large `bytes` stay as they are, and what could still change is copied.
        written.append(part if type(part) is bytes else bytes(pickle.PickleBuffer(part).raw()))

    pickler, token = _Pickler(SimpleNamespace(write=write), 5, stays_in_band), _handles.set(handles)
    pickler.tensors, pickler.reduce = tensors, rules.get().reduce
    try:
        pickler.dump(value)
    finally:
        _handles.reset(token)
    if tensors is None and pickler.tensors and (joined := pickler.tensors.joined()):
        return _dumps(value, joined)
    if buffers:
        return _join([b"".join(written), *buffers]), handles
    return written if _may_split() else [b"".join(written)], handles


def _may_split() -> bool:
    """Whoever allows no shared buffers expects a single part."""
    return rules.get().shared_bytes_min < inf


def _join(parts: list[Buffer]) -> list[Buffer]:
    joined: list[Buffer] = [pack(f"<xI{len(parts)}Q", len(parts), *map(len, parts))]
    for part in parts:
        joined += [bytes(-len(joined[-1]) % ALIGNMENT), part]
    return joined


def _split(data: memoryview) -> Iterator[Buffer]:
    layout = f"<xI{unpack_from('<xI', data)[0]}Q"
    at = calcsize(layout)
    for size in unpack_from(layout, data)[1:]:
        at += -at % ALIGNMENT + size
        yield data[at - size : at]


def _path(value: Any) -> Iterator[str]:
    """Yields the names that lead to the innermost part that cannot be pickled."""
    seen = [value]
    while len(seen) < PATH_LENGTH_MAX:
        new = ((name, part) for name, part in _parts(seen[-1]) if all(part is not old for old in seen))
        found = next(((name, part) for name, part in new if _fails(part)), None)
        if found is None:
            return
        yield found[0]
        seen.append(found[1])


def _parts(value: Any) -> list[tuple[str, Any]]:
    if isinstance(value, FunctionType):
        used = inspect.getclosurevars(value)
        closure = [(f"closure → {name}", part) for name, part in used.nonlocals.items()]
        return [*closure, *used.globals.items(), ("defaults", value.__defaults__)]
    if isinstance(value, MethodType):
        return [("self", value.__self__)]
    if isinstance(value, dict):
        return [(str(key), part) for key, part in value.items()]
    if isinstance(value, (list, tuple, set, frozenset)):
        return [(f"[{index}]", part) for index, part in enumerate(value)]
    return [(name, part) for name, part in getattr(value, "__dict__", {}).items() if name != "_abc_impl"]


def _fails(value: Any) -> bool:
    try:
        return type(value) not in ATOMS and not _dumps(value)
    except Exception:
        return True
