"""Executes the recipe of a dataset as a stream of blocks, in their order.

Each stage is a generator that pulls blocks from the stage before, and keeps a bounded number of them under
way. The rules by which steps share a process and blocks share a task are Ray's, because they decide the
batches.
"""

from __future__ import annotations

import sys
import time
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain, islice, takewhile
from typing import Any

from .._nodes import available_resources, cluster_resources
from ._blocks import Block, even_lengths, merged, reblocked, runs
from ._workers import Job, Pool, Stage, Step, Workers
from .context import DataContext
from .exceptions import _as_pipeline_errors

# How many bundles a stage has under way or waiting for its reader, for each of its processes.
BUNDLES_PER_PROCESS = 2
# The object store of a node holds at least so many blocks.
BLOCKS_PER_STORE = 8
# How long the actors of an earlier execution get to give back their resources.
SETTLING_S = 1.0


@dataclass(frozen=True)
class Plan:
    """A source of blocks, and the steps that follow it."""

    #: Takes the `Run` and the `inputs`.
    source: Callable[..., Iterable[Block]]
    inputs: tuple[Plan, ...] = ()
    steps: tuple[Step, ...] = ()
    #: Whether the source gives the same blocks each time, and whether it computes all before the first.
    is_repeatable: bool = False
    is_barrier: bool = False

    @classmethod
    def of(cls, blocks: Iterable[Block]) -> Plan:
        return cls(Given(tuple(blocks)), is_repeatable=True)

    def then(self, step: Step) -> Plan:
        return replace(self, steps=(*self.steps, step))

    def blocks(self, run: Run) -> Iterator[Block]:
        """Without steps, the blocks may still have to be computed."""
        run.pools = run.pools or self.pools()
        blocks = iter(self.source(run, *self.inputs))
        for steps in _stages(self.steps):
            blocks = run.stage(steps, blocks)
        return blocks

    def computed(self, run: Run) -> Iterator[Block]:
        return run.computed(self.blocks(run))

    def pools(self) -> list[Pool]:
        """Returns one for each stage, also of its inputs."""
        return [*map(_pool_of, _stages(self.steps)), *(pool for it in self.inputs for pool in it.pools())]

    def has_repeatable_origins(self) -> bool:
        return all(it.has_repeatable_origins() for it in self.inputs) if self.inputs else self.is_repeatable


@dataclass(frozen=True)
class Given:
    """The source of a dataset whose blocks exist."""

    blocks: tuple[Block, ...]

    def __call__(self, run: Run) -> Iterable[Block]:
        return self.blocks


@dataclass
class Figures:
    """What a stage has done."""

    name: str
    tasks: int = 0
    blocks: int = 0
    rows: int = 0
    size: int = 0
    seconds: float = 0.0


