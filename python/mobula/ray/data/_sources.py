"""The sources that give their blocks one after the other."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy

from ..._data.tables import pa
from ._blocks import Block, even_lengths, reblocked, shaped, slices
from ._formats import table_of_batch
from ._plans import Plan, Run
from ._workers import Pool
from .block import BlockMetadata
from .datasource import Datasource, ReadTask


@dataclass(frozen=True)
class Read:
    """Chooses the number of a datasource's tasks and blocks as Ray does."""

    datasource: Datasource
    #: The number of blocks, if the program has chosen it.
    blocks: int | None
    pool: Pool
    #: No task needs to read more rows than these.
    rows_max: int | None = None

    def __call__(self, run: Run) -> Iterable[Block]:
        size, context = self.datasource.estimate_inmemory_data_size(), run.context
        least = context.read_op_min_num_blocks
        if size is not None and context.target_max_block_size is not None:
            least = max(min(least, size // max(context.target_min_block_size, 1)), size // run.block_bytes)
        wanted = self.blocks or max(least, 2 * run.cores)
        tasks = self.datasource.get_read_tasks(wanted)
        expected = max(len(tasks), round((size or 0) / run.block_bytes), 1)
        shares = -(-wanted // expected) if self.datasource._divides_blocks else 1
        blocks = [
            Block(
                make=partial(_read, task, shares, run.block_bytes, self.rows_max),
                promised=task.metadata.num_rows if self.rows_max is None else None,
            )
            for task in tasks
        ]
        pool = self.pool if self.datasource.supports_distributed_reads else Pool(is_local=True)
        return run.computed(blocks, pool) if shares > 1 or pool != Pool() else blocks


class RangeDatasource(Datasource):
    """The numbers below `count`, or arrays of a shape that are filled with them."""

    _is_repeatable = True

    def __init__(self, count: int, shape: tuple[int, ...] | None) -> None:
        self.count, self.shape = count, shape
        self._known_schema = self._read(0, 1)[0].schema if count > 0 else None

    def estimate_inmemory_data_size(self) -> int:
        return 8 * self.count * int(numpy.prod(self.shape or 1))

    def get_read_tasks(self, parallelism: int) -> list[ReadTask]:
        step = max(self.count // parallelism, 1)
        ends = [(start, min(start + step, self.count)) for start in range(0, self.count, step)]
        return [ReadTask(partial(self._read, start, end), BlockMetadata(end - start)) for start, end in ends]

    def _read(self, start: int, end: int) -> list[pa.Table]:
        numbers = numpy.arange(start, end)
        if self.shape is None:
            return [pa.table({"id": numbers})]
        return [table_of_batch({"data": numpy.multiply.outer(numbers, numpy.ones(self.shape, "int64"))})]


def limited(plan: Plan, count: int) -> Plan:
    """The last steps follow the limit if they keep the rows, so that they get no others."""
    kept = len(plan.steps)
    while kept and plan.steps[kept - 1].keeps_rows:
        kept -= 1
    before = replace(plan, steps=plan.steps[:kept])
    if not kept and isinstance(plan.source, Read):
        before = replace(before, source=replace(plan.source, rows_max=count))
    return Plan(partial(_first_rows, count), (before,), plan.steps[kept:], plan.is_repeatable and not kept)


def united(run: Run, *plans: Plan) -> Iterator[Block]:
    for plan in plans:
        yield from plan.blocks(run)


def in_random_order(seed: int | None, run: Run, plan: Plan) -> list[Block]:
    blocks = list(plan.blocks(run))
    return [blocks[index] for index in numpy.random.default_rng(seed).permutation(len(blocks))]


def portable(plan: Plan, run: Run) -> Plan:
    """Reads what only this process can, so that any node can execute the plan."""
    if isinstance(plan.source, Read) and not plan.source.datasource.supports_distributed_reads:
        return replace(Plan.of(plan.source(run)), steps=plan.steps)
    return replace(plan, inputs=tuple(portable(it, run) for it in plan.inputs))


def _first_rows(count: int, run: Run, plan: Plan) -> Iterator[Block]:
    if count <= 0:
        return
    with run.enter_context(Run(run.context, run.figures, is_limited=True)) as own:
        own.pools, own.is_lasting = run.pools, run.is_lasting
        for block in plan.computed(own):
            if block.rows >= count:
                break
            count -= block.rows
            yield block
        else:
            return
    yield from reblocked([block], [count])


def _read(task: ReadTask, shares: int, size: int, rows_max: int | None, _: Any) -> Iterator[pa.Table]:
    def tables() -> Iterator[pa.Table]:
        rows = 0
        for block in task():
            yield (table := table_of_batch(block))
            if rows_max is not None and (rows := rows + len(table)) >= rows_max:
                return

    for table in shaped(tables(), size):
        yield from slices(table, [it for it in even_lengths(len(table), shares) if it] or [0])
