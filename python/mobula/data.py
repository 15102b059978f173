"""Data pipelines. `docs/data.md` of Mobula describes their use.

import mobula

reviews = mobula.read_parquet("reviews/*.parquet")
print(reviews.map(clean).ask(Embedder, replicas=(1, 4)).write_parquet("vectors/"))
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.util import find_spec
from typing import Any, Callable, Union

from ._data.version import version_of
from ._tasks import features, parcel
from ._tasks.driver import cluster_session
from ._tasks.environment import Setup
from ._tasks.errors import MobulaError, SerializationError
from ._tasks.node import OWN_GROUP, find_binary, one_key_file
from ._tasks.options import parse_bytes
from ._tasks.session import Session
from ._tasks.signatures import Signature

__all__ = [
    "Pipeline",
    "PipelineError",
    "read_csv",
    "read_files",
    "read_images",
    "read_json_lines",
    "read_parquet",
    "read_text",
    "sql",
]

Path = Union[str, "os.PathLike[str]"]
Function = Callable[[Any], Any]

# Earlier ones cannot join tables that are larger than their memory.
DATAFUSION_VERSION_MIN = 55


class PipelineError(MobulaError):
    """A job did not finish. The pieces that it has written remain, and the next run continues."""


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

    def __str__(self) -> str:
        return self.text


def read_parquet(path: Path) -> Pipeline:
    """Reads a Parquet file, a folder of them, or those that match a pattern."""
    return _read("Parquet", path)


def read_csv(path: Path, *, keep_text: str | Sequence[str] = ()) -> Pipeline:
    """Reads tables of text. The types of the columns are detected, except for those in `keep_text`."""
    return _read("Csv", path, keep_text)


def read_json_lines(path: Path) -> Pipeline:
    """Reads files with a JSON object in each line."""
    return _read("JsonLines", path)


def read_text(path: Path) -> Pipeline:
    """Reads each line that is not blank as a row with the columns `path` and `text`."""
    return _read("Text", path)


def read_files(path: Path) -> Pipeline:
    """Reads each file as a row with the columns `path` and `bytes`."""
    return _read("Files", path)


def read_images(path: Path, *, size: int | tuple[int, int] | None = None) -> Pipeline:
    """Reads images as `path` and `bytes`, or with `size=(width, height)` as `path` and RGB `pixels`."""
    size = (size, size) if isinstance(size, int) else size
    return replace(_read("Images", path), stages=({"Resize": size},) if size else ())


def sql(query: str, /, **tables: Pipeline) -> Pipeline:
    """Reads the result of a query over tables such as `reviews=mobula.read_csv("reviews.csv")`."""
    for name, table in tables.items():
        if not isinstance(table, Pipeline) or table.stages:
            raise TypeError(f"the table `{name}` must be a source without stages, such as `read_csv(...)`")
    described = [(name, {"source": table.source, "stages": []}) for name, table in tables.items()]
    # Without the package, a program that was built with the feature `sql` uses its own DataFusion.
    interpreter = sys.executable if _has_datafusion() else None
    return Pipeline({"Sql": {"query": query, "tables": described, "interpreter": interpreter}})


@dataclass(frozen=True)
class Pipeline:
    """A source and its stages. Nothing runs before `write_parquet`."""

    source: dict[str, Any]
    stages: tuple[_Stage | dict[str, Any], ...] = ()

    def map(
        self,
        function: Function,
        *,
        rows: int = 16_384,
        name: str | None = None,
        version: str | None = None,
        timeout: float = 600,
    ) -> Pipeline:
        """Adds a function from table to table, which runs in up to one process for each core.

        It gets at most `rows` rows at a time, and has `timeout` seconds for them. Consecutive functions
        with the same limits share their processes. `version` replaces the digest of its code and its values,
        by which a folder notices a change.
        """
        if isinstance(function, type) or not callable(function):
            raise TypeError("`map` takes a function; use `ask` for a class")
        versions = (function if version is None else version,)
        new = _Stage(name or _name_of(function), (lambda: function,), (1, None), rows, 0, timeout, versions)
        last = self.stages[-1] if self.stages else None
        if isinstance(last, _Stage) and replace(last, name=new.name, makers=new.makers) == new:
            makers, both = last.makers + new.makers, last.versions + versions
            fused = replace(new, name=f"{last.name}, {new.name}", makers=makers, versions=both)
            return replace(self, stages=(*self.stages[:-1], fused))
        return replace(self, stages=(*self.stages, new))

    def ask(
        self,
        cls: type,
        *,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        replicas: int | tuple[int, int] = 1,
        rows: int = 256,
        gpus: float = 0,
        name: str | None = None,
        version: str | None = None,
        timeout: float = 600,
    ) -> Pipeline:
        """Adds a pool of processes, each of which makes `cls(*args, **kwargs)` and calls it with tables.

        `replicas` is a number, or the least and the most. `gpus` is the share of a GPU for each.
        """
        if not isinstance(cls, type) or "__call__" not in dir(cls):
            remedy = "pass its arguments as `args=`, or use `map` for a function"
            raise TypeError(f"`ask` takes a class with `__call__(self, table)`, not an instance; {remedy}")
        Signature.of(cls, cls.__name__).check(args, kwargs or {})
        bounds = (replicas, replicas) if isinstance(replicas, int) else replicas
        make = partial(cls, *args, **(kwargs or {}))
        versions = (make if version is None else version,)
        new = _Stage(name or _name_of(cls), (make,), bounds, rows, gpus, timeout, versions)
        return replace(self, stages=(*self.stages, new))

    def write_parquet(
        self,
        folder: Path,
        *,
        overwrite: bool = False,
        mix_versions: bool = False,
        memory: int | str = "1GiB",
        bad_rows_max: float = 0.01,
        piece_rows: int | None = None,
        gpus: int = 0,
        address: str | Sequence[str] = (),
        listen: str | None = None,
        key_file: Path | None = None,
        certificate: Path | None = None,
        key: Path | None = None,
    ) -> Report:
        """Runs the job, or continues it if the folder has a part of it. Raises `PipelineError` if it fails.

        A folder is refused if its job had other input, or other code or arguments in a stage. `overwrite`
        replaces it in any case. `mix_versions` keeps its rows, and adds the rest with the new code.

        This machine reads and writes. The stages run on the cluster of this program, if it has one of
        `mobula node`. Otherwise, and with any argument from `gpus` on, the job has a node of its own.
        That offers `gpus` GPUs, and shares the work with the nodes at `address` that run the same job.
        `key` is an alias of `key_file`.
        """
        key = one_key_file(key_file, key)
        if (address or listen) and not (key and certificate):
            raise ValueError("a cluster needs `key_file` and `certificate`: see `mobula admit --help`")
        if overwrite and (address or listen):
            raise ValueError("scripts that share a job would `overwrite` each other; remove the folder first")
        session = (
            None if gpus or address or listen or key or certificate else cluster_session("mobula.code.stage")
        )
        if not (session or gpus) and any(isinstance(stage, _Stage) and stage.gpus for stage in self.stages):
            raise PipelineError("a stage needs a GPU: pass the number on this host, `write_parquet(gpus=1)`")
        node = {
            "gpus": gpus,
            "address": _listed(address),
            "listen": listen,
            "key": key,
            "certificate": certificate,
        }
        limits = {"memory": parse_bytes(memory), "bad_rows_max": bad_rows_max, "piece_rows": piece_rows}
        earlier = {"overwrite": overwrite, "mix_versions": mix_versions}
        request = {"folder": os.path.expanduser(folder), "node": node, **limits, **earlier}
        answer = self._run_on(session, request) if session else self._run_alone(request)
        if "error" in answer:
            raise PipelineError(answer["error"])
        return Report(text=answer["text"], **answer["report"])

    def _run_on(self, session: Session, request: dict[str, Any]) -> Any:
        parcels: list[bytes] = []

        def send(stage: _Stage) -> dict[str, Any]:
            parcels.append(stage.packed(session.setup))
            return {"code": "", "sent": len(parcels) - 1}

        aws = [(name.lower(), value) for name, value in os.environ.items() if name.startswith("AWS_")]
        request = {**request, "pipeline": self._described(send), "directory": os.getcwd(), "aws": aws}
        try:
            return features.ask(session, "pipelines", request, parcels)
        except MobulaError as error:
            raise PipelineError(str(error)) from None

    def _run_alone(self, request: dict[str, Any]) -> Any:
        with tempfile.TemporaryDirectory(prefix="mobula-stages-") as folder:

            def write(stage: _Stage) -> dict[str, Any]:
                if not find_spec("pyarrow"):
                    raise PipelineError("stages in Python need pyarrow: run `pip install pyarrow`")
                with tempfile.NamedTemporaryFile(dir=folder, delete=False) as file:
                    file.write(stage.packed(Setup.for_this_host()))
                return {"code": file.name}

            return _run_process({**request, "pipeline": self._described(write)})

    def _described(self, code_of: Callable[[_Stage], dict[str, Any]]) -> dict[str, Any]:
        stages = [it.described(code_of(it)) if isinstance(it, _Stage) else it for it in self.stages]
        return {"source": self.source, "stages": stages}


@dataclass(frozen=True)
class _Stage:
    name: str
    # Each is called once in a process, and returns a function for tables.
    makers: tuple[Callable[[], Function], ...]
    replicas: tuple[int, int | None]
    rows: int
    gpus: float
    timeout: float
    # For each function, itself or the version that was stated for it.
    versions: tuple[Any, ...] = field(compare=False)

    def described(self, code: dict[str, Any]) -> dict[str, Any]:
        limits = {
            "replicas": self.replicas,
            "rows": self.rows,
            "gpus": self.gpus,
            "timeout_ms": round(self.timeout * 1000),
        }
        identity = {"name": self.name, "version": version_of(self.versions)}
        return {"Python": {"interpreter": sys.executable, **identity, **code, **limits}}

    def packed(self, setup: Setup) -> bytes:
        try:
            return parcel.pack(self.makers, "the stage", setup)
        except SerializationError as error:
            remedy = "create that value in the `__init__` of a class, and use `ask`"
            raise PipelineError(f"cannot send `{self.name}` to a process: {error}; {remedy}") from None


def _read(kind: str, path: Path, keep_text: str | Sequence[str] = ()) -> Pipeline:
    if not isinstance(path, (str, os.PathLike)):
        raise TypeError("expected one path: a file, a folder, or a pattern such as `sales/*.csv`")
    return Pipeline(
        {"Files": {"format": kind, "path": os.path.expanduser(path), "keep_text": _listed(keep_text)}}
    )


def _listed(texts: str | Sequence[str]) -> list[str]:
    return [texts] if isinstance(texts, str) else list(texts)


def _name_of(function: Any) -> str:
    return str(getattr(function, "__name__", type(function).__name__))


def _has_datafusion() -> bool:
    from importlib import metadata

    with suppress(metadata.PackageNotFoundError):
        return int(metadata.version("datafusion").partition(".")[0]) >= DATAFUSION_VERSION_MIN
    return False


def _run_process(request: dict[str, Any]) -> Any:
    """The node stops when its standard input closes, so it never outlives this program."""
    line = json.dumps(request, default=os.fspath)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8", **OWN_GROUP}
    output = ""
    with suppress(BrokenPipeError), subprocess.Popen([find_binary(), "pipeline"], **pipes) as node:
        assert node.stdin and node.stdout
        print(line, file=node.stdin, flush=True)
        output = node.stdout.read()
    if not output:
        raise PipelineError(
            f"`mobula pipeline` ended with status {node.returncode}; run the job again to continue"
        )
    return json.loads(output)