class Run(ExitStack):
    """One execution. Its end stops all stages."""

    def __init__(self, context: DataContext, figures: list[Figures], is_limited: bool = False) -> None:
        super().__init__()
        #: With a limit, stages begin with one task, since that is often enough.
        self.context, self.figures, self.is_limited = context, figures, is_limited
        #: The pools of the whole plan.
        self.pools: list[Pool] = []
        #: Whether its blocks outlast it. Such blocks must not keep all the blocks that they were made from.
        self.is_lasting = False

    @cached_property
    def resources(self) -> dict[str, float]:
        return cluster_resources()

    @cached_property
    def usable(self) -> dict[str, float]:
        """Stages that need the same resource can count only on what was free before the first stage began."""
        users = Counter(name for pool in self.pools for name in pool.reserved)
        contested = {name for it in self.pools if it.actors for name in it.reserved if users[name] > 1}
        deadline = time.monotonic() + SETTLING_S
        while True:
            free = available_resources() if contested else {}
            usable = {**self.resources, **{name: free.get(name, 0) for name in contested}}
            if usable == self.resources or time.monotonic() > deadline:
                return usable
            time.sleep(SETTLING_S / 20)

    @cached_property
    def cores(self) -> int:
        return max(int(self.resources.get("CPU", 1)), 1)

    @cached_property
    def block_bytes(self) -> int:
        if self.context.target_max_block_size is None:
            return sys.maxsize
        nodes = sum(name.startswith("node:") and "__" not in name for name in self.resources)
        store = self.resources.get("object_store_memory", sys.maxsize) / max(nodes, 1)
        return max(int(min(self.context.target_max_block_size, store // BLOCKS_PER_STORE)), 1)

    def computed(self, blocks: Iterable[Block], pool: Pool | None = None) -> Iterator[Block]:
        return chain.from_iterable(self.results((), pool or Pool(), ([block] for block in blocks)))

    def stage(self, steps: Sequence[Step], blocks: Iterable[Block]) -> Iterator[Block]:
        """Applies steps that share their processes."""
        pool, rows_min = _pool_of(steps), max(step.rows_min for step in steps)
        if pool.options or pool.is_local or (pool.most and not pool.actors):
            blocks = self.computed(blocks)
        elif rows_min:
            singles = ([block] for block in blocks)
            blocks = chain.from_iterable(self.results((), Pool(), singles, lambda block: block.is_counted))
        bundles = runs(blocks, lambda block: block.rows, rows_min)
        if any(step.unit and not step.is_guest for step in steps) and not self.is_limited:
            first = list(islice(bundles, width := pool.width(self.usable, self.pools)))
            if len(first) < width:
                yield from self._divided(steps, first, width)
                return
            bundles = _emptying(first, bundles)
        for results in self.results(steps, pool, bundles):
            yield from results

    def results(
        self,
        steps: Sequence[Step],
        pool: Pool,
        bundles: Iterable[list[Block]],
        passes: Callable[[Block], bool] = lambda block: block.make is None,
    ) -> Iterator[list[Block]]:
        """Yields the blocks that each bundle becomes. Without steps, a block that `passes` needs no task."""
        return self.enter_context(closing(self._results(steps, pool, bundles, passes)))

    def _results(
        self, steps: Sequence[Step], pool: Pool, bundles: Iterable[list[Block]], passes: Any
    ) -> Generator[list[Block], None, None]:
        queue: deque[Job] = deque()
        figures = Figures("->".join(step.name for step in steps) or "Read")
        began, workers = time.monotonic(), None

        def finished(timeout: float | None) -> Iterator[list[Block]]:
            if workers:
                workers.collect(0 if queue and queue[0].ref is None else timeout)
            while queue and queue[0].ref is None:
                *blocks, last = (job := queue.popleft()).blocks
                figures.tasks, figures.blocks = figures.tasks + 1, figures.blocks + len(job.blocks)
                figures.rows += sum(block.rows for block in job.blocks)
                figures.size += sum(block.size for block in job.blocks)
                figures.seconds = time.monotonic() - began
                yield [*blocks, replace(last, progress=job.progress)]

        try:
            for index, bundle in enumerate(bundles):
                is_ready = not steps and all(map(passes, bundle))
                if not is_ready and workers is None:
                    stage = Stage(steps, self.context, self.block_bytes)
                    width = pool.width(self.usable, self.pools)
                    workers = Workers(stage, pool, figures.name, width, self.is_lasting)
                    self.figures.append(figures)
                job = Job(bundle[-1].progress, blocks=bundle) if is_ready else None
                while workers:
                    most = BUNDLES_PER_PROCESS * workers.width
                    has_room = len(queue) < (min(most, figures.tasks + 1) if self.is_limited else most)
                    if has_room and (job := job or workers.start(index, bundle)):
                        break
                    yield from finished(None)
                assert job is not None
                queue.append(job)
                yield from finished(0)
            while queue:
                yield from finished(None)
        finally:
            if workers:
                workers.close()

    def _divided(self, steps: Sequence[Step], bundles: list[list[Block]], width: int) -> Iterator[Block]:
        """Lets all processes share too few bundles, in a way that changes no batch and no block."""
        unit = steps[0].unit
        own = [steps[0], *takewhile(lambda step: step.unit == 1 and unit, steps[1:])]
        shares = [self._shares(bundle, unit, width) if unit else [bundle] for bundle in bundles]
        results = self.results(own, _pool_of(own), chain.from_iterable(shares))

        def blocks() -> Iterator[Block]:
            for count in map(len, shares):
                made = chain.from_iterable(islice(results, count))
                yield from map(merged, runs(made, lambda block: block.size, self.block_bytes))
            # Its actors end only with the generator.
            next(results, None)

        return self.stage(steps[len(own) :], blocks()) if steps[len(own) :] else blocks()

    def _shares(self, bundle: list[Block], unit: int, width: int) -> list[list[Block]]:
        blocks = list(self.computed(bundle))
        units = -(-sum(block.rows for block in blocks) // unit)
        lengths = [count * unit for count in even_lengths(units, BUNDLES_PER_PROCESS * width) if count]
        *shares, last = reblocked(blocks, lengths or [0])
        return [[it] for it in (*shares, replace(last, progress=bundle[-1].progress))]


def executed(plan: Plan, context: DataContext, figures: list[Figures]) -> Generator[Block, None, None]:
    with _as_pipeline_errors(), Run(context, figures) as run:
        yield from plan.computed(run)


def _emptying(first: list[Any], rest: Iterator[Any]) -> Iterator[Any]:
    """Like `chain`, but keeps no block that it has yielded."""
    while first:
        yield first.pop(0)
    yield from rest


def _pool_of(steps: Sequence[Step]) -> Pool:
    return next((step.pool for step in reversed(steps) if not step.is_guest), steps[0].pool)


def _stages(steps: Sequence[Step]) -> list[list[Step]]:
    stages: list[list[Step]] = []
    for step in steps:
        if stages and _can_follow(stages[-1], step):
            stages[-1].append(step)
        else:
            stages.append([step])
    return stages


def _can_follow(steps: Sequence[Step], step: Step) -> bool:
    before, own = _pool_of(steps), step.pool
    if step.is_guest:
        return not before.options
    if before.actors or before.options != own.options or before.is_local != own.is_local:
        return False
    has_same_size = before.most == own.most or (before.most is None and own.actors > 0)
    return has_same_size and not (step.rows_min and any(it.thins for it in steps))
