"""Places in the code of a workflow, such as `shop.py:12`, for the journal and for messages."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterable
from traceback import walk_stack, walk_tb
from types import FrameType
from typing import Any

from .._text import readable

# Frames in these places are no code of a workflow. The constructors of dataclasses are in "<string>".
LIBRARIES = (
    os.path.dirname(asyncio.__file__) + os.sep,
    os.path.dirname(os.path.dirname(__file__)) + os.sep,
    "<",
)


def here() -> str:
    return _first(walk_stack(sys._getframe()))


def of_error(error: BaseException) -> str:
    return _first(reversed(list(walk_tb(error.__traceback__))))


def of_task(task: asyncio.Task[Any]) -> str:
    """Where a task waits."""
    frames: list[tuple[FrameType, int]] = []
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append((frame, frame.f_lineno))
        coroutine = coroutine.cr_await
    return _first(reversed(frames))


def _first(frames: Iterable[tuple[FrameType, int]]) -> str:
    for frame, line in frames:
        if not frame.f_code.co_filename.startswith(LIBRARIES):
            return f"{readable(os.path.basename(frame.f_code.co_filename))}:{line}"
    return "asyncio"
