"""Deals the rows of a dataset to several readers, and computes them again for each epoch.

An actor executes the dataset, and passes on only references. It keeps them for a reader that is behind, so no
reader waits for another one, unless two epochs would need the same GPUs or other resources.
"""

from __future__ import annotations

import os
import time
import warnings
from collections import Counter, deque
from collections.abc import Generator, Iterator
from inspect import GEN_CLOSED, getgeneratorstate
from typing import Any

from ..._data.described import PipelineWarning
from ..._data.tables import pa
from ..._runtime.session import Session
from .._objects import get
from ..actor import ActorClass
from ._blocks import Block, cut, even_lengths
from ._plans import Plan, executed
from .context import DataContext
from .exceptions import _as_pipeline_errors
from .iterator import DataIterator

# The rows are dealt whenever so many bytes of them have come together.
ROUND_BYTES = 16 << 20
# How often a reader asks whether its epoch can start, and after how many times it warns.
POLL_INTERVAL_S, QUIET_POLLS = 0.05, 600


class Shards:
    """Starts the actor, which ends with the last copy of this and of its shards."""

    def __init__(self, plan: Plan, context: DataContext, is_equal: bool) -> None:
        self.dealer = _DEALER.remote(plan, context, is_equal)

    def shard(self, index: int, count: int, readers: Any = None) -> DataIterator:
        """`readers` tells apart the groups that follow each other, such as the attempts of a trainer."""

        def tables() -> Iterator[pa.Table]:
            with _as_pipeline_errors():
                epoch = get(self.dealer.begin.remote(readers, index, count))
                session = Session.current
                try:
                    self._wait_for(epoch)
                    request = self.dealer.take.remote(epoch, index)
                    while blocks := get(request):
                        request = self.dealer.take.remote(epoch, index)
                        request._handle.mark_read()
                        yield from (block.table() for block in blocks)
                finally:
                    # A loop that is left may be collected only after the session has ended.
                    if Session.current is session:
                        self.dealer.leave.remote(epoch, index)._handle.mark_read()

        return DataIterator(tables)

    def _wait_for(self, epoch: tuple[Any, int]) -> None:
        polls = 0
        while not get(self.dealer.may_start.remote(epoch)):
            if (polls := polls + 1) == QUIET_POLLS:
                remedy = "let all readers of a dataset begin equally many loops"
                warnings.warn(f"another reader is still in the previous loop: {remedy}", PipelineWarning, 2)
            time.sleep(POLL_INTERVAL_S)


class Dealer:
    def __init__(self, plan: Plan, context: DataContext, is_equal: bool) -> None:
        self.plan, self.context, self.is_equal = plan, context, is_equal
        #: It tells the epochs of this actor from the epochs before a restart.
        self.life = os.urandom(8)
        self.readers: Any = None
        #: How many epochs each reader has begun.
        self.begun: Counter[int] = Counter()
        self.epochs: dict[tuple[Any, int], _Epoch] = {}

    def begin(self, readers: Any, index: int, count: int) -> tuple[Any, int]:
        if (readers := (self.life, readers)) != self.readers:
            self.readers, self.begun = readers, Counter()
        self.begun[index] += 1
        oldest, key = min(self.begun[it] for it in range(count)), (readers, self.begun[index])
        self.epochs = {at: it for at, it in self.epochs.items() if at[0] == readers and at[1] >= oldest}
        if key not in self.epochs:
            self.epochs[key] = _Epoch(executed(self.plan, self.context, []), count, self.is_equal)
        return key

    def may_start(self, epoch: tuple[Any, int]) -> bool:
        """An unfinished epoch holds its resources until all readers have left it."""
        earlier = (it for (_, number), it in self.epochs.items() if number < epoch[1])
        return not any(pool.reserved for pool in self.plan.pools()) or all(it.has_ended for it in earlier)

    def take(self, epoch: tuple[Any, int], index: int) -> list[Block]:
        """Returns no blocks at the end."""
        if epoch[0][0] != self.life:
            raise RuntimeError("the process that deals the rows has restarted: begin the epoch again")
        if epoch not in self.epochs:
            raise RuntimeError("a later loop over this shard has begun, so an earlier one cannot go on")
        return self.epochs[epoch].take(index)

    def leave(self, epoch: tuple[Any, int], index: int) -> None:
        """The last reader stops the stages, which frees what they hold."""
        if epoch in self.epochs:
            self.epochs[epoch].readers.discard(index)
            if not self.epochs[epoch].readers:
                del self.epochs[epoch]


class _Epoch:
    def __init__(self, blocks: Iterator[Block], count: int, is_equal: bool) -> None:
        self.rounds = _rounds(blocks, count, is_equal)
        self.queues: list[deque[list[Block]]] = [deque() for _ in range(count)]
        self.readers = set(range(count))
        self.error: Exception | None = None

    @property
    def has_ended(self) -> bool:
        return getgeneratorstate(self.rounds) == GEN_CLOSED

    def take(self, index: int) -> list[Block]:
        if not self.queues[index] and self.error is None:
            try:
                for queue, blocks in zip(self.queues, next(self.rounds, ())):
                    queue.append(blocks)
            except Exception as error:
                self.error = error
        # The other readers must not take the end of a failed generator for that of the rows.
        if not self.queues[index] and self.error is not None:
            raise self.error
        return self.queues[index].popleft() if self.queues[index] else []


def _rounds(blocks: Iterator[Block], count: int, is_equal: bool) -> Generator[list[list[Block]], None, None]:
    """Yields some blocks for each reader."""
    waiting: list[Block] = []
    rows = size = 0
    for block in blocks:
        waiting.append(block)
        rows, size = rows + block.rows, size + block.size
        if size >= ROUND_BYTES and rows >= count:
            *shares, waiting = cut(waiting, [*[rows // count] * count, rows % count])
            rows, size = rows % count, 0
            yield shares
    yield cut(waiting, [rows // count] * count if is_equal else even_lengths(rows, count))


_DEALER = ActorClass(Dealer, {"num_cpus": 0, "max_restarts": -1, "scheduling_strategy": "DEFAULT"})
