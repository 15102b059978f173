"""Reads a data file of Iceberg in batches, with the columns that its table has now.

The reader of pyiceberg keeps whole files in memory, and turns a null into an empty list if the items are
structs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow.parquet as pq
from pyiceberg.io.pyarrow import _read_deletes, pyarrow_to_schema, schema_to_pyarrow
from pyiceberg.manifest import FileFormat
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import ListType, MapType, StructType
from pyroaring import BitMap64

from ..tables import pa

# A file states only the encoded size of its rows, which a dictionary makes much smaller.
BATCH_ROWS_MAX = 1024
BUFFER_BYTES = 1 << 20


def read(scan: Any, task: Any, fields: Sequence[Any], batch_bytes: int) -> Iterator[pa.RecordBatch]:
    """Yields the rows of a `FileScanTask` that are not deleted."""
    path, metadata = task.file.file_path, scan.table_metadata
    if task.file.file_format != FileFormat.PARQUET:
        raise ValueError(f"{path} is no Parquet file; rewrite the table with `write.format.default=parquet`")
    deleted = _deleted_positions(scan.io, task)
    partition = zip(metadata.specs()[task.file.spec_id].fields, task.file.partition)
    constants = {
        it.source_id: value for it, value in partition if isinstance(it.transform, IdentityTransform)
    }
    with scan.io.new_input(path).open() as stream:
        file = pq.ParquetFile(
            stream, buffer_size=BUFFER_BYTES, pre_buffer=False, coerce_int96_timestamp_unit="us"
        )
        stored = pyarrow_to_schema(file.schema_arrow, metadata.name_mapping(), format_version=3).fields
        ids = {it.field_id for it in fields}
        names = [it.name for it in stored if it.field_id in ids] or [stored[0].name]
        groups = map(file.metadata.row_group, range(file.num_row_groups))
        row_bytes = max((it.total_byte_size // it.num_rows + 1 for it in groups if it.num_rows), default=1)
        start = 0
        for batch in file.iter_batches(min(batch_bytes // row_bytes + 1, BATCH_ROWS_MAX), columns=names):
            rows = _struct(batch.to_struct_array(), stored, fields, constants)
            if deleted:
                rows = rows.filter([it not in deleted for it in range(start, start + len(rows))])
            start += batch.num_rows
            yield pa.RecordBatch.from_struct_array(rows)


def _deleted_positions(files: Any, task: Any) -> BitMap64:
    deleted = BitMap64()
    for file in task.delete_files:
        if (positions := _read_deletes(files, file).get(task.file.file_path)) is not None:
            deleted.update(positions.to_pylist())
    return deleted


def _struct(
    values: pa.StructArray, stored: Sequence[Any], fields: Sequence[Any], constants: dict[int, Any]
) -> pa.StructArray:
    """Matches fields by their ids.

    A field that a file lacks has the value of its partition, or its default.
    """
    by_id = {it.field_id: it for it in stored}

    def column(field: Any) -> pa.Array:
        if old := by_id.get(field.field_id):
            return _evolved(values.field(old.name), old.field_type, field.field_type, constants)
        kind = schema_to_pyarrow(field.field_type, include_field_ids=False)
        value = constants.get(field.field_id, field.initial_default)
        return (
            pa.nulls(len(values), kind) if value is None else pa.repeat(pa.scalar(value, kind), len(values))
        )

    return pa.StructArray.from_arrays(
        list(map(column, fields)), [it.name for it in fields], mask=values.is_null()
    )


def _evolved(values: pa.Array, old: Any, new: Any, constants: dict[int, Any]) -> pa.Array:
    """Plain types are widened later, by the cast of the whole batch."""
    if isinstance(new, StructType):
        return _struct(values, old.fields, new.fields, constants)
    if isinstance(new, ListType):
        values = values.cast(pa.large_list(values.type.value_field))
        items = _evolved(values.values, old.element_type, new.element_type, constants)
        return pa.LargeListArray.from_arrays(values.offsets, items, mask=values.is_null())
    if isinstance(new, MapType):
        keys = _evolved(values.keys, old.key_type, new.key_type, constants)
        items = _evolved(values.items, old.value_type, new.value_type, constants)
        return pa.MapArray.from_arrays(values.offsets, keys, items, mask=values.is_null())
    return values
