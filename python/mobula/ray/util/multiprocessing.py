"""`multiprocessing.Pool`, with an actor in place of each process."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from functools import partial
from itertools import islice
from multiprocessing import JoinableQueue, TimeoutError
from typing import Any

from ... import api
from ..._runtime.driver import current
from ..._runtime.finding import place_of
from .._missing import getattr_of
from .._nodes import cluster_resources
from .._objects import get
from .._program import Here, init
from ..actor import ActorClass, kill
from ..exceptions import RayActorError
from ._pool_results import AsyncResult, Callback, IMapIterator, PoolActor

__all__ = ["AsyncResult", "IMapIterator", "JoinableQueue", "Pool", "TimeoutError"]
__getattr__ = getattr_of(__name__)

# By default, `map` gives each process this many chunks.
CHUNKS_PER_PROCESS = 4

# A function, and the positional arguments of each of its calls.
Chunk = tuple[Callable[..., Any], list[Any]]


class Pool:
    """Has the methods of `multiprocessing.Pool`. By default it has one process for each core of the cluster.

        with Pool() as pool:
            squares = pool.map(lambda n: n * n, range(100))

    Without a cluster, it starts a node with a core for each process. `ray_remote_args` are options of the
    actors, and `context` has no effect. Raises `ValueError` if there are more processes than cores.
    """

    def __init__(
        self,
        processes: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] | None = None,
        maxtasksperchild: int | None = None,
        context: Any = None,
        ray_address: str | None = None,
        ray_remote_args: Mapping[str, Any] | None = None,
    ) -> None:
        if processes is not None and processes < 1:
            raise ValueError(f"a pool needs at least 1 process, not {processes}")
        cores = _cores_after_init(processes, ray_address)
        self._processes = processes or cores
        if not 0 < self._processes <= cores:
            raise ValueError(
                f"the cluster has {cores} cores, which are too few for {processes or 1} processes"
            )
        options = {"num_cpus": 0, **(ray_remote_args or {})}
        self._start = partial(ActorClass(PoolActor, options).remote, initializer, tuple(initargs or ()))
        self._chunks_max = maxtasksperchild
        self._changed = threading.Condition()
        self._queued: deque[tuple[Chunk, Future[Any]]] = deque()
        #: Each actor with the number of chunks that it has run.
        self._idle = deque((self._start(), 0) for _ in range(self._processes))
        self._busy: set[Any] = set()
        self._is_closed = self._is_terminated = False
        get([actor.__ray_ready__.remote() for actor, _ in self._idle])

    def apply(self, func: Any, args: Any = None, kwargs: Any = None, *, kwds: Any = None) -> Any:
        return self.apply_async(func, args, kwargs, kwds=kwds).get()

    def apply_async(
        self,
        func: Any,
        args: Any = None,
        kwargs: Any = None,
        callback: Callback | None = None,
        error_callback: Callback | None = None,
        *,
        kwds: Any = None,
    ) -> AsyncResult:
        self._check_open()
        chunk = self._submit((partial(func, **kwargs or kwds or {}), [tuple(args or ())]))
        return AsyncResult([chunk], callback, error_callback, is_single=True)

    def map(self, func: Any, iterable: Iterable[Any], chunksize: int | None = None) -> Any:
        return self.starmap(func, zip(iterable), chunksize)

    def map_async(
        self,
        func: Any,
        iterable: Iterable[Any],
        chunksize: int | None = None,
        callback: Callback | None = None,
        error_callback: Callback | None = None,
    ) -> AsyncResult:
        return self.starmap_async(func, zip(iterable), chunksize, callback, error_callback)

    def starmap(self, func: Any, iterable: Iterable[Any], chunksize: int | None = None) -> Any:
        return self.starmap_async(func, iterable, chunksize).get()

    def starmap_async(
        self,
        func: Any,
        iterable: Iterable[Any],
        chunksize: int | None = None,
        callback: Callback | None = None,
        error_callback: Callback | None = None,
    ) -> AsyncResult:
        calls = [tuple(args) for args in iterable]
        chunksize = chunksize or -(-len(calls) // (CHUNKS_PER_PROCESS * self._processes)) or 1
        return AsyncResult(list(self._chunks(func, iter(calls), chunksize)), callback, error_callback)

    def imap(self, func: Any, iterable: Iterable[Any], chunksize: int | None = 1) -> IMapIterator:
        """Reads `iterable` only as far as needed. As in Ray, a call that fails yields its exception."""
        return IMapIterator(self._chunks(func, zip(iterable), chunksize or 1), self._processes, True)

    def imap_unordered(self, func: Any, iterable: Iterable[Any], chunksize: int | None = 1) -> IMapIterator:
        return IMapIterator(self._chunks(func, zip(iterable), chunksize or 1), self._processes, False)

    def close(self) -> None:
        """Refuses further work."""
        self._is_closed = True

    def terminate(self) -> None:
        """Kills the actors. Unfinished work raises `RayActorError`."""
        with self._changed:
            self._is_closed = self._is_terminated = True
            for actor in self._busy:
                kill(actor)
            self._dispatch()

    def join(self) -> None:
        """Waits for all work, and ends the actors. Raises `ValueError` before `close` or `terminate`."""
        if not self._is_closed:
            raise ValueError("the pool is still running: call `close` or `terminate` before `join`")
        with current().waiting(), self._changed:
            self._changed.wait_for(lambda: not self._busy)
            self._idle.clear()

    def __enter__(self) -> Pool:
        return self

    def __exit__(self, *error: object) -> None:
        self.terminate()

    def _check_open(self) -> None:
        if self._is_closed:
            raise ValueError("the pool is closed")

    def _chunks(self, func: Any, calls: Iterator[Any], size: int) -> Iterator[Future[Any]]:
        """Submits each chunk as it is asked for."""
        self._check_open()
        return (self._submit((func, part)) for part in iter(lambda: list(islice(calls, size)), []))

    def _submit(self, chunk: Chunk) -> Future[Any]:
        future: Future[Any] = Future()
        with self._changed:
            self._queued.append((chunk, future))
            self._dispatch()
        return future

    def _dispatch(self) -> None:
        while self._queued and (self._is_terminated or len(self._busy) < self._processes):
            chunk, future = self._queued.popleft()
            try:
                self._run(chunk, future)
            except Exception as error:
                future.set_exception(error)
        if self._is_terminated:
            self._idle.clear()
        self._changed.notify_all()

    def _run(self, chunk: Chunk, future: Future[Any]) -> None:
        if self._is_terminated:
            raise RayActorError("the pool was terminated")
        actor, count = self._idle.popleft() if self._idle else (self._start(), 0)
        call = actor.run.remote(*chunk).future()
        self._busy.add(actor)
        call.add_done_callback(partial(self._finish, actor, count + 1, future))

    def _finish(self, actor: Any, count: int, future: Future[Any], call: Future[Any]) -> None:
        """An actor that has died or is used up is replaced when the next chunk needs one."""
        error = call.exception()
        # The callbacks of the program run here, and may use the pool.
        future.set_exception(error) if error else future.set_result(call.result())
        with self._changed:
            self._busy.remove(actor)
            if error is None and count != self._chunks_max:
                self._idle.append((actor, count))
            self._dispatch()


def _cores_after_init(processes: int | None, address: str | None) -> int:
    if not api.is_initialized():
        address = address or os.environ.get("RAY_ADDRESS") or Here.test_cluster
        is_private = address == "local" or not (address or place_of((), may_search=True).is_cluster)
        init(address, num_cpus=processes if is_private else None)
    return int(cluster_resources().get("CPU", 0))
