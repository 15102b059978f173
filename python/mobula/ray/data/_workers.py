"""Runs the steps of a stage in tasks, in a pool of actors or in this process."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import islice
from typing import Any

from ..._data.tables import pa
from ..._runtime.session import Session
from ..._tasks.functions import RETRIES_DEFAULT
from .._demands import amounts_of
from .._objects import cancel, get, put, wait
from ..actor import ActorClass, kill
from ..remote_function import RemoteFunction
from ._blocks import Block, Part, encoded, shaped
from ._formats import joined
from .context import DataContext

# An actor has its next call already while it works on one.
CALLS_PER_ACTOR = 2
# How long unneeded tasks get to finish before their processes are ended.
GRACE_S = 0.5
# A stage keeps its inputs only if they are at most so many times as large as its results.
KEPT_PER_RESULT = 2
# Sums of fractions of a resource are off by less than this.
ROUNDING = 1e-9


@dataclass(frozen=True)
class Pool:
    """Where a step runs. Its processes reserve no cores, since a trainer or a trial may hold all of them."""

    #: The least number of actors, or 0 for tasks.
    actors: int = 0
    most: int | None = None
    #: Options of `ray.remote`.
    options: Mapping[str, Any] = field(default_factory=dict)
    is_local: bool = False

    @property
    def reserved(self) -> dict[str, float]:
        """What each of its processes holds."""
        return amounts_of({**self.options, "num_cpus": 0}, 0)

    def width(self, resources: Mapping[str, float], pools: Sequence[Pool]) -> int:
        """Returns how many of its processes work at a time, beside the `pools` of the same execution."""
        limits = [self.most or math.inf]
        cores = self.options.get("num_cpus")
        has_own_limit = self.most and (cores == 0 or (cores is None and not self.actors))
        if "GPU" not in self.reserved and not has_own_limit:
            limits.append(resources.get("CPU", 0) / (cores or 1))
        for name, amount in self.reserved.items():
            spare, users = resources.get(name, 0), [it for it in pools if name in it.reserved]
            if self.actors and users:
                # Actors keep what they have, so they share only what is left once every stage can run.
                spare -= sum(it.reserved[name] * max(it.actors, 1) for it in users)
                spare = self.actors * amount + spare / max(sum(it.actors > 0 for it in users), 1)
            limits.append(spare / amount + ROUNDING)
        return max(int(min(limits)), self.actors, 1)


@dataclass(frozen=True)
class Step:
    """One transformation of a dataset."""

    name: str
    #: Takes the blocks of a task and its number, and yields tables.
    apply: Callable[[Iterator[pa.Table], int], Iterable[pa.Table]]
    pool: Pool = Pool()
    #: An actor calls this when it starts.
    prepare: Callable[[], object] | None = None
    #: A task gets at least so many rows, unless it is the last task.
    rows_min: int = 0
    #: Its result stays the same if a block is divided at multiples of this.
    unit: int | None = None
    #: Whether each row becomes one row, and whether it can be left with fewer rows than a batch needs.
    keeps_rows: bool = False
    thins: bool = False
    #: Whether it can run in the processes of the step before.
    is_guest: bool = False
    #: Whether each table that it yields is a block, whatever its size.
    cuts_blocks: bool = False
    #: Whether its results are used at once, and are not passed on.
    is_final: bool = False


@dataclass(frozen=True)
class Stage:
    """The steps that one process applies to a bundle of blocks."""

    steps: Sequence[Step]
    context: DataContext
    block_bytes: int

    def tables(self, index: int, bundle: Iterable[tuple[Any, list[pa.Table]]]) -> Iterator[pa.Table]:
        """Takes the `make` and the tables of each block, and yields at least one table."""
        tables = (table for make, parts in bundle for table in (make(parts) if make else [joined(parts)]))
        for step in self.steps:
            results = step.apply(tables, index)
            tables = (it for it in (results if step.cuts_blocks else shaped(results, self.block_bytes)))
        yield next(tables, pa.table({}))
        yield from tables


@dataclass(eq=False)
class Job:
    """A bundle of blocks on its way through a stage."""

    progress: int | None
    #: It is None once the job has its `blocks`.
    ref: Any = None
    blocks: list[Block] = field(default_factory=list)
    actor: Any = None
    size: int = 0


class Workers:
    """The processes of one stage in one execution."""

    def __init__(self, stage: Stage, pool: Pool, name: str, width: int, is_lasting: bool) -> None:
        self.stage, self.pool, self.width, self.session = stage, pool, width, Session.current
        self.is_lasting = is_lasting
        #: The bytes that the finished jobs have taken and given.
        self.taken = self.given = 0
        self.options = {"scheduling_strategy": "SPREAD", **pool.options, "num_cpus": 0}
        self.sent = None if pool.is_local else put(stage)
        self.task = None if pool.actors else _TASK.options(**{"name": name, "max_calls": 0, **self.options})
        self.running: dict[Any, Job] = {}
        #: The actors that are ready, and those that will be with some reference.
        self.actors: list[Any] = []
        self.starting: dict[Any, Any] = {}
        for _ in range(pool.actors):
            self._add_actor()

    def start(self, index: int, bundle: Sequence[Block]) -> Job | None:
        """Returns None if no process is free."""
        job = Job(bundle[-1].progress, size=sum(block.size for block in bundle))
        if self.pool.is_local:
            inputs = ((block.make, [part.table() for part in block.parts]) for block in bundle)
            job.blocks = [Block.stored(table) for table in self.stage.tables(index, inputs)]
            return job
        if self.task is None:
            job.actor = self._free_actor()
        if job.actor is None and (self.task is None or len(self.running) >= self.width):
            return None
        parts, keeps = [part.data for block in bundle for part in block.parts], self._keeps_inputs()
        data = [encoded(it) if isinstance(it, pa.Table) else [it] if keeps else it for it in parts]
        layout = [(it.make, [(part.rows, part.total, part.start) for part in it.parts]) for it in bundle]
        if self.task is None:
            job.ref = job.actor.run.options(num_returns="dynamic").remote(index, layout, *data)
        else:
            job.ref = self.task.remote(self.sent, index, layout, *data)
        self.running[job.ref] = job
        return job

    def collect(self, timeout: float | None) -> None:
        """Waits until a job has ended or an actor is ready.

        Raises the error of a job or an actor that has failed.
        """
        while ready := wait([*self.running, *self.starting], timeout=timeout)[0]:
            result, timeout = get(ref := ready[0]), 0
            if ref in self.starting:
                self.actors.append(self.starting.pop(ref))
                continue
            *refs, last = result
            job = self.running.pop(ref)
            job.blocks = [Block((Part(it, rows, size, rows),)) for it, (rows, size) in zip(refs, get(last))]
            job.ref = job.actor = None
            self.taken, self.given = self.taken + job.size, self.given + sum(it.size for it in job.blocks)

    def close(self) -> None:
        if Session.current is not self.session:
            return
        refs = list(self.running)
        for ref in (*refs, *self.starting):
            ref._handle.mark_read()
        # An interrupt could leave a process that is used again with half of a module.
        unfinished = wait(refs, num_returns=len(refs), timeout=GRACE_S)[1]
        for ref in () if self.task is None else unfinished:
            cancel(ref, force=True)
        for actor in (*self.starting.values(), *(self.actors if unfinished else ())):
            kill(actor)
        for actor in () if unfinished else self.actors:
            actor.__ray_terminate__.remote()._handle.mark_read()
        self.running, self.starting, self.actors = {}, {}, []

    def _keeps_inputs(self) -> bool:
        """Whether a job's inputs stay for as long as its results, so that those can be computed again.

        A node keeps arguments only up to a budget, but does not count a reference that is within a list.
        """
        # A task that fetched its inputs itself would hold resources that their producer may need.
        if self.is_lasting or (self.task is not None and self.pool.reserved):
            return False
        return any(it.is_final for it in self.stage.steps) or self.taken <= KEPT_PER_RESULT * self.given

    def _free_actor(self) -> Any:
        def load(actor: Any) -> int:
            return sum(job.actor is actor for job in self.running.values())

        actor = min(self.actors, key=load, default=None)
        if actor is not None and not load(actor):
            return actor
        if not self.starting:
            # The pool doubles for as long as all its actors are busy.
            for _ in range(min(len(self.actors), self.width - len(self.actors))):
                self._add_actor()
        # A call that waits here can still go to an actor that is starting.
        may_queue = not self.starting and actor is not None and load(actor) < CALLS_PER_ACTOR
        return actor if may_queue else None

    def _add_actor(self) -> None:
        defaults = {"max_restarts": RETRIES_DEFAULT, "max_task_retries": RETRIES_DEFAULT}
        actor = _ACTOR.options(**{**defaults, **self.options}).remote(self.sent)
        self.starting[actor.__ray_ready__.remote()] = actor


def _run(stage: Stage, index: int, layout: Any, *data: Any) -> Iterator[Any]:
    """Yields the encoded blocks, and then the rows and the size of each."""
    _reuse_memory()
    fetched = iter(get([it[0] for it in data if isinstance(it, list)]))
    DataContext._current = stage.context
    buffers = (next(fetched) if isinstance(it, list) else it for it in data)

    def tables_of(places: list[tuple[int, int, int]]) -> list[pa.Table]:
        pairs = zip(places, islice(buffers, len(places)))
        return [Part(None, rows, 0, total, start).within(it) for (rows, total, start), it in pairs]

    counts = []
    for table in stage.tables(index, ((make, tables_of(places)) for make, places in layout)):
        counts.append((len(table), table.nbytes))
        yield encoded(table)
    yield counts


@cache
def _reuse_memory() -> None:
    """Once glibc has freed a piece this large, it keeps up to twice as much for the next batch.

    Otherwise it returns the memory of each batch to the system, which costs a third of the time for images.
    """
    bytes(31 << 20)


class MapWorker:
    """Holds the instance of a program's class."""

    def __init__(self, stage: Stage) -> None:
        self.stage, DataContext._current = stage, stage.context
        for step in stage.steps:
            if step.prepare:
                step.prepare()

    def run(self, index: int, layout: Any, *data: Any) -> Iterator[Any]:
        yield from _run(self.stage, index, layout, *data)


_TASK = RemoteFunction(_run, {"num_returns": "dynamic"})
_ACTOR = ActorClass(MapWorker, {})
