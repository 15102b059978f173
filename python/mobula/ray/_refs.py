"""References that raise Ray's exceptions."""

from __future__ import annotations

import gc
import traceback
from collections.abc import Callable
from functools import lru_cache, partial
from os import getpid
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from .._runtime import objects, pickling
from .._runtime.driver import Driver
from .._runtime.frames import Notice
from .._runtime.handle import running_call
from .._runtime.objects import T_co
from .._runtime.session import Handle, Session
from .._runtime.waiting import Deadline
from . import _pinned
from ._code import check_out_of_band
from ._ids import TaskID
from .exceptions import RayActorError, _translated

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future, ThreadPoolExecutor

    from .._actors.handles import ActorHandle

# How long the node may take to say that a task has already ended.
NEWS_S = 0.1
# The identity of a session, and a number.
TASK_ID_BYTES = 16

#: The actors of which this process has a handle, by their ids.
known_actors: WeakValueDictionary[str, ActorHandle] = WeakValueDictionary()


class _AnyReference(type):
    def __instancecheck__(cls, value: object) -> bool:
        """The functions of this package also take references from `mobula.put` and `mobula.task`."""
        return isinstance(value, objects.ObjectRef)


class ObjectRef(objects.ObjectRef[T_co], metaclass=_AnyReference):
    """The result of a task, or a value from `put`."""

    __slots__ = ()

    def binary(self) -> bytes:
        """Returns bytes that are equal for the references to one value, in all processes."""
        return self._key[0] + self._key[1].to_bytes(8, "big")

    def hex(self) -> str:
        return self.binary().hex()

    def task_id(self) -> TaskID:
        """Returns the id of the task or the call, which all its results share."""
        return TaskID(self.binary()[:TASK_ID_BYTES].hex())

    def is_nil(self) -> bool:
        return False

    def future(self) -> Future[T_co]:
        """Returns a future of the value. Cancelling it does not cancel the task."""
        from concurrent.futures import Future

        future: Future[T_co] = Future()
        # The thread that settles handles must stay free, since it also receives large values.
        self._watched().when_settled(lambda: _readers(getpid()).submit(self._resolve, future))
        return future

    def as_future(self) -> asyncio.Future[T_co]:
        import asyncio

        return asyncio.wrap_future(self.future())

    def _on_completed(self, callback: Callable[[Any], object]) -> ObjectRef[T_co]:
        """Calls `callback` on another thread, with the value or else with the exception."""
        self.future().add_done_callback(partial(_call_back, callback))
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        if not pickling.carries_handles():
            check_out_of_band(self)
            return _pinned.reduced(self)
        restore, arguments = super().__reduce__()
        return _restored, (restore, *arguments)

    def _get(self, deadline: Deadline, copy: bool) -> Any:
        try:
            if self._handle.outcome is None:
                await_news(self, deadline)
            return objects.ObjectRef._get(self, deadline, copy)
        except Exception as error:
            raise self._translated(error) from None

    async def _get_async(self) -> Any:
        try:
            return await super()._get_async()
        except Exception as error:
            raise self._translated(error) from None

    def _translated(self, error: Exception) -> Exception:
        error = _translated(error, self._name, is_task=self._is_task)
        if isinstance(error, RayActorError) and error.actor_id is None:
            error.actor_id = _actor_behind(self._handle)
        return error

    def _resolve(self, future: Future[T_co]) -> None:
        if future.set_running_or_notify_cancel():
            try:
                value = self._get(Deadline(None), copy=False)
            except Exception as error:
                future.set_exception(error)
            else:
                future.set_result(value)


class Part(ObjectRef[Any]):
    """One of several results of a task."""

    __slots__ = ("_task",)

    def __init__(self, part: objects.ObjectRef[Any], task: ObjectRef[Any], index: int | None = None) -> None:
        """Without an index, it stands for the task itself."""
        key = task._key if index is None else (task.binary(), index)
        super().__init__(part._handle, task._name, task._is_task, key)
        self._task = task

    def cancel(self) -> None:
        self._cancel()

    def _cancel(self, force: bool = False, recursive: bool = True) -> None:
        self._handle.mark_read()
        self._task._cancel(force=force, recursive=recursive)

    def __reduce__(self) -> tuple[Any, ...]:
        """A reference that stands for its task takes that along, so that any process can cancel it."""
        if self._key != self._task._key or not pickling.carries_handles():
            return super().__reduce__()
        return Part, (ObjectRef(self._handle, self._name, self._is_task, self._key), self._task)


def adopted(ref: Any) -> ObjectRef[Any]:
    """Turns a new reference of Mobula into one of this class."""
    ref.__class__ = ObjectRef
    return ref  # type: ignore[no-any-return]


def started(ref: Any) -> ObjectRef[Any]:
    """Like `adopted`, for a task or a call that is cancelled with the call that has started it."""
    ref.__class__, ref._handle.parent = ObjectRef, running_call.get()
    return ref  # type: ignore[no-any-return]


def held_references() -> set[str]:
    """Counting the references of this process as they come and go would slow down every task."""
    refs = (it for it in gc.get_objects() if issubclass(type(it), ObjectRef))
    return {ref.hex() for ref in refs if ref._handle.session is Session.current}


def await_news(ref: objects.ObjectRef[Any], deadline: Deadline) -> None:
    """The task behind a reference from another process has often ended, and then no core need be lent."""
    if not ref._key[0].startswith(ref._handle.session.identity):
        ref._watched().wait(min(deadline.left(), NEWS_S))


def has_failed(ref: objects.ObjectRef[Any]) -> bool:
    """Whether the task is known to have failed."""
    return ref._handle.outcome is not None and ref._handle.outcome[0] >= Notice.ERROR


def _call_back(callback: Callable[[Any], object], done: Future[Any]) -> None:
    try:
        callback(done.exception() or done.result())
    except Exception:
        # The future would log it, and a record of the log keeps the callback alive.
        traceback.print_exc()


def _actor_behind(call: Handle) -> str | None:
    handles = ((id, actor._mobula_attached) for id, actor in known_actors.copy().items())
    callee = call.session, call.callee
    return next((id for id, handle in handles if handle and (handle.session, handle.number) == callee), None)


def _restored(restore: Any, *arguments: Any) -> ObjectRef[Any]:
    return adopted(restore(*arguments))


@lru_cache(maxsize=1)
def _readers(process: int) -> ThreadPoolExecutor:
    from concurrent.futures import ThreadPoolExecutor

    return ThreadPoolExecutor(thread_name_prefix="mobula-future")


Driver.topics["references"] = lambda _: held_references()
