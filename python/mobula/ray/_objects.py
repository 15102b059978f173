"""`put`, `get`, `wait` and `cancel`."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress
from importlib import import_module
from typing import Any, overload

from .. import api
from .._runtime import objects, pickling
from .._runtime.frames import INLINE_BYTES_MAX
from .._runtime.hints import T
from .._runtime.waiting import Deadline
from ._generators import ObjectRefGenerator
from ._missing import lacks
from ._program import context
from ._refs import ObjectRef, adopted, await_news, has_failed
from .exceptions import _translated

# After waiting this long for one result of a list, `get` watches the later results for failures.
IN_ORDER_S = 0.1

_latest_rest = objects.LatestRest()


class NoReference(ValueError, TypeError):
    """`get` was given something else than references."""


def put(value: T, *, _tensor_transport: str | None = None) -> ObjectRef[T]:
    """Stores a copy of a value once, for any number of tasks. Arrays from 64 KiB on arrive read-only."""
    if isinstance(value, api.ObjectRef):
        raise TypeError("`put` takes no `ObjectRef`: to store the reference itself, wrap it in a list")
    if _tensor_transport not in (None, "object_store"):
        raise NotImplementedError(lacks("put(_tensor_transport=)"))
    context()
    token = pickling.rules.set(_RULES_OF_PUT)
    try:
        return adopted(api.put(value))
    except api.ObjectStoreError as error:
        raise _translated(error, "put") from None
    finally:
        pickling.rules.reset(token)


@overload
def get(refs: api.ObjectRef[T], *, timeout: float | None = None, copy: bool = False) -> T: ...
@overload
def get(refs: Iterable[api.ObjectRef[T]], *, timeout: float | None = None, copy: bool = False) -> list[T]: ...
@overload
def get(*, object_refs: Any, timeout: float | None = None) -> Any: ...
def get(
    refs: Any = None, *, timeout: float | None = None, copy: bool = False, object_refs: Any = None
) -> Any:
    """Returns the value of a reference, or the values of a list of them.

    Raises `RayTaskError` as soon as any of the tasks has failed, and `GetTimeoutError` after `timeout`.
    """
    refs, deadline = refs if object_refs is None else object_refs, Deadline(timeout)
    if isinstance(refs, api.ObjectRef):
        return refs._get(deadline, copy)
    if isinstance(refs, ObjectRefGenerator):
        return refs
    try:
        listed = objects._listed(refs)
    except TypeError as error:
        raise NoReference(error) from None
    values, is_watching = [], False
    try:
        for index, ref in enumerate(listed):
            if ref._handle.outcome is None and not is_watching and not _ends_soon(ref, deadline):
                is_watching = True
                _raise_first_failure(listed[index:], deadline)
            values.append(ref._get(deadline, copy))
    except api.GetTimeoutError:
        raise
    except Exception:
        # The first error speaks for the others.
        for ref in listed:
            ref._handle.mark_read()
        raise
    return values


def wait(
    refs: Any = None,
    *,
    num_returns: int = 1,
    timeout: float | None = None,
    fetch_local: bool = True,
    ray_waitables: Any = None,
) -> tuple[list[Any], list[Any]]:
    """Returns up to `num_returns` references that are ready, and the rest, both in their given order.

    A generator is ready when its next item is. Values are fetched only by `get`, whatever `fetch_local` is.
    """
    refs = refs if ray_waitables is None else ray_waitables
    if isinstance(refs, (api.ObjectRef, ObjectRefGenerator)) or not isinstance(refs, Iterable):
        raise TypeError(f"`wait` takes a list of references, not {refs!r}")
    if timeout is not None and timeout < 0:
        raise ValueError(f"`timeout` cannot be negative, as {timeout} is")
    if not (given := list(refs)):
        return [], []
    if not _latest_rest.matches(refs):
        watched = objects._listed([it._next if type(it) is ObjectRefGenerator else it for it in given])
        if len({ref._key for ref in watched}) < len(watched):
            raise ValueError("`wait` needs unique references")
    if not 0 < num_returns <= len(given):
        raise ValueError(f"`num_returns` must be from 1 to {len(given)}, not {num_returns}")
    ready = objects.take_finished(given, num_returns, timeout)
    _latest_rest.remember(given)
    return ready, given


def cancel(ref: Any, *, force: bool = False, recursive: bool = True) -> None:
    """Interrupts a task, and kills its worker after 5 s, or with `force` at once.

    With `recursive`, the tasks that it has started are cancelled too.
    """
    ref = ref.completed() if isinstance(ref, ObjectRefGenerator) else ref
    if not isinstance(ref, api.ObjectRef):
        raise TypeError(f"`cancel` takes a reference or a generator, not {ref!r}: use `kill` for an actor")
    if force and not ref._is_task and ref._name != "put":
        raise ValueError("the call of an actor cannot be cancelled with `force`: use `kill` for the actor")
    ref._cancel(force=force, recursive=recursive)


def _reduce_small(array: Any) -> Any:
    """Aligns a small array as Ray does. Large arrays are aligned anyway, because they are shared."""
    if array.nbytes >= INLINE_BYTES_MAX or array.dtype.hasobject or not array.dtype.itemsize:
        return None
    order = "F" if array.flags.fnc else "C"
    return _read_only, (array.tobytes(order), array.dtype, array.shape, order)


def _read_only(data: bytes, dtype: Any, shape: tuple[int, ...], order: str) -> Any:
    """Returns an aligned array, which is writable. Stored pickles have this name."""
    numpy = import_module("numpy")
    room = numpy.empty(len(data) + pickling.ALIGNMENT, "u1")
    start = -room.__array_interface__["data"][0] % pickling.ALIGNMENT
    room.data[start : start + len(data)] = data
    return numpy.ndarray(shape, dtype, room, start, order=order)


_RULES_OF_PUT = pickling.Rules(reduce_array=_reduce_small)


def _ends_soon(ref: api.ObjectRef[Any], deadline: Deadline) -> bool:
    """A worker frees its cores after a moment, for which the slower way of waiting cares."""
    if ref._name == "put":
        return True
    await_news(ref, deadline)
    ref._make_room()
    handle = ref._watched()
    return handle.wait(min(deadline.left(), IN_ORDER_S if handle.session.depth == 0 else 0.001))


def _raise_first_failure(refs: list[api.ObjectRef[Any]], deadline: Deadline) -> None:
    """The earlier tasks may never end, such as the other ranks of a collective operation."""
    failed = None
    with suppress(api.GetTimeoutError), closing(objects._finished(refs, deadline)) as finished:
        failed = next((refs[index] for index in finished if has_failed(refs[index])), None)
    if failed is not None:
        failed._get(deadline, copy=False)
