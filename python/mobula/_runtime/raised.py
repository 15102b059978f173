"""Carries an exception from a worker to the process that waits for the result."""

from __future__ import annotations

import linecache
import os
import pickle
import re
import traceback
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from . import by_value
from .errors import RemoteTraceback, TaskError
from .frames import Buffer

# Together they fit into a message between nodes.
SUMMARY_BYTES_MAX = 4_000
TRACEBACK_BYTES_MAX = 24_000
PICKLE_BYTES_MAX = 512 << 10
# A traceback begins after the frames that only lead to the user's function.
OWN_FOLDERS = tuple(
    os.path.join(os.path.dirname(os.path.dirname(__file__)), folder)
    for folder in ("_actors", "_runtime", "_tasks", "ray")
)
FRAME_WITHOUT_SOURCE = re.compile(r'^  File "(.+)", line (\d+), in .+\n(?!    )', re.MULTILINE)


def pack(error: BaseException, task: str) -> bytes:
    frames = error.__traceback__
    while frames and os.path.dirname(frames.tb_frame.f_code.co_filename) in OWN_FOLDERS:
        frames = frames.tb_next
    summary = _shorten("".join(traceback.format_exception_only(type(error), error)), SUMMARY_BYTES_MAX)
    text = _shorten("".join(traceback.format_exception(type(error), error, frames)), TRACEBACK_BYTES_MAX)
    place = f"in {task[:200]}, process {os.getpid()} on {os.uname().nodename}"
    return pickle.dumps((summary, f"{place}\n{text}", _pickle(error, summary)), 4)


def texts(data: Buffer) -> tuple[str, str]:
    """Returns the last line and the traceback of a packed exception, without importing its class."""
    summary, text, _ = pickle.loads(data)
    return summary, with_sources(text)


def unpack(data: Buffer) -> Exception:
    summary, text, pickled = pickle.loads(data)
    error: Exception = TaskError(summary)
    with suppress(Exception):
        error = _rebuild(pickle.loads(pickled))
    error.__cause__ = RemoteTraceback(with_sources(text))
    return error


def with_sources(text: str) -> str:
    """Adds the lines of source that a traceback from another process lacks."""
    return FRAME_WITHOUT_SOURCE.sub(_add_source, text)


def _pickle(error: BaseException, summary: str) -> bytes:
    """Returns the most complete form of the exception that survives pickling."""
    # These would end the caller's program or loop instead of reporting a failure.
    if not isinstance(error, Exception) or isinstance(error, (StopIteration, StopAsyncIteration)):
        return b""
    for form in _forms(error, summary):
        with suppress(Exception):
            pickled = by_value.dumps(form, 4)
            # A constructor that formats its arguments would do so a second time.
            is_faithful = str(_rebuild(pickle.loads(pickled))) == str(error) or form is not error
            if is_faithful and len(pickled) <= PICKLE_BYTES_MAX:
                return pickled
    return b""


def _forms(error: Exception, summary: str) -> Iterator[Any]:
    yield error
    yield type(error), error.args, vars(error)
    # Half of the room is left for the arguments.
    bytes_max = PICKLE_BYTES_MAX // 2 // max(len(vars(error)), 1)
    attributes = {name: _sendable(name, value, bytes_max) for name, value in vars(error).items()}
    yield type(error), error.args, attributes
    yield type(error), (summary,), attributes
    yield type(error), (summary,), {}


def _sendable(name: str, value: Any, bytes_max: int) -> Any:
    """Returns an attribute, or a text that says why it is missing."""
    try:
        pickled = by_value.dumps(value, 4)
        if len(pickled) > bytes_max:
            return f"<`{name}` was left out of the exception: {len(pickled)} bytes are too many>"
        pickle.loads(pickled)
    except Exception as error:
        return f"<`{name}` was left out of the exception: {error}>"
    return value


def _rebuild(form: Any) -> Exception:
    if isinstance(form, Exception):
        return form
    kind, args, attributes = form
    error: Exception = kind.__new__(kind)
    error.args = args
    vars(error).update(attributes)
    return error


def _add_source(frame: re.Match[str]) -> str:
    """Workers have neither the cells of a notebook nor the files of another host."""
    line = linecache.getline(frame[1], int(frame[2])).strip()
    return f"{frame[0]}    {line}\n" if line else frame[0]


def _shorten(text: str, bytes_max: int) -> str:
    data = text.rstrip().encode(errors="backslashreplace")
    if len(data) > bytes_max:
        data = data[: bytes_max // 2] + b" [...] " + data[-bytes_max // 2 :]
    return data.decode(errors="ignore")
