"""Bytewax's side. The arguments are a file that is sorted by time, and a folder."""

from __future__ import annotations

import gc
import sys
from datetime import timedelta
from functools import partial
from operator import itemgetter
from pathlib import Path
from time import monotonic

import bytewax.operators as op
import orjson
from bytewax.connectors.files import FileSource
from bytewax.dataflow import Dataflow
from bytewax.outputs import DynamicSink, StatelessSinkPartition
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.testing import run_main
from stream_job import Event, Output, record

TIME, VALUE = itemgetter("time"), itemgetter(1)
output = Output()


class Hour(op.StatefulBatchLogic):  # type: ignore[misc]
    def __init__(self, field: str, window: list[int] | None) -> None:
        self.field, self.window = field, window or []

    def on_batch(self, payments: list[Event]) -> tuple[list[Event], bool]:
        # The first stage passes each batch on in the order of its keys.
        if len(payments) > 1:
            payments.sort(key=TIME)
        for payment in payments:
            payment[self.field] = record(self.window, payment["time"], payment["cents"])
        return payments, self.RETAIN

    def snapshot(self) -> list[int]:
        return self.window.copy()


class Digest(DynamicSink, StatelessSinkPartition):  # type: ignore[misc]
    def build(self, step_id: str, worker_index: int, worker_count: int) -> Digest:
        return self

    def write_batch(self, results: list[tuple[str, Event]]) -> None:
        output.add(map(VALUE, results))
        self.last = monotonic()


file, folder = map(Path, sys.argv[1:])
flow, sink = Dataflow("features"), Digest()
events = op.input("payments", flow, FileSource(file, batch_size=50_000))
events = op.flat_map_batch(
    "by_card", events, lambda lines: [(it["card"], it) for it in map(orjson.loads, lines)]
)
events = op.stateful_batch("card", events, partial(Hour, "of_card"))
events = op.flat_map_batch("by_merchant", events, lambda pairs: [(it["merchant"], it) for _, it in pairs])
op.output("digest", op.stateful_batch("merchant", events, partial(Hour, "of_merchant")), sink)
init_db_dir(folder, 1)
gc.set_threshold(100_000)
start = monotonic()
run_main(flow, epoch_interval=timedelta(seconds=1), recovery_config=RecoveryConfig(folder))
output.report(sink.last - start)
