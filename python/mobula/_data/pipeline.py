"""A pipeline, and the ways to run it."""

from __future__ import annotations

import json
import os
import sys
import warnings
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .._runtime.features import Serialized
from .._runtime.options import parse_bytes
from . import lakes
from .combining import Combining
from .described import PipelineError, PipelineWarning, Stage, stages_in
from .display import Preview, ProgressBar
from .kept import KeptFolder
from .named_files import changes_since_last_run
from .running import Options, Path, Run
from .stages import listed, whole

if TYPE_CHECKING:
    import pyarrow as pa

WARNINGS_MAX = 100
# A stream of Arrow has one schema. After stages, so many bytes are read to find it.
TYPES_BYTES = 64 << 20


@dataclass(frozen=True)
class Report:
    """The result of a job. Rows and pieces include those of earlier runs and of other nodes."""

    rows: int
    input_rows: int
    bad_rows: int
    bad_folder: str
    pieces: int
    pieces_written: int
    memory_peak_bytes: int
    seconds: float
    text: str = field(repr=False)
    #: How many files in the input's folder were not read, and the first 100 of them.
    files_left_out: int = 0
    left_out: Sequence[str] = field(default=(), hash=False)
    #: What the job has guessed about its input or changed in its output, each with the option for it.
    notes: Sequence[str] = field(default=(), hash=False)

    def __str__(self) -> str:
        return self.text

    def _warn(self) -> None:
        """Passes on what it has to say, for a caller that does not return it."""
        notes = list(self.notes)
        if self.files_left_out:
            notes.append(f"files that are left out: {self.files_left_out:,}, such as {self.left_out[0]}")
        if self.bad_rows:
            notes.append(f"rows that were skipped: {self.bad_rows:,}; see {self.bad_folder}")
        for note in notes:
            warnings.warn(note, PipelineWarning, stacklevel=_depth_outside())


