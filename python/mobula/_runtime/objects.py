"""References to values, and the ways to wait for them."""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, suppress
from itertools import islice
from queue import Empty, SimpleQueue
from typing import Any, Generic, TypeVar, overload

from . import pickling, raised
from .driver import current
from .errors import GetTimeoutError
from .frames import REQUEST_HEADER, CancelMode, Notice, Request, frame
from .hints import T
from .session import Handle, Session
from .waiting import Deadline, ProgressLine, settled

# A process keeps a copy of what it puts up to this size, and reads that without asking the node.
KEPT_BYTES_MAX = 8 << 10
# `wait` checks a list of this length each time.
ALWAYS_CHECKED_MAX = 64

T_co = TypeVar("T_co", covariant=True)


class ObjectRef(Generic[T_co]):
    """The result of a task, or a value from `put`. Pass it to `get` or to tasks, or await it.

    The value is kept as long as any process has a reference to it.
    """

    __slots__ = ("__weakref__", "_handle", "_is_task", "_key", "_name")

    def __init__(
        self, handle: Handle, name: str, is_task: bool = False, key: tuple[bytes, int] | None = None
    ) -> None:
        self._handle = handle
        self._name = name
        self._is_task = is_task
        self._key = key or (handle.session.identity, handle.number)

    def done(self) -> bool:
        """Whether the task is known to have ended."""
        if (channel := self._handle.channel) is not None:
            channel.receive()
        if self._watched().outcome is None:
            self._handle.session.blocked()
        return self._handle.outcome is not None

    def cancel(self) -> None:
        """Cancels the task and the tasks that it started, unless it has finished.

        A running task gets a `KeyboardInterrupt`, and its process is killed 5 s later.
        """
        self._cancel(force=False, recursive=True)

    def __await__(self) -> Generator[Any, None, T_co]:
        return self._get_async().__await__()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ObjectRef) and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)

    def __repr__(self) -> str:
        return f"ObjectRef({self._name} #{self._key[1]})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore, (pickling.index_of(self._handle), self._name, self._is_task, self._key)

    def __deepcopy__(self, memo: object = None) -> ObjectRef[T_co]:
        return self

    __copy__ = __deepcopy__

    def _cancel(self, *, force: bool = False, recursive: bool = True) -> None:
        """With `force`, the process of a running task ends at once."""
        mode = (CancelMode.FORCED if force else 0) | (0 if recursive else CancelMode.SPARES_CHILDREN)
        self._handle.mark_read()
        self._handle.cancel(mode)

    def _watched(self) -> Handle:
        """Returns the handle, and makes sure that the node will report on it."""
        handle, session = self._handle, self._handle.session
        if handle.outcome is None and handle.number not in session.pending and not handle.is_private:
            session.writer.send(frame(Request.WATCH, session.expect(handle).number))
        return handle

    def _make_room(self) -> None:
        """Called before a wait. A task of this process may need the cores that this process has."""
        if self._is_task and self._handle.is_call:
            self._handle.session.blocked()

    def _fetch(self) -> Handle:
        """Returns the handle that gets the value. Small values came with the end of their task."""
        handle = self._handle
        handle.mark_read()
        if handle.outcome is not None and handle.outcome[0] != Notice.READY:
            return handle
        return handle.session.ask(Request.FETCH, inputs=[handle])

    def _get(self, deadline: Deadline, copy: bool) -> Any:
        handle = self._handle
        if (channel := handle.channel) is not None:
            channel.wait(deadline.left())
        elif handle.number == handle.session.latest:
            handle.session.is_sequential = True
        if handle.outcome is None:
            self._make_room()
            (deadline.wait if self._is_task else deadline.wait_for_actor)(self._watched(), self._name)
        outcome = handle.outcome
        if outcome is not None and outcome[0] == Notice.VALUE:
            handle.mark_read()
            return pickling.loads(outcome[1][0], copy)
        answer = self._fetch()
        if answer.outcome is None:
            deadline.wait_for_transfer(answer, self._name)
        return _value(answer, copy)

    async def _get_async(self) -> Any:
        handle = self._watched()
        if handle.number == handle.session.latest:
            handle.session.is_sequential = True
        if handle.outcome is None:
            if self._is_task:
                handle.session.blocked()
            await settled(handle)
        answer = self._fetch()
        return _value(answer if answer.outcome is not None else await settled(answer), copy=False)


class LatestRest:
    """Recognises the long list that `wait` has returned last, which a loop need not have checked again."""

    def __init__(self) -> None:
        # The list itself would keep its values alive.
        self.marks: tuple[object, ...] | None = None

    def remember(self, rest: list[Any]) -> None:
        self.marks = self._marks_of(rest)

    def matches(self, refs: object) -> bool:
        return (marks := self._marks_of(refs)) is not None and marks == self.marks

    @staticmethod
    def _marks_of(refs: object) -> tuple[object, ...] | None:
        if type(refs) is not list or len(refs) <= ALWAYS_CHECKED_MAX:
            return None
        return id(refs), len(refs), id(refs[0]), id(refs[-1])


_latest_rest = LatestRest()


def put(value: T) -> ObjectRef[T]:
    """Stores a copy of a value once, for any number of tasks."""
    return ObjectRef(store(current(), pickling.dumps(value, "the value")), "put")


