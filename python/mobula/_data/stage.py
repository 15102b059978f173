"""Stages of a pipeline in Python, which receive and return pyarrow tables."""

from __future__ import annotations

import logging
import math
import sys
import traceback
from collections.abc import Mapping, Sequence
from typing import Any, Callable

from .._process.actor import Actor
from .._process.run import serve
from .._text import readable

try:
    import pyarrow as pa
except ModuleNotFoundError:
    _REMEDY = "install it on every node, or add it to the packages of the `mobula.Env`"
    raise ModuleNotFoundError(f"stages need pyarrow: {_REMEDY}", name="pyarrow") from None

# `{"Arrow": IPC stream}` or `{"Failed": reason}`.
Batch = dict[str, Any]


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
            return {"Failed": describe(error)}

    return handle


class Pickled(Actor):
    """Runs the functions or the class that `mobula.data` has written to a file."""

    def __init__(self, path: str | None = None) -> None:
        from .._tasks import parcel

        # As in a script. Actors log from INFO on, at which libraries report every batch.
        logging.getLogger().setLevel(logging.WARNING)
        self.functions = [make() for make in parcel.load(path or sys.argv[1])]

    @stage
    def apply(self, table: pa.Table) -> Any:
        had_rows = table.num_rows > 0
        for function in self.functions:
            table = as_table(function(table))
            if had_rows and table.num_rows == 0:
                break
        return table


def as_table(value: Any) -> pa.Table:
    if isinstance(value, pa.Table):
        return value
    if isinstance(value, Mapping):
        return pa.table({name: as_column(name, column) for name, column in value.items()})
    if type(value).__module__.partition(".")[0] == "pandas":
        is_data = any(name is not None and name not in value.columns for name in value.index.names)
        return pa.Table.from_pandas(value, preserve_index=is_data)
    if hasattr(value, "__arrow_c_stream__"):
        return pa.table(value)
    raise TypeError(f"return a table or a dictionary of columns, not {type(value).__name__}")


def as_column(name: str, values: Any) -> Any:
    if isinstance(values, (str, bytes, int, float)):
        raise TypeError(f"`{name}` is a single value; a stage gets many rows, so return a list for them")
    if isinstance(values, (pa.Array, pa.ChunkedArray)):
        return values
    try:
        return as_array(values)
    except (pa.ArrowException, TypeError, OverflowError) as error:
        raise TypeError(f"the column `{name}` cannot be stored: {error}") from None


def as_array(values: Any) -> Any:
    """A matrix becomes a column of vectors, and an array with more dimensions one of tensors."""
    values = as_numpy(values)
    if isinstance(values, (list, tuple)):
        rows = [as_numpy(row) for row in values] if "torch" in sys.modules else values
        return nested(rows) if any(getattr(row, "ndim", 0) > 1 for row in rows) else pa.array(rows)
    if getattr(values, "ndim", 1) < 2:
        return pa.array(values)
    flat, shape = pa.array(values.reshape(-1)), values.shape[1:]
    vectors = pa.FixedSizeListArray.from_arrays(flat, math.prod(shape))
    if len(shape) == 1:
        return vectors
    return pa.ExtensionArray.from_storage(pa.fixed_shape_tensor(flat.type, shape), vectors)


def as_numpy(values: Any) -> Any:
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(values, torch.Tensor):
        return values
    exact = values.float() if values.dtype == torch.bfloat16 else values
    array = exact.detach().cpu().numpy()
    return array if array.ndim else array[()]


def nested(arrays: Sequence[Any]) -> pa.Array:
    """Turns arrays, which may differ in their lengths, into lists of lists."""

    def split(array: Any) -> Any:
        return [split(part) for part in array] if getattr(array, "ndim", 0) > 1 else array

    return pa.array([split(array) for array in arrays])


def encode(table: pa.Table) -> memoryview:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return memoryview(sink.getvalue())


def describe(error: Exception) -> str:
    """The exception with its innermost line outside of installed libraries."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [
        f" {place(frame)}"
        for frame in frames
        if "-packages" not in frame.filename and not frame.filename.endswith((__file__, ".pxi", ".pyx"))
    ]
    return readable(f"{type(error).__name__}: {error}{own[-1] if own else ''}")


def place(frame: traceback.FrameSummary) -> str:
    return f"at {frame.filename}:{frame.lineno}, in `{frame.name}`"


if __name__ == "__main__":
    serve(Pickled)
