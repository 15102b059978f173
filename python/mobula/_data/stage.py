"""Stages of a pipeline in Python, which receive and return pyarrow tables."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from typing import Any

from .._process.actor import Actor
from .._process.run import serve
from .._runtime.poison import end_if_poisoned
from .calls import Caller, describe
from .tables import as_table, encode, pa

# `{"Arrow": IPC stream}` or `{"Failed": reason}`.
Batch = dict[str, Any]
# The largest block whose release still changes how much memory glibc keeps.
KEPT_BYTES = 31 << 20


def stage(method: Callable[[Any, pa.Table], Any]) -> Callable[[Any, Batch], Batch]:
    """Lets a method of an actor handle a message `(Batch, Reply<Batch>)` of a program in Rust.

    The method gets a table that points into shared memory. It returns a table, a record batch, a
    dictionary of columns or a data frame. An exception fails the batch, and the actor continues.
    """

    def handle(self: Any, batch: Batch) -> Batch:
        if "Arrow" not in batch:
            return batch
        try:
            table = pa.ipc.open_stream(pa.py_buffer(batch["Arrow"])).read_all()
            return {"Arrow": encode(as_table(method(self, table)))}
        except Exception as error:
            end_if_poisoned(error)
            return {"Failed": describe(error)}

    return handle


class Pickled(Actor):
    """Runs the functions or the class that `mobula.data` has written to a file."""

    def __init__(self, path: str | None = None) -> None:
        from .._runtime import parcel

        # As in a script. Actors log from INFO on, at which libraries report every batch.
        logging.getLogger().setLevel(logging.WARNING)
        self.functions = [make() for make in parcel.load(path or sys.argv[1])]
        self.caller = Caller()
        # Once this is freed, glibc keeps the memory of one batch for the next, which spares page faults.
        bytes(KEPT_BYTES)

    @stage
    def apply(self, table: pa.Table) -> Any:
        had_rows = table.num_rows > 0
        for function in self.functions:
            table = as_table(self.caller.call(function, table))
            if had_rows and table.num_rows == 0:
                break
        return table


if __name__ == "__main__":
    serve(Pickled)
