"""Lance, through the package `pylance`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import lance
from lance.fragment import write_fragments

from ..tables import pa
from . import storage

# Lance has no class for this error.
NOT_FOUND = "was not found"


@dataclass(frozen=True)
class Snapshot:
    location: str
    version: int
    description: str
    schema: pa.Schema

    def batches(self, names: list[str], batch_bytes: int) -> Iterator[pa.RecordBatch]:
        dataset = _opened(self.location, self.version)
        if _description(dataset) != self.description:
            raise ValueError("another table has taken its place; call `read_lance` again")
        ahead = {"io_buffer_size": 8 * batch_bytes, "batch_readahead": 2, "fragment_readahead": 1}
        yield from _scanner(dataset, columns=names, batch_size_bytes=batch_bytes, **ahead).to_batches()


class Table:
    def __init__(self, path: object) -> None:
        self.name = storage.location(path)
        self.found: Any = None

    def snapshot(self, version: int | None) -> Snapshot:
        dataset = _opened(self.name, version)
        return Snapshot(self.name, dataset.version, _description(dataset), _scanner(dataset).projected_schema)

    def layout(self) -> tuple[pa.Schema, list[str]] | None:
        try:
            self.found = _opened(self.name, None)
        except ValueError as error:
            if NOT_FOUND not in str(error):
                raise
            self.found = None
            return None
        return self.found.schema, []

    def stored_type(self, kind: pa.DataType) -> pa.DataType | None:
        """Lance would forget that categories are ordered."""
        return None if pa.types.is_null(kind) or getattr(kind, "ordered", False) else kind

    def commit(self, rows: pa.RecordBatchReader, mode: str, partitions: list[str], memory_bytes: int) -> int:
        options = storage.options(self.name)
        if mode != "error":
            return int(lance.write_dataset(rows, self.name, mode=mode, storage_options=options).version)
        # `write_dataset` would replace a table that another program has created meanwhile.
        files = write_fragments(
            rows, self.name, mode="create", return_transaction=True, storage_options=options
        )
        return int(
            lance.LanceDataset.commit(self.name, files, max_retries=0, storage_options=options).version
        )


def _opened(location: str, version: int | None) -> lance.LanceDataset:
    return lance.dataset(location, version, storage_options=storage.options(location))


def _description(dataset: lance.LanceDataset) -> str:
    transaction = dataset.read_transaction(dataset.version)
    return f"version {dataset.version}" + (f", id {transaction.uuid}" if transaction else "")


def _scanner(dataset: lance.LanceDataset, **options: Any) -> lance.LanceScanner:
    # By default, a column of blobs has only their places.
    return dataset.scanner(scan_in_order=True, blob_handling="all_binary", **options)
