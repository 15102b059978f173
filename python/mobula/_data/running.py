"""Runs a pipeline on the node of this program, or on one of its own.

Rows, warnings and progress come back through a named pipe; `features/data/src/python/pipe.rs` writes to it.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from .. import _clouds
from .._platform import temporary_folder
from .._runtime import features
from .._runtime.driver import cluster_session
from .._runtime.errors import MobulaError
from .._runtime.node import OWN_GROUP, find_binary, why_missing
from .._runtime.options import parse_bytes
from .._runtime.raised import with_sources
from .._runtime.session import Session
from .described import Description, PipelineError, Step, stages_in

Path = str | os.PathLike[str]
# A letter for its kind, and its content.
Frame = tuple[str, bytearray]

PIPE_BYTES = 1 << 20
# How long a pipeline that is no longer read gets to end its processes.
STOP_TIMEOUT_S = 5


@dataclass(frozen=True)
class Options:
    """What all ways of running a pipeline take. `Pipeline.write_parquet` describes them."""

    memory: int | str = "1GiB"
    bad_rows_max: float | None = None
    piece_rows: int | None = None
    gpus: int = 0
    address: str | Sequence[str] = ()
    listen: str | None = None
    key_file: Path | None = None
    certificate: Path | None = None

    def node(self) -> dict[str, Any]:
        if (self.address or self.listen) and not (self.key_file and self.certificate):
            raise ValueError("a cluster needs `key_file` and `certificate`: see `mobula admit --help`")
        address = [self.address] if isinstance(self.address, str) else list(self.address)
        return {
            "gpus": self.gpus,
            "address": address,
            "listen": self.listen,
            "key": self.key_file,
            "certificate": self.certificate,
        }


@dataclass(frozen=True)
class Run:
    source: dict[str, Any]
    steps: Sequence[Step]
    options: Options
    request: dict[str, Any]

    def answer(self) -> Any:
        with self._prepared() as (send, _):
            return _checked(send({}))

    def frames(self) -> Generator[Frame, None, Any]:
        """Yields what the node sends, and returns its answer. Closing the generator stops the pipeline."""
        with self._prepared() as (send, folder), ExitStack() as stack:
            answer: Future[Any] = Future()
            path = os.path.join(folder, "pipe")
            os.mkfifo(path)
            ended, ending = os.pipe()
            thread = threading.Thread(
                target=_fulfil, args=[answer, partial(send, {"pipe": path}), ending], daemon=True
            )
            stack.callback(os.close, ended)
            # Because it is open for writing too, the pipe does not seem to end before the node has opened it.
            pipe = os.open(path, os.O_RDWR | os.O_NONBLOCK)
            _enlarge(pipe)
            thread.start()
            stack.callback(thread.join, STOP_TIMEOUT_S)
            stack.callback(os.close, pipe)
            while (header := _read(pipe, 9, ended)) is not None:
                content = _read(pipe, int.from_bytes(header[1:], "little"), ended)
                if content is not None:
                    yield chr(header[0]), content
            return _checked(answer.result())

    @contextmanager
    def _prepared(self) -> Iterator[tuple[Callable[[dict[str, Any]], Any], str]]:
        """Yields a function that sends the request with further fields, and a folder for this run."""
        options, node = self.options, self.options.node()
        stages = list(stages_in([self.source, self.steps]))
        is_placed = any(stage.gpus or any(stage.placement.values()) for stage in stages)
        session = None if any(node.values()) else cluster_session("mobula.code.stage", is_placed)
        if not session and any(stage.placement.get("within") for stage in stages):
            raise PipelineError(
                "a job with a node of its own cannot use a reservation: leave out its options"
            )
        node["needs_gpus"] = any(stage.gpus for stage in stages)
        memory = parse_bytes(options.memory)
        limits = {"memory": memory, "bad_rows_max": options.bad_rows_max, "piece_rows": options.piece_rows}
        with temporary_folder("mobula-stages-") as folder:
            description = Description(folder, memory, session.setup if session else None)
            request = {
                **self.request,
                **limits,
                "node": node,
                "pipeline": description.of(self.source, self.steps),
            }
            send = partial(_ask_node, session, description.parcels) if session else _run_process
            yield (lambda more: send({**request, **more})), folder


def _checked(answer: Any) -> Any:
    if "error" in answer:
        raise PipelineError(with_sources(answer["error"]))
    return answer


def _fulfil(answer: Future[Any], send: Callable[[], Any], ending: int) -> None:
    try:
        answer.set_result(send())
    except BaseException as error:
        answer.set_exception(error)
    finally:
        # A child that was forked meanwhile has the pipe too, so closing it would not be enough.
        with suppress(OSError):
            os.write(ending, b".")
        os.close(ending)


def _enlarge(pipe: int) -> None:
    import fcntl

    with suppress(AttributeError, OSError):
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)


def _read(pipe: int, length: int, ended: int) -> bytearray | None:
    """Returns `None` if the request has ended before so many bytes have come."""
    content, filled, has_ended = bytearray(length), 0, False
    waiting = select.poll()
    for descriptor in (pipe, ended):
        waiting.register(descriptor, select.POLLIN)
    while filled < length:
        try:
            filled += os.readv(pipe, [memoryview(content)[filled:]])
        except BlockingIOError:
            if has_ended:
                return None
            has_ended = any(descriptor == ended for descriptor, _ in waiting.poll())
    return content


def _ask_node(session: Session, parcels: list[bytes], request: dict[str, Any]) -> Any:
    aws = [(name.lower(), value) for name, value in _clouds.variables().items()]
    try:
        return features.ask(session, "pipelines", {**request, "directory": os.getcwd(), "aws": aws}, parcels)
    except MobulaError as error:
        raise PipelineError(str(error)) from None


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
        ended = f"`mobula pipeline` ended with status {node.returncode}; run the job again to continue"
        raise PipelineError(why_missing("pipeline") or ended)
    return json.loads(output)