@dataclass(frozen=True)
class Pipeline(Combining):
    """A source and its stages. Nothing runs until its rows are written or read.

    The methods that read take the options `memory`, `bad_rows_max` and `gpus` of `write_parquet`. They raise
    `PipelineError` at the first bad row, unless `bad_rows_max` is set; skipped rows and guesses are warnings.
    """

    def schema(self, **options: Any) -> Any:
        """Returns the columns as a pyarrow schema. It tries the stages on the first rows.

        Of text it reads only the first 16 MiB, whereas a job looks at all rows and may find a wider type.
        """
        return self._table("Schema", options).schema

    def count(self, **options: Any) -> int:
        """Returns the number of rows. Stages that return one row for each, such as `map_rows`, do not run."""
        return int(self._run({"action": "Count"}, options).answer()["count"])

    def head(self, rows: int = 5, **options: Any) -> Preview:
        """Returns the first rows. The stages get that many, and more only if they drop some."""
        return Preview(self._table({"Head": whole(rows, "rows")}, options))

    def to_arrow(self, **options: Any) -> Any:
        """Returns all rows as a pyarrow table, to which no budget applies."""
        return self._table({"Rows": {"start": 0}}, options)

    def to_pandas(self, **options: Any) -> Any:
        """Returns all rows as a data frame, to which no budget applies."""
        from .arrays import to_pandas

        return to_pandas(self.to_arrow(**options))

    def iter_batches(
        self, rows: int = 256, *, format: str = "numpy", start: int = 0, **options: Any
    ) -> Iterator[Any]:
        """Yields the rows in their order, in batches that all have this length except the last.

        `format` is `numpy` or `torch` for a dictionary of columns, `pandas` for a data frame, or `arrow` for
        a table. `start` is the number of batches to leave out, such as the batches before a restart.

            for step, batch in enumerate(images.shuffle(epoch).iter_batches(64, start=done), done):
                train(batch["pixels"])
        """
        from .arrays import to_numpy, to_pandas, to_torch

        formats: dict[str, Callable[[Any], Any]] = {
            "numpy": to_numpy,
            "torch": to_torch,
            "pandas": to_pandas,
            "arrow": lambda table: table,
        }
        if format not in formats:
            raise ValueError(f"`format` must be one of {', '.join(formats)}")
        if whole(rows, "rows") == 0:
            raise ValueError("a batch needs at least one row")
        tables = self._tables(
            {"Rows": {"batch_rows": int(rows), "start": int(rows) * whole(start, "start")}}, options
        )
        return (formats[format](table) for table in tables if table.num_rows)

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        """Lets pyarrow, Polars and DuckDB read the rows, as in `polars.DataFrame(pipeline)`."""
        from .tables import joined, pa

        tables = self._tables({"Rows": {"start": 0}}, {})
        first = [next(tables)]
        if any(isinstance(step, Stage) for step in self.stages):
            while sum(it.nbytes for it in first) < TYPES_BYTES and (table := next(tables, None)) is not None:
                first.append(table)
        start = joined(first)
        schema = start.schema

        def batches(start: Any) -> Iterator[Any]:
            yield from start.to_batches()
            del start
            for table in tables:
                if not table.schema.equals(schema):
                    raise PipelineError(
                        f"late rows have other types; state the `schema` of the last stage:\n{table.schema}"
                    )
                yield from table.to_batches()

        return pa.RecordBatchReader.from_batches(schema, batches(start)).__arrow_c_stream__(requested_schema)

    def materialize(self, folder: Path | None = None, **options: Any) -> Pipeline:
        """Runs the pipeline now, and returns one that reads its stored rows, as often as needed.

        Without a `folder`, they are kept in `TMPDIR` of this machine for as long as a pipeline reads them.
        A folder that you name stays, and a later run continues it. The options are those of `write_parquet`,
        but no row may be bad unless you set `bad_rows_max`.

            english = reviews.filter(is_english).materialize()
            test, train = english.limit(1_000), english.skip(1_000)
        """
        if "partition_by" in options:
            raise TypeError("`materialize` keeps the order of the rows, so it takes no `partition_by`")
        place = KeptFolder() if folder is None else os.path.expanduser(folder)
        self.write_parquet(place, **{"bad_rows_max": 0, **options})._warn()
        return Pipeline({"Files": {"format": "Parquet", "path": place, "keep_text": []}})

    def write_parquet(
        self,
        folder: Path,
        *,
        overwrite: bool = False,
        mix_versions: bool = False,
        append: bool = False,
        retry_bad: bool = False,
        partition_by: str | Sequence[str] = (),
        memory: int | str = "1GiB",
        bad_rows_max: float = 0.01,
        piece_rows: int | None = None,
        gpus: int = 0,
        address: str | Sequence[str] = (),
        listen: str | None = None,
        key_file: Path | None = None,
        certificate: Path | None = None,
    ) -> Report:
        """Runs the job, or continues it if the folder has a part of it. Raises `PipelineError` if it fails.

        A folder is refused if its job had other input, or other code or arguments in a stage. `overwrite`
        replaces it in any case. `mix_versions` keeps its rows, and adds the rest with the new code.
        `append` adds the input files that it has not had yet, and `retry_bad` tries its bad rows once more.
        `partition_by` names columns that become folders such as `year=2024/`.

        This machine reads and writes. The stages run on the cluster of this program, if it has one of
        `mobula node`. Otherwise, and with any argument from `gpus` on, the job has a node of its own.
        That offers the GPUs that it detects, or `gpus` of them, and shares the work with the nodes at
        `address` that run the same job.
        """
        columns = listed(partition_by)
        earlier = dict(overwrite=overwrite, mix_versions=mix_versions, append=append, retry_bad=retry_bad)
        limits = dict(memory=memory, bad_rows_max=bad_rows_max, piece_rows=piece_rows, gpus=gpus)
        node = dict(address=address, listen=listen, key_file=key_file, certificate=certificate)
        return self._write(
            folder, {"Partitioned": columns} if columns else "Parquet", {**earlier, **limits, **node}
        )

    def write_json_lines(self, folder: Path, **options: Any) -> Report:
        """Like `write_parquet`, with a file of JSON lines for each piece. Columns of bytes are refused."""
        return self._write(folder, "JsonLines", options)

    def write_csv(self, folder: Path, *, keep_formulas: bool = False, **options: Any) -> Report:
        """Like `write_parquet`, with a CSV file for each piece. Columns of bytes are refused.

        Text that a spreadsheet would compute, such as `=1+1`, gets a `'` before it, unless `keep_formulas`.
        """
        return self._write(folder, {"Csv": {"keeps_formulas": keep_formulas}}, options)

    def write_files(self, folder: Path, **options: Any) -> Report:
        """Like `write_parquet`, with a file for each row: the column `bytes` under the name in `path`.

        A row is bad if its path is absolute or has `..`. If a name is taken by other content, it gets a
        suffix.
        """
        return self._write(folder, "Files", options)

    def write_delta(
        self, path: Path, *, mode: str = "error", partition_by: str | Sequence[str] = (), **options: Any
    ) -> int:
        """Writes all rows to a table of Delta Lake in one commit, and returns its version.

        If the table exists, `mode` must be "append" or "overwrite". Both keep its columns and partitions.
        The pipeline runs first, as in `materialize`, with the options `memory`, `piece_rows` and `gpus`.
        It needs `mobula[delta]`.
        """
        return self._commit(lakes.DELTA, (path,), mode, partition_by, options)

    def write_iceberg(
        self,
        table: str,
        *,
        catalog: Any,
        mode: str = "error",
        partition_by: str | Sequence[str] = (),
        **options: Any,
    ) -> int:
        """Like `write_delta`, for a table such as `shop.sales` in a `catalog` of pyiceberg.

        It returns the id of the snapshot, and needs `mobula[iceberg]`.
        """
        if catalog is None:
            raise TypeError("a commit needs a `catalog`, such as `pyiceberg.catalog.load_catalog(name)`")
        return self._commit(lakes.ICEBERG, (table, catalog), mode, partition_by, options)

    def write_lance(self, path: Path, *, mode: str = "error", **options: Any) -> int:
        """Like `write_delta`, for a table of Lance, which has no partitions. It needs `mobula[lance]`."""
        return self._commit(lakes.LANCE, (path,), mode, (), options)

    def _commit(
        self,
        kind: lakes.Format,
        place: lakes.Place,
        mode: str,
        partition_by: str | Sequence[str],
        options: dict[str, Any],
    ) -> int:
        if "bad_rows_max" in options:
            raise TypeError(
                "a table has no place for bad rows; set that option in `materialize(folder)` first"
            )
        if unknown := options.keys() - {"memory", "piece_rows", "gpus"}:
            raise TypeError(f"there is no option `{min(unknown)}` here")
        columns = listed(partition_by)
        write = lakes.Write(kind, place, mode, columns)
        write.check()
        stored, memory = self.materialize(**options), options.get("memory", Options.memory)
        with closing(stored._tables({"Rows": {"start": 0}}, {"memory": memory})) as tables:
            return write.commit(tables, parse_bytes(memory))

    def _write(self, folder: Path, layout: Serialized, options: dict[str, Any]) -> Report:
        if options.get("append") and isinstance(self.source.get("Files", {}).get("path"), KeptFolder):
            remedy = "call `materialize(folder, append=True)`"
            raise PipelineError(f"`append` would take all rows of a temporary result for new ones: {remedy}")
        earlier = {
            it: bool(options.pop(it, False)) for it in ("overwrite", "mix_versions", "append", "retry_bad")
        }
        if earlier["overwrite"] and (options.get("address") or options.get("listen")):
            raise ValueError("scripts that share a job would `overwrite` each other; remove the folder first")
        place = os.path.expanduser(folder)
        run = self._run({"folder": place, "layout": layout, **earlier}, options)
        if not (earlier["overwrite"] or earlier["mix_versions"]):
            for change in changes_since_last_run(place, stages_in([self.source, self.stages])):
                warnings.warn(change, PipelineWarning, stacklevel=_depth_outside())
        answer = _answer_with_bar(run) if ProgressBar.is_possible() else run.answer()
        return Report(text=answer["text"], **answer["report"])

    def _run(self, request: dict[str, Any], options: dict[str, Any]) -> Run:
        unknown = options.keys() - Options.__dataclass_fields__.keys()
        if unknown:
            raise TypeError(f"there is no option `{min(unknown)}` here")
        return Run(self.source, self.stages, Options(**options), request)

    def _table(self, action: Serialized, options: dict[str, Any]) -> pa.Table:
        from .tables import joined

        return joined(list(self._tables(action, options)))

    def _tables(self, action: Serialized, options: dict[str, Any]) -> Generator[pa.Table, None, None]:
        return _tables_of(self._run({"action": action}, options))


def _tables_of(run: Run) -> Generator[pa.Table, None, None]:
    from .tables import pa

    count = 0
    with closing(run.frames()) as frames:
        for kind, content in frames:
            if kind == "R":
                yield pa.ipc.open_stream(pa.py_buffer(content)).read_all()
            elif (count := count + 1) <= WARNINGS_MAX:
                warnings.warn(content.decode(), PipelineWarning, stacklevel=_depth_outside())
    if count > WARNINGS_MAX:
        warnings.warn(
            f"{count - WARNINGS_MAX:,} more rows were skipped", PipelineWarning, stacklevel=_depth_outside()
        )


def _depth_outside() -> int:
    """The `stacklevel` of the nearest caller that is not in this file."""
    frame, depth = sys._getframe(1), 1
    while frame.f_back and frame.f_code.co_filename == __file__:
        frame, depth = frame.f_back, depth + 1
    return depth


def _answer_with_bar(run: Run) -> Any:
    with closing(ProgressBar()) as bar, closing(run.frames()) as frames:
        try:
            while True:
                bar.show(*json.loads(next(frames)[1]))
        except StopIteration as end:
            return end.value
