"""Reads and writes the formats other than Parquet, with the libraries that Ray uses for them."""

from __future__ import annotations

import copy
import io
import json
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from typing import Any

import numpy
import pyarrow.csv
import pyarrow.json

from ..._data.tables import pa
from ._formats import table_of_rows, warn_of_loss, without_pickles
from .block import BlockAccessor
from .context import DataContext
from .datasource import BlockBasedFileDatasink, FileBasedDatasource, ReadTask, RowBasedFileDatasink

# A file of lines is parsed in pieces of about this size.
PIECE_BYTES = 64 << 20
# pandas rounds floats to 10 places, which leaves one below this with fewer than 7 digits.
ROUNDED_BELOW = 1e-4
IMAGE_FORMATS = ("PNG", "JPEG", "TIFF", "BMP", "GIF", "WEBP")


class Format(FileBasedDatasource):
    """Has the options of its format as `arguments`."""

    def __init__(self, paths: Any, arguments: dict[str, Any], **options: Any) -> None:
        super().__init__(paths, **options)
        self.arguments = arguments


class CSVDatasource(Format):
    def _read_stream(self, f: Any, path: str) -> Iterator[pa.Table]:
        arguments = {"read_options": pyarrow.csv.ReadOptions(use_threads=False), **self.arguments}
        if parsing := arguments.get("parse_options"):
            # pyarrow installs the handler only when it is assigned, and not when it is unpickled.
            parsing.invalid_row_handler = parsing.invalid_row_handler
        try:
            for batch in pyarrow.csv.open_csv(f, **arguments):
                yield pa.Table.from_batches([batch])
        except pa.ArrowInvalid as error:
            remedy = "pass `convert_options` for its types, or `file_extensions` to leave it out"
            raise ValueError(f"Failed to read CSV file: {path}: {error}; {remedy}") from None


class JSONDatasource(Format):
    _FILE_EXTENSIONS = ("json", "jsonl", "ndjson")

    def _read_stream(self, f: Any, path: str) -> Iterator[Any]:
        arguments, file = dict(self.arguments), io.BufferedReader(f)
        uses_pandas = arguments.pop("lines") and find_spec("pandas")
        reading = copy.copy(arguments.pop("read_options", None)) or pyarrow.json.ReadOptions(
            use_threads=False
        )
        while piece := file.read(PIECE_BYTES) + file.readline():
            if uses_pandas:
                import pandas

                yield pandas.read_json(io.BytesIO(piece), lines=True)
                continue
            try:
                yield self._parsed(piece, reading, arguments)
            except pa.ArrowInvalid as error:
                yield _array_of_json(piece + file.read(), path, error)

    def _parsed(self, piece: bytes, reading: Any, arguments: dict[str, Any]) -> pa.Table:
        while True:
            try:
                return pyarrow.json.read_json(pa.BufferReader(piece), reading, **arguments)
            except pa.ArrowInvalid as error:
                if "straddling" not in str(error) or reading.block_size > len(piece):
                    raise
                reading.block_size *= 2


class TextDatasource(Format):
    _divides_blocks = False

    def get_read_tasks(self, parallelism: int) -> list[ReadTask]:
        """Small files share a block."""
        size = max(DataContext.get_current().target_min_block_size, 1)
        return super().get_read_tasks(min(parallelism, sum(file.size for file in self._files) // size + 1))

    def _read_stream(self, f: Any, path: str) -> Iterator[pa.Table]:
        file = io.TextIOWrapper(f, self.arguments["encoding"])
        while piece := file.read(PIECE_BYTES) + file.readline():
            lines = [it for it in piece.splitlines() if it.strip() or not self.arguments["drop_empty_lines"]]
            yield pa.table({"text": pa.array(lines, pa.string())})


class BinaryDatasource(Format):
    _ROWS_PER_FILE = 1

    def _read_stream(self, f: Any, path: str) -> Iterator[pa.Table]:
        yield pa.table({"bytes": pa.array([f.read()], pa.binary())})


class ImageDatasource(Format):
    _FILE_EXTENSIONS = ("png", "jpg", "jpeg", "tif", "tiff", "bmp", "gif", "webp")
    _ROWS_PER_FILE = 1

    def _read_stream(self, f: Any, path: str) -> Iterator[pa.Table]:
        from PIL import Image, UnidentifiedImageError

        size, mode = self.arguments["size"], self.arguments["mode"]
        try:
            image: Any = Image.open(io.BytesIO(f.read()), formats=IMAGE_FORMATS)
        except UnidentifiedImageError:
            raise ValueError(f"{path} is no image in one of the formats {', '.join(IMAGE_FORMATS)}") from None
        image = image if size is None else image.resize(tuple(size[::-1]), Image.Resampling.BILINEAR)
        yield table_of_rows([{"image": numpy.asarray(image if mode is None else image.convert(mode))}])


class NumpyDatasource(Format):
    _FILE_EXTENSIONS = ("npy",)

    def _read_stream(self, f: Any, path: str) -> Iterator[Any]:
        yield {"data": numpy.load(io.BytesIO(f.read()), allow_pickle=False)}


class BlockFiles(BlockBasedFileDatasink):
    """Calls a function with each block and its file."""

    def __init__(self, path: Any, fill: Callable[[BlockAccessor, Any], None], **options: Any) -> None:
        super().__init__(path, **options)
        self.fill = fill

    def write_block_to_file(self, block: BlockAccessor, file: Any) -> None:
        self.fill(block, file)


class ImageDatasink(RowBasedFileDatasink):
    def __init__(self, path: Any, column: str, **options: Any) -> None:
        super().__init__(path, **options)
        self.column, self.ending = column, f".{options['file_format']}".lower()

    def write_row_to_file(self, row: dict[str, Any], file: Any) -> None:
        from PIL import Image

        Image.fromarray(row[self.column]).save(
            data := io.BytesIO(), Image.registered_extensions()[self.ending]
        )
        file.write(data.getvalue())


def write_csv(arguments: Callable[[], dict[str, Any]], block: BlockAccessor, file: Any) -> None:
    pyarrow.csv.write_csv(without_pickles(block.to_arrow()), file, **arguments())


def write_json(arguments: Callable[[], dict[str, Any]], block: BlockAccessor, file: Any) -> None:
    if find_spec("pandas") or arguments():
        floats = (it.to_numpy() for it in block.to_arrow().columns if it.type == pa.float64())
        is_rounded = (((abs(it) < ROUNDED_BELOW) & (it != it.round(10))).any() for it in floats)
        if "double_precision" not in arguments() and any(is_rounded):
            warn_of_loss("JSON has 10 decimal places", "write Parquet, or pass `double_precision` up to 15")
        block.to_pandas().to_json(file, **{"orient": "records", "lines": True, **arguments()})
        return
    for row in block.iter_rows():
        text = json.dumps(row, default=lambda it: it.tolist() if isinstance(it, numpy.ndarray) else str(it))
        file.write(f"{text}\n".encode())


def write_numpy(column: str, block: BlockAccessor, file: Any) -> None:
    numpy.save(file, block.to_numpy(column))


def _array_of_json(data: bytes, path: str, cause: Exception) -> pa.Table:
    try:
        rows = json.loads(data)
    except json.JSONDecodeError as error:
        message = f"Failed to read JSON file: {path}. As lines: {cause}. As one value: {error.msg}"
        raise json.JSONDecodeError(message, "", 0) from None
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise ValueError(f"Failed to read JSON file: {path} has neither lines nor a list of objects: {cause}")
    return pa.Table.from_pylist(rows)
