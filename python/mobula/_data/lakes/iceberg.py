"""Iceberg, through the package `pyiceberg`, which finds the files of a snapshot, writes files, and commits.

`iceberg_rows.py` reads the files.
"""

from __future__ import annotations

import copy
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from pyarrow.fs import FSSpecHandler, PyFileSystem
from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io import PY_IO_IMPL
from pyiceberg.io.pyarrow import PyArrowFileIO, _dataframe_to_data_files, schema_to_pyarrow
from pyiceberg.table import DataScan, StaticTable

from ... import _clouds
from ..tables import pa
from . import columns, iceberg_rows, storage

# The rows of a file are in memory, and are copied when they are split into partitions and encoded.
FILES_PER_MEMORY = 8
# The properties of a catalog, and obstore's names for them.
GOOGLE_OPTIONS = {"gcs.oauth2.token": "bearer_token", "gcs.service.host": "base_url"}
AZURE_OPTIONS = {
    "adls.account-name": "account_name",
    "adls.account-key": "account_key",
    "adls.sas-token": "sas_key",
    "adls.token": "token",
    "adls.client-id": "client_id",
    "adls.client-secret": "client_secret",
    "adls.tenant-id": "tenant_id",
}


class CheckedFiles(PyArrowFileIO):  # type: ignore[misc]
    """Opens only what `storage.py` permits. The settings of a catalog count before the variables."""

    def _initialize_fs(self, scheme: str, netloc: str | None = None) -> Any:
        if scheme in storage.OTHER_SCHEMES:
            return self._other_store(scheme, netloc or "")
        if not storage.is_in_s3(scheme):
            return super()._initialize_fs(scheme, netloc)
        s3 = storage.S3.from_variables()
        given = {name.replace("client.", "s3."): it for name, it in sorted(self.properties.items())}
        settings: dict[str, str] = {}
        has_key = given.get("s3.access-key-id") and given.get("s3.secret-access-key")
        if not has_key and str(given.get("s3.anonymous")).lower() != "true":
            s3 = s3.with_credentials()
            key = {
                "s3.access-key-id": s3.key,
                "s3.secret-access-key": s3.secret,
                "s3.session-token": s3.token,
            }
            settings.update({"s3.anonymous": "true"} if s3.is_public else key)
        if not given.get("s3.region"):
            s3.check_region()
        settings.update({"s3.region": s3.region, "s3.endpoint": s3.endpoint})
        merged = {name: it for name, it in [*settings.items(), *given.items()] if it}
        return PyArrowFileIO(merged).fs_by_scheme(scheme, netloc)

    def _other_store(self, scheme: str, netloc: str) -> Any:
        """pyarrow's own clients have other variables, and always end at the metadata service."""
        names = GOOGLE_OPTIONS if scheme in _clouds.GOOGLE_SCHEMES else AZURE_OPTIONS
        # A catalog hands out a token for each account, under the name of its host.
        names = {**names, f"adls.sas-token.{netloc.rpartition('@')[2]}": "sas_key"}
        options = {option: self.properties[name] for name, option in names.items() if name in self.properties}
        _clouds.check_credentials(scheme, options)
        try:
            from obstore.fsspec import FsspecStore
        except ModuleNotFoundError:
            raise ValueError(f"`{scheme}://` needs obstore: run `pip install 'mobula[cloud]'`") from None
        return PyFileSystem(FSSpecHandler(FsspecStore(scheme, config=options, skip_instance_cache=True)))


CHECKED = {PY_IO_IMPL: f"{__name__}.{CheckedFiles.__name__}"}


@dataclass(frozen=True)
class Snapshot:
    """It has all that it needs from the catalog."""

    metadata: Any
    settings: dict[str, Any]
    #: None for the snapshot and the columns that are current in the metadata.
    snapshot_id: int | None

    @property
    def description(self) -> str:
        scan = self._scan()
        snapshot = scan.snapshot().snapshot_id if scan.snapshot() else "none"
        return f"snapshot {snapshot}, schema {scan.projection().schema_id}, id {self.metadata.table_uuid}"

    @property
    def schema(self) -> pa.Schema:
        return schema_to_pyarrow(self._scan().projection(), include_field_ids=False)

    def batches(self, names: list[str], batch_bytes: int) -> Iterator[pa.RecordBatch]:
        scan = self._scan()
        fields = [it for it in scan.projection().fields if it.name in names]
        for task in _tasks(scan):
            yield from iceberg_rows.read(scan, task, fields, batch_bytes)

    def _scan(self) -> DataScan:
        return DataScan(self.metadata, CheckedFiles(self.settings), snapshot_id=self.snapshot_id)