@overload
def get(refs: ObjectRef[T], *, timeout: float | None = None, copy: bool = False) -> T: ...
@overload
def get(refs: Iterable[ObjectRef[T]], *, timeout: float | None = None, copy: bool = False) -> list[T]: ...
def get(refs: Any, *, timeout: float | None = None, copy: bool = False) -> Any:
    """Returns the value of a reference, or the values of several in their order.

    Raises the exception of a task that failed, and `GetTimeoutError` after `timeout` seconds. Arrays of
    64 KiB or more are read-only views of shared memory, unless `copy` is true.
    """
    deadline = Deadline(timeout)
    if isinstance(refs, ObjectRef):
        return refs._get(deadline, copy)
    listed = _listed(refs)
    try:
        return [ref._get(deadline, copy) for ref in listed]
    except GetTimeoutError:
        raise
    except Exception:
        # The first error speaks for the others.
        for ref in listed:
            ref._handle.mark_read()
        raise


def wait(
    refs: Iterable[ObjectRef[T]], *, count: int = 1, timeout: float | None = None
) -> tuple[list[ObjectRef[T]], list[ObjectRef[T]]]:
    """Waits for `count` tasks or for `timeout` seconds.

    Returns up to `count` finished tasks, and the rest.
    """
    rest = list(refs) if _latest_rest.matches(refs) else _listed(refs)
    if count < 0 or count > max(len(rest), 1):
        raise ValueError(f"cannot wait for {count} of {len(rest)} references")
    ready = take_finished(rest, count, timeout)
    _latest_rest.remember(rest)
    return ready, rest


def as_completed(
    refs: Iterable[ObjectRef[T]], *, timeout: float | None = None, progress: bool = False, copy: bool = False
) -> Iterator[T]:
    """Yields the values as their tasks finish. `progress` shows a count in terminals and notebooks."""
    listed, deadline = _listed(refs), Deadline(timeout)
    with closing(ProgressLine(len(listed), sys.stderr if progress else None)) as line:
        for index in _finished(listed, deadline):
            line.advance()
            yield listed[index]._get(deadline, copy)


def store(session: Session, value: pickling.Pickled) -> Handle:
    handle = Handle(session)
    parts, handles = value
    request = frame(Request.PUT, handle.number, parts, 0, (), session.numbers_of(handles) if handles else ())
    if isinstance(request, bytes):
        is_kept = len(request) <= KEPT_BYTES_MAX and len(parts) == 1 and not handles
        handle.outcome = (Notice.VALUE, [(parts[0], ())]) if is_kept else (Notice.READY, ())
        session.writer.send(request)
    else:
        # The store may have no room.
        watch = REQUEST_HEADER.pack(Request.WATCH, session.expect(handle).number, 0, 0, 0, 0)
        session.writer.send_answered([*request, watch])
        handle.answer()
    return handle


def take_finished(refs: list[ObjectRef[T]], count: int, timeout: float | None) -> list[ObjectRef[T]]:
    """Removes up to `count` references from the list as they finish, and returns them in its order."""
    indices: list[int] = []
    with suppress(GetTimeoutError), closing(_finished(refs, Deadline(timeout))) as finished:
        indices.extend(islice(finished, count))
    return [refs.pop(index) for index in sorted(indices, reverse=True)][::-1]


def _finished(refs: list[ObjectRef[T]], deadline: Deadline) -> Generator[int, None, None]:
    """Yields the indices of the references as they finish."""
    unfinished: dict[Handle, tuple[int, ...]] = {}
    for index, ref in enumerate(refs):
        handle = ref._watched()
        if (channel := handle.channel) is not None and not channel.receive():
            channel.close()
        if handle.outcome is not None:
            yield index
        else:
            unfinished[handle] = (*unfinished[handle], index) if handle in unfinished else (index,)
    if not unfinished:
        return
    finished: SimpleQueue[Handle] = SimpleQueue()

    # A callback on each handle would take ten times as long to add and to remove.
    def listener(handle: Handle) -> None:
        if handle in unfinished:
            finished.put(handle)

    listeners = next(reversed(unfinished)).session.listeners
    try:
        listeners.add(listener)
        for handle in unfinished:
            if handle.outcome is not None:
                finished.put(handle)
        while unfinished:
            example = refs[next(reversed(unfinished.values()))[0]]
            yield from unfinished.pop(_next(finished, deadline, example), ())
    finally:
        listeners.discard(listener)


def _next(finished: SimpleQueue[Handle], deadline: Deadline, example: ObjectRef[T]) -> Handle:
    intervals = deadline.intervals(example._watched().session, example._name)
    while True:
        with suppress(Empty):
            return finished.get(timeout=next(intervals))


def _value(answer: Handle, copy: bool) -> Any:
    assert answer.outcome is not None
    kind, values = answer.outcome
    if kind == Notice.RAISED:
        raise raised.unpack(values[0][0])
    return pickling.loads(values[0] if kind == Notice.VALUE else answer.answer(), copy)


def _listed(refs: Iterable[ObjectRef[T]]) -> list[ObjectRef[T]]:
    listed = []
    # Checked one by one, because a stream that is passed by mistake may never end.
    for ref in refs if isinstance(refs, Iterable) else [refs]:
        if not isinstance(ref, ObjectRef):
            hint = ": read a stream with `for`" if hasattr(refs, "__anext__") else ""
            raise TypeError(f"expected references from `.remote()` or `put`, not {type(ref).__name__}{hint}")
        listed.append(ref)
    return listed


def _restore(index: int, name: str, is_task: bool, key: tuple[bytes, int]) -> ObjectRef[Any]:
    return ObjectRef(pickling.handle_at(index), name, is_task, key)
