"""A scheduler for Dask. Intermediate results are objects of the cluster, which tasks pass to each other.

import dask, mobula.dask

dask.compute(frame.groupby("city").size(), scheduler=mobula.dask.get)
dask.config.set(scheduler=mobula.dask.get)

Importing this module makes "tasks" the method of Dask's shuffles, unless the program has chosen one.
"""

from __future__ import annotations

from concurrent.futures import Future
from functools import cache
from typing import TYPE_CHECKING, Any

import dask
from dask.local import get_async
from dask.task_spec import Alias
from dask.utils import key_split

from ._runtime import objects
from ._runtime.driver import current
from ._runtime.errors import MobulaError
from ._runtime.frames import Notice
from ._runtime.notes import note
from ._runtime.objects import ObjectRef
from ._runtime.options import TaskOptions
from ._tasks.executor import NamedTasks

if TYPE_CHECKING:
    from dask.highlevelgraph import Layer
    from typing_extensions import Unpack

__all__ = ["get"]

_SHUFFLE_METHOD = "dataframe.shuffle.method"
# The annotations that ask something of a scheduler, and the options that come closest. Others are labels.
_OPTIONS_FOR = {
    "priority": "`priority`",
    "resources": "`gpus`, `memory` or `resources`",
    "retries": "`retries`, which covers crashes,",
    "workers": "`node` or `labels`",
}


def get(graph: Any, keys: Any, num_workers: int | None = None, **options: Unpack[TaskOptions]) -> Any:
    """Computes the keys of a graph. Each of its tasks runs with the options of `mobula.task`.

    At most `num_workers` tasks are in the cluster at a time, by default twice as many as its cores can run.
    Raises the exception of the first task that fails, and cancels the others.
    """
    if num_workers is not None and (not isinstance(num_workers, int) or num_workers < 1):
        raise ValueError(f"`num_workers` must be a whole number of at least 1, not {num_workers!r}")
    layers = _layers_of(graph)
    _refuse_stores_in_memory(layers)
    for name in sorted(_annotations_of(layers) & _OPTIONS_FOR.keys()):
        _note_ignored(name)
    computation, session = _Computation(options), current()
    limit = num_workers or dask.config.get("num_workers", None) or computation.tasks.limit(session)
    # Code that computes a graph lends its cores to the tasks of that graph.
    session.begin_wait()
    try:
        # Dask's own loop chooses the order, and drops each reference after its last use.
        results = get_async(
            computation.submit,
            limit,
            graph,
            keys,
            chunksize=1,
            raise_exception=lambda ref, _: objects.get(ref),
            rerun_exceptions_locally=False,
        )
    finally:
        session.end_wait()
        for ref in list(computation.unread):
            ref.cancel()
    return _values(keys, results)


class _Computation:
    """Runs what Dask's loop submits, and gives it references in place of results."""

    def __init__(self, options: TaskOptions) -> None:
        self.tasks = NamedTasks(_dask_task, options)
        #: The tasks that are running or have failed.
        self.unread: set[ObjectRef[Any]] = set()
        #: The data in the graph, which is stored once for all the tasks that use it.
        self.stored: dict[Any, ObjectRef[Any]] = {}

    def submit(self, _function: Any, batch: list[Any]) -> Future[Any]:
        [(key, (task, inputs), *_)] = batch
        refs = [self._ref(name, value) for name, value in inputs.items()]
        future: Future[Any] = Future()
        if isinstance(task, Alias):
            future.set_result([(key, (refs[0], None), False)])
            return future
        ref = self.tasks.named(key_split(key)).remote(task, list(inputs), *refs)
        self.unread.add(ref)

        def report() -> None:
            assert ref._handle.outcome is not None
            has_failed = ref._handle.outcome[0] in (Notice.ERROR, Notice.RAISED)
            if not has_failed:
                self.unread.discard(ref)
            future.set_result([(key, (ref, None), has_failed)])

        ref._handle.when_settled(report)
        return future

    def _ref(self, key: Any, value: Any) -> ObjectRef[Any]:
        if isinstance(value, ObjectRef):
            return value
        if key not in self.stored:
            self.stored[key] = objects.put(value)
        return self.stored[key]


def _layers_of(graph: Any) -> dict[str, Layer]:
    """Returns the layers of arrays, bags and delayed calls, as they are before their optimisation."""
    graphs = [graph, *(getattr(it, "hlg", None) for it in getattr(graph, "operands", ()))]
    return {name: layer for it in graphs for name, layer in getattr(it, "layers", {}).items()}


def _refuse_stores_in_memory(layers: dict[str, Layer]) -> None:
    """Each task of `dask.array.store` would fill its own copy of such a target, and not the driver's."""
    for name, layer in layers.items():
        if str(name).startswith("store-map-"):
            from numpy import ndarray

            if any(isinstance(argument, ndarray) for argument, _ in getattr(layer, "indices", ())):
                remedy = "assign the result of `compute()`, or store to shared files, such as Zarr"
                raise MobulaError(f"`dask.array.store` cannot fill a numpy array of the driver: {remedy}")


def _annotations_of(layers: dict[str, Layer]) -> set[str]:
    """`__dask_annotations__` lacks the annotations of arrays and bags, which their optimisation drops."""
    return {*dask.get_annotations(), *(name for layer in layers.values() for name in layer.annotations or ())}


@cache
def _note_ignored(annotation: str) -> None:
    remedy = f"pass {_OPTIONS_FOR[annotation]} to `compute`, for all tasks of the graph"
    note(f"`dask.annotate({annotation}=...)` has no effect on this scheduler: {remedy}")


def _dask_task(task: Any, keys: list[Any], /, *values: Any) -> Any:
    result = task(dict(zip(keys, values)))
    # Each host would see only its own files, and an attempt that is repeated would add its rows twice.
    if type(result).__module__.partition(".")[0] == "partd":
        remedy = f'use the method "tasks", or import `mobula.dask` first and leave `{_SHUFFLE_METHOD}` unset'
        raise MobulaError(f'a shuffle with the method "disk" cannot run on a cluster: {remedy}')
    return result


def _values(keys: Any, results: Any) -> Any:
    """Replaces the references in results that are nested as their keys are."""
    if isinstance(keys, list):
        return tuple(_values(*pair) for pair in zip(keys, results))
    return objects.get(results, copy=True) if isinstance(results, ObjectRef) else results


if dask.config.get(_SHUFFLE_METHOD, None) is None:
    dask.config.set({_SHUFFLE_METHOD: "tasks"})