class Table:
    def __init__(self, name: Any, catalog: Any) -> None:
        self.found: Any = None
        self.catalog: Any = None
        if catalog is None:
            self.name = storage.location(name)
            return
        if not isinstance(catalog, Catalog):
            raise TypeError(
                "`catalog` must be one of pyiceberg, such as `pyiceberg.catalog.load_catalog(name)`"
            )
        if not isinstance(name, str):
            raise TypeError("with a `catalog`, give the name of a table, such as `shop.sales`")
        # Some catalogs open the metadata themselves.
        self.name, self.catalog = name, copy.copy(catalog)
        self.catalog.properties = {**catalog.properties, **CHECKED}

    def snapshot(self, version: int | None) -> Snapshot:
        if self.catalog:
            table = self.catalog.load_table(self.name)
        elif self.name.endswith(".metadata.json"):
            table = StaticTable.from_metadata(self.name, CHECKED)
        else:
            raise ValueError("give the `catalog` of the table, or the path of its latest `.metadata.json`")
        if version is not None and not table.snapshot_by_id(version):
            raise ValueError(f"it has no snapshot {version}; `table.history()` of pyiceberg lists them")
        settings = {
            name: it for name, it in table.io.properties.items() if name.startswith(("s3.", "client."))
        }
        return Snapshot(table.metadata, settings, version)

    def layout(self) -> tuple[pa.Schema, list[str]] | None:
        namespace = Catalog.namespace_from(self.name)
        if not namespace or not self.catalog.namespace_exists(namespace):
            remedy = "name it as in `shop.sales`, after `catalog.create_namespace('shop')`"
            raise ValueError(f"the catalog has no such namespace; {remedy}")
        try:
            self.found = table = self.catalog.load_table(self.name)
        except NoSuchTableError:
            self.found = None
            return None
        table.io = CheckedFiles(table.io.properties)
        schema = schema_to_pyarrow(table.schema(), include_field_ids=False)
        defaults = {it.name for it in table.schema().fields if it.write_default is not None}
        fields = [it.with_metadata(columns.HAS_DEFAULT) if it.name in defaults else it for it in schema]
        return pa.schema(fields), [it.name for it in table.spec().fields]

    def stored_type(self, kind: pa.DataType) -> pa.DataType | None:
        if pa.types.is_time(kind):
            return pa.time64("us")
        if kind == pa.uuid() or pa.types.is_fixed_size_binary(kind):
            return kind
        stored = columns.common_type(kind)
        return pa.int32() if stored in (pa.int8(), pa.int16()) else stored

    def commit(self, rows: pa.RecordBatchReader, mode: str, partitions: list[str], memory_bytes: int) -> int:
        if self.found:
            transaction = self.found.transaction()
        else:
            transaction = self.catalog.create_table_transaction(self.name, rows.schema)
            with transaction.update_spec() as spec:
                for name in partitions:
                    spec.add_identity(name)
        if mode == "overwrite":
            with transaction.update_snapshot().delete() as delete:
                delete.delete_by_predicate(AlwaysTrue())
        # `append` takes a stream only without partitions, and reads it faster than it writes the files.
        files, numbers = transaction._table.io, itertools.count()
        with transaction.update_snapshot().fast_append() as append:
            for part in columns.gathered(map(pa.table, rows), memory_bytes // FILES_PER_MEMORY):
                for name, column in zip(part.column_names, part.columns):
                    for chunk in column.chunks:
                        _check_nulls(name, chunk)
                metadata = transaction.table_metadata
                for file in _dataframe_to_data_files(metadata, part, files, append.commit_uuid, numbers):
                    append.append_data_file(file)
        transaction.commit_transaction()
        return int(append.snapshot_id)


def _tasks(scan: DataScan) -> Any:
    try:
        return scan.plan_files()
    except ValueError as error:
        if "equality deletes" not in str(error):
            raise
        raise ValueError("pyiceberg cannot apply equality deletes; compact the table first") from None


def _check_nulls(name: str, values: pa.Array) -> None:
    """pyiceberg loses the nulls of a list or a map whose items are structs."""
    kind = values.type
    if pa.types.is_struct(kind):
        for part in values.drop_null().flatten():
            _check_nulls(name, part)
    elif pa.types.is_nested(kind):
        is_map = pa.types.is_map(kind)
        if values.null_count and pa.types.is_struct(kind.item_type if is_map else kind.value_type):
            raise ValueError(f"pyiceberg would store a null in `{name}` as empty; make it empty in a stage")
        _check_nulls(name, values.items if is_map else values.flatten())
