"""A backend for joblib, and so for scikit-learn. Importing this module registers it.

import mobula.joblib

with joblib.parallel_config("mobula"):
    GridSearchCV(model, grid, n_jobs=-1).fit(x, y)
"""

from __future__ import annotations

import mmap
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from importlib import import_module
from math import inf
from typing import Any
from weakref import WeakKeyDictionary

from joblib.parallel import AutoBatchingMixin, ParallelBackendBase, register_parallel_backend

from ._platform import host_id
from ._runtime import pickling
from ._runtime.driver import status
from ._runtime.errors import MobulaError, SerializationError
from ._runtime.objects import ObjectRef, get
from ._tasks.functions import task


@task(name="joblib")
def _run_batch(batch: Callable[[], Any]) -> Any:
    return batch()


class _Call:
    """The batches of one `Parallel`. It submits more than `n_jobs`, and leaves the limit to its backend."""

    def __init__(self) -> None:
        self.running: set[ObjectRef[Any]] = set()
        self.waiting: deque[tuple[Callable[[], Any], Any]] = deque()


class MobulaBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs each batch as a task. `n_jobs=-1`, the default, means all cores of the cluster."""

    supports_retrieve_callback = True
    default_n_jobs = -1
    task: Any = _run_batch

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # All calls within one `parallel_config` share this backend.
        self.calls: WeakKeyDictionary[Any, _Call] = WeakKeyDictionary()
        self.lock = threading.RLock()
        # joblib's callbacks read results and submit more, which the socket's thread must not do.
        self.callbacks = ThreadPoolExecutor(1, "mobula-joblib")

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("`n_jobs` must not be 0")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        cores = int(sum(node["cpus"] for node in status()["nodes"]))
        # With one job, joblib would run everything in this process.
        return max(cores + 1 + (n_jobs or -1), 2)

    def submit(self, func: Callable[[], Any], callback: Any = None) -> None:
        with self.lock:
            self.calls.setdefault(callback.parallel, _Call()).waiting.append((func, callback))
            self._start_waiting(callback.parallel)

    # Its name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: ObjectRef[Any] | MobulaError) -> Any:
        if isinstance(out, MobulaError):
            raise out
        return get(out, copy=True)

    def abort_everything(self, ensure_ready: bool = True) -> None:
        with self.lock:
            for call in [call for parallel, call in self.calls.items() if parallel._aborting]:
                call.waiting.clear()
                for ref in call.running:
                    ref.cancel()

    def terminate(self) -> None:
        self.reset_batch_stats()

    def _start_waiting(self, parallel: Any) -> None:
        call = self.calls[parallel]
        while call.waiting and len(call.running) < parallel._cached_effective_n_jobs:
            func, callback = call.waiting.popleft()
            token = pickling.rules.set(_rules(parallel))
            try:
                ref = self.task.remote(func)
            except MobulaError as error:
                # On the thread of the callbacks, raising it would leave joblib waiting.
                self._call_back(callback, error)
                continue
            finally:
                pickling.rules.reset(token)
            # joblib raises the first error, and drops the other results.
            ref._handle.mark_read()
            call.running.add(ref)
            ref._handle.session.begin_wait()
            ref._handle.when_settled(ref._handle.session.end_wait)
            ref._handle.when_settled(partial(self._call_back, callback, ref))

    def _call_back(self, callback: Any, out: ObjectRef[Any] | MobulaError) -> None:
        # The executor refuses work while the interpreter exits.
        with suppress(RuntimeError):
            self.callbacks.submit(self._finish, callback, out)

    def _finish(self, callback: Any, out: Any) -> None:
        with self.lock:
            self.calls[callback.parallel].running.discard(out)
            self._start_waiting(callback.parallel)
        callback(out)


def _rules(parallel: Any) -> pickling.Rules:
    """Arrays up to `max_nbytes` arrive as writable copies, as all do with `mmap_mode="c"`."""
    options = getattr(parallel, "_backend_kwargs", None) or parallel._backend_args
    if options["max_nbytes"] is None or options["mmap_mode"] != "r":
        return pickling.Rules(inf, _reduce_mapped)
    return pickling.Rules(options["max_nbytes"] + 1, _reduce_mapped)


def _reduce_mapped(array: Any) -> Any:
    """Lets a worker write to the file behind a writable `numpy.memmap`, or a view of one."""
    whole = array
    while whole is not None and not isinstance(getattr(whole, "base", None), mmap.mmap):
        whole = getattr(whole, "base", None)
    if getattr(whole, "mode", None) not in ("r+", "w+") or not array.flags.writeable:
        return None
    if whole.filename is None:
        raise SerializationError("a writable `numpy.memmap` needs a file with a name to be shared")
    start = array.__array_interface__["data"][0] - whole.__array_interface__["data"][0]
    layout = {"shape": array.shape, "dtype": array.dtype, "offset": start, "strides": array.strides}
    return _open_mapped, (host_id(), whole.filename, whole.offset, whole.nbytes, layout)


def _open_mapped(host: str, file: str, offset: int, size: int, layout: dict[str, Any]) -> Any:
    if host != host_id():
        remedy = "return the results instead, or open the file in the task if the nodes share it"
        raise SerializationError(f"{file} is a writable memory map on another host: {remedy}")
    numpy = import_module("numpy")
    whole = numpy.memmap(file, "u1", "r+", offset, size)
    return numpy.ndarray(buffer=whole, **layout).view(numpy.memmap)


register_parallel_backend("mobula", MobulaBackend)
