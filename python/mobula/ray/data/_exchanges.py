"""The sources that need all rows of other datasets.

An exchange stores its input, divides each block among partitions of about the size of a block, and gives each
partition to one task. So no process holds more than a few blocks, and the object store spills the rest.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, count, islice
from typing import Any

import numpy

from ..._data.tables import pa
from ._blocks import Block, even_lengths, merged, reblocked, runs, slices
from ._formats import joined, without_dtypes
from ._groups import Groups, having, order_of
from ._plans import Plan, Run
from ._workers import Pool, Step

# The most partitions, and the most tasks that fill them. Each pair of these is an object.
FAN_MAX = 200
# The keys that are drawn from each block to find the bounds of the partitions.
SAMPLE_ROWS = 100
# The column with the position of a row in its input.
POSITION = "(position)"

# Takes the rows that each input has in one partition.
Reduce = Callable[..., Iterable[pa.Table]]


@dataclass(frozen=True)
class Ranges:
    """Divides rows by their keys, so that the partitions are in the order of the keys."""

    #: The keys of each input. The rows have the column `POSITION` by then.
    keys: Sequence[Sequence[str]]
    descending: Sequence[bool] = ()

    def exchange(
        self, run: Run, inputs: list[list[Block]], reduce: Reduce, parts: int = 0
    ) -> Iterator[Block]:
        inputs, parts = _gathered(run, inputs, parts)
        starts = [list(accumulate((block.rows for block in it), initial=0)) for it in inputs]
        bounds = self._bounds(run, inputs, starts, parts)
        routes = [partial(self._route, *it, bounds, parts) for it in zip(self.keys, starts)]
        return _exchanged(run, inputs, routes, parts, reduce)

    def _bounds(self, run: Run, inputs: list[list[Block]], starts: list[list[int]], parts: int) -> pa.Table:
        samples = []
        for blocks, keys, own in zip(inputs if parts > 1 else (), self.keys, starts):
            step = Step("Sample", partial(_sample, keys, own), is_final=True)
            samples += [block.table() for block in run.stage([step], blocks)]
        if not len(sample := joined(samples)):
            return sample
        order = order_of(sample, sample.column_names, self.descending)
        return sample.take(order[numpy.arange(1, parts) * len(order) // parts])

    def _route(
        self, keys: Sequence[str], starts: list[int], bounds: pa.Table, parts: int, tables: Any, index: int
    ) -> Iterator[pa.Table]:
        table = having(_numbered(next(tables), starts[index]), keys)
        if not len(bounds) or not len(table):
            return slices(table, [len(table), *[0] * (parts - 1)])
        # Each row comes after the bounds that it equals, since the bounds are first and sorting is stable.
        both = joined([bounds, _renumbered(table, keys)])
        order = order_of(both, both.column_names, self.descending)
        is_bound = order < len(bounds)
        ends = [*(numpy.flatnonzero(is_bound) - numpy.arange(len(bounds))), len(table)]
        return slices(table.take(order[~is_bound] - len(bounds)), numpy.diff([0, *ends]))


def sorted_by(keys: list[str], descending: list[bool], run: Run, plan: Plan) -> Iterator[Block]:
    def reduce(table: pa.Table) -> Iterator[pa.Table]:
        order = order_of(table, [*keys, POSITION], descending)
        yield without_dtypes(table.take(order).drop_columns(POSITION))

    # With the position as a key, even the rows of one value are divided.
    inputs = [list(plan.computed(run))]
    wanted = min(len(inputs[0]), 2 * run.cores)
    return _at_least(wanted, Ranges([[*keys, POSITION]], descending).exchange(run, inputs, reduce))


def grouped(keys: list[str], parts: int, run: Run, plan: Plan) -> Iterator[Block]:
    """Returns blocks of whole groups in the order of their keys: so many, or with 0 enough for all cores."""
    shares = 1 if parts else 4 * run.cores

    def reduce(table: pa.Table) -> Iterator[pa.Table]:
        table = table.take(order_of(table, [*keys, POSITION])).drop_columns(POSITION)
        sizes = runs(Groups(table, keys).sizes.tolist(), int, len(table) // shares)
        return slices(table, [sum(it) for it in sizes] or [0])

    return Ranges([keys]).exchange(run, [list(plan.computed(run))], reduce, parts if keys else 1)


def shuffled(seed: int | None, parts: int | None, run: Run, plan: Plan) -> Iterator[Block]:
    # A task that runs again must draw the same numbers.
    seed = secrets.randbits(64) if seed is None else seed % (1 << 64)
    inputs = [list(plan.computed(run))]
    wanted, (inputs, fan) = parts or len(inputs[0]), _gathered(run, inputs, 0)

    def route(tables: Iterator[pa.Table], index: int) -> Iterator[pa.Table]:
        table, random = next(tables), numpy.random.default_rng([seed, index])
        lengths = random.multinomial(len(table), [1 / fan] * fan)
        return slices(table.take(random.permutation(len(table))) if fan > 1 else table, lengths)

    def reduce(table: pa.Table) -> Iterator[pa.Table]:
        yield table.take(numpy.random.default_rng([seed, FAN_MAX, len(table)]).permutation(len(table)))

    blocks = list(_exchanged(run, inputs, [route], fan, reduce))
    return iter(reblocked(blocks, even_lengths(sum(it.rows for it in blocks), wanted)) if wanted else ())


def repartitioned(parts: int, run: Run, plan: Plan) -> list[Block]:
    blocks = list(plan.computed(run))
    total = sum(block.rows for block in blocks)
    # Ray adds up floats, and so do these.
    ends = [int(end) for end in accumulate([total / parts] * (parts - 1))]
    return reblocked(blocks, numpy.diff([0, *ends, total]).tolist())


def with_rows(rows: int, is_strict: bool, run: Run, plan: Plan) -> Iterator[Block]:
    """Divides longer blocks. If it is strict, it also merges shorter blocks."""
    rest: list[Block] = []
    for block in plan.computed(run):
        whole, left = divmod(sum(it.rows for it in (*rest, block)), rows)
        *full, last = reblocked([*rest, block], [*[rows] * whole, left])
        rest = [last] if left and is_strict else []
        yield from [*full, last] if left and not is_strict else full
    yield from rest


def zipped(run: Run, *plans: Plan) -> list[Block]:
    first, *others = inputs = [list(plan.computed(run)) for plan in plans]
    if len(set(counts := [sum(block.rows for block in it) for it in inputs])) > 1:
        raise ValueError(f"Cannot zip datasets of different number of rows: {', '.join(map(str, counts))}")
    lengths = [block.rows for block in first]
    return [
        _together(sides, _side_by_side) for sides in zip(first, *(reblocked(it, lengths) for it in others))
    ]


def _side_by_side(table: pa.Table, *others: pa.Table) -> Iterator[pa.Table]:
    for other in others:
        for field, column in zip(other.schema, other.columns):
            names = (f"{field.name}_{number}" if number else field.name for number in count())
            name = next(it for it in names if it not in table.column_names)
            table = table.append_column(field.with_name(name), column)
    yield table


def _gathered(run: Run, inputs: list[list[Block]], parts: int) -> tuple[list[list[Block]], int]:
    """Merges small blocks, and chooses the number of partitions unless it is given."""
    size = sum(block.size for blocks in inputs for block in blocks)
    least = max(run.block_bytes // 2, size // FAN_MAX, 1)
    gathered = [[*map(merged, runs(blocks, lambda it: it.size, least))] or [Block()] for blocks in inputs]
    inputs.clear()
    return gathered, parts or min(size // least + 1, FAN_MAX)


def _exchanged(
    run: Run, inputs: list[list[Block]], routes: Any, parts: int, reduce: Reduce
) -> Iterator[Block]:
    pieces = []
    for blocks, route in zip(inputs, routes):
        bundles = ([blocks.pop(0)] for _ in range(len(blocks)))
        pieces.append(list(run.results([Step("Exchange", route, cuts_blocks=True)], Pool(), bundles)))
    sides = [[merged([task[index] for task in side]) for side in pieces] for index in range(parts)]
    return run.computed(_together(sides.pop(0), reduce) for _ in range(parts))


def _together(sides: Sequence[Block], reduce: Reduce) -> Block:
    return Block(merged(sides).parts, partial(_reduced, reduce, [len(side.parts) for side in sides]))


def _reduced(reduce: Reduce, counts: list[int], tables: list[pa.Table]) -> Iterable[pa.Table]:
    rest = iter(tables)
    return reduce(*(joined(list(islice(rest, count))) for count in counts))


def _at_least(wanted: int, blocks: Iterator[Block]) -> Iterator[Block]:
    """Divides a single block, so that the next step can use all cores."""
    first = list(islice(blocks, 2))
    if len(first) == 1 and first[0].rows:
        first = reblocked(first, even_lengths(first[0].rows, min(wanted, first[0].rows)))
    yield from first
    yield from blocks


def _numbered(table: pa.Table, start: int) -> pa.Table:
    positions = pa.array(numpy.arange(start, start + len(table)))
    return table.append_column(POSITION, positions) if table.num_columns else pa.table({POSITION: positions})


def _renumbered(table: pa.Table, keys: Sequence[str]) -> pa.Table:
    return pa.table({str(index): table[key] for index, key in enumerate(keys)})


def _sample(keys: Sequence[str], starts: list[int], tables: Any, index: int) -> Iterator[pa.Table]:
    table = having(_numbered(next(tables), starts[index]), keys)
    drawn = numpy.random.default_rng(index).integers(len(table) or 1, size=SAMPLE_ROWS if len(table) else 0)
    yield _renumbered(table, keys).take(drawn)
