"""Describes a pipeline to the node that runs it. `features/data/src/python/described.rs` reads that."""

from __future__ import annotations

import pickle
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from .. import _clouds
from .._runtime import parcel
from .._runtime.environment import Setup
from .._runtime.errors import MobulaError, SerializationError
from .._runtime.version import version_of_stage

if TYPE_CHECKING:
    import pyarrow as pa

    from .lakes import Reader

Function = Callable[[Any], Any]


class PipelineError(MobulaError):
    """A job did not finish. The pieces that it has written remain, and the next run continues."""


class PipelineWarning(UserWarning):
    """A pipeline without a folder has skipped a row or a file, or has guessed how a file is written.

    A job that continues warns if a file that one of its stages names has changed.
    """


@dataclass(frozen=True)
class Stage:
    name: str
    # Each is called once in a process, and returns a function for tables.
    makers: tuple[Callable[..., Function], ...]
    replicas: tuple[int, int | None]
    rows: int
    gpus: float
    timeout: float
    # For each function, itself or the version that was stated for it.
    versions: tuple[Any, ...] = field(compare=False)
    retries: int = 0
    # The options `priority` and `within`, as the node reads them.
    placement: dict[str, Any] = field(default_factory=dict, compare=False)
    # Whether it reports what became of each row, and whether that is always one row.
    is_row_wise: bool = False
    keeps_rows: bool = False
    # Whether its makers take the most bytes that one row may become.
    is_bounded: bool = False


# What is no stage in Python is already in the form that the node reads.
Step = Stage | dict[str, Any]


@dataclass(frozen=True, eq=False)
class Attached:
    """A table that goes to the node in a file."""

    table: pa.Table = field(repr=False)


@dataclass(frozen=True, eq=False)
class Scanned:
    """A reader for `scan.py`, which goes to the node in a file."""

    reader: Reader = field(repr=False)

    def pickled(self) -> bytes:
        """The reader comes last, because loading it imports its package, which the plan does not need."""
        return pickle.dumps((_clouds.variables(), self.reader.schema, pickle.dumps(self.reader)))


def stages_in(value: Any) -> Iterator[Stage]:
    """Finds the stages in a source or a list of steps, also those of its tables."""
    if isinstance(value, Stage):
        yield value
    elif isinstance(value, (dict, list, tuple)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from stages_in(part)


@dataclass
class Description:
    """Collects the files and the code that belong to a description."""

    folder: str
    memory_bytes: int
    #: That of the cluster, to which code is sent. Without one, code is written to files.
    setup: Setup | None
    parcels: list[bytes] = field(default_factory=list)

    def of(self, source: dict[str, Any], steps: Sequence[Step]) -> dict[str, Any]:
        return {"source": self._resolved(source), "stages": self._resolved(steps)}

    def _resolved(self, value: Any) -> Any:
        if isinstance(value, Stage):
            return self._stage(value)
        if isinstance(value, Attached):
            from .tables import encode

            return self._file(encode(value.table))
        if isinstance(value, Scanned):
            return self._file(value.pickled())
        if isinstance(value, dict):
            return {key: self._resolved(it) for key, it in value.items()}
        return [self._resolved(it) for it in value] if isinstance(value, (list, tuple)) else value

    def _stage(self, stage: Stage) -> dict[str, Any]:
        limits = {
            "replicas": stage.replicas,
            "rows": stage.rows,
            "gpus": stage.gpus,
            **stage.placement,
            "timeout_ms": round(stage.timeout * 1000),
            "retries": stage.retries,
            "row_count": "Same" if stage.keeps_rows else "Other" if stage.is_row_wise else "Unknown",
        }
        identity = {"name": stage.name, "version": version_of_stage(stage.versions, with_former=True)}
        return {"Python": {"interpreter": sys.executable, **identity, **self._code(stage), **limits}}

    def _code(self, stage: Stage) -> dict[str, Any]:
        if not self.setup and not find_spec("pyarrow"):
            raise PipelineError("stages in Python need pyarrow: run `pip install pyarrow`")
        makers = [partial(it, self.memory_bytes // 4) if stage.is_bounded else it for it in stage.makers]
        try:
            packed = parcel.pack(makers, "the stage", self.setup or Setup.for_this_host())
        except SerializationError as error:
            remedy = "create that value in the `__init__` of a class, and use `ask`"
            raise PipelineError(f"cannot send `{stage.name}` to a process: {error}; {remedy}") from None
        if not self.setup:
            return {"code": self._file(packed)}
        self.parcels.append(packed)
        return {"code": "", "sent": len(self.parcels) - 1}

    def _file(self, content: bytes | memoryview) -> str:
        with tempfile.NamedTemporaryFile(dir=self.folder, delete=False) as file:
            file.write(content)
        return file.name
