"""Reads a table of Delta Lake, Iceberg or Lance for the node, in a process of its own."""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Iterator

from .. import _clouds
from .._process.run import serve
from .events import Event, Producer, Request
from .lakes import Reader, cause_of
from .lakes.columns import gathered
from .tables import pa

# The package reads some batches ahead, and each is copied on its way to the node.
BATCHES_PER_POOL = 32
BATCH_BYTES_MAX = 8 << 20


class Scan(Producer):
    """Its argument is the file of a `Scanned`."""

    def __init__(self) -> None:
        super().__init__()
        with open(sys.argv[1], "rb") as file:
            variables, self.schema, self.pickled = pickle.load(file)
        # The node may have been started with other credentials than the script has.
        for name in _clouds.variables():
            del os.environ[name]
        os.environ.update(variables)
        if not _clouds.has_chain():
            os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

    def columns(self, request: Request) -> pa.Schema:
        return self.schema

    def rows(self, request: Request) -> Iterator[pa.Table]:
        batch_bytes = min(request["pool_bytes"] // BATCHES_PER_POOL, BATCH_BYTES_MAX)
        reader: Reader = pickle.loads(self.pickled)
        return gathered(reader.tables(batch_bytes), batch_bytes)

    def failure(self, cause: str) -> Event:
        return {"Failed": cause_of(cause)}


if __name__ == "__main__":
    serve(Scan)
