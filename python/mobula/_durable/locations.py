"""Places in the code of a workflow, such as `shop.py:12`, for the journal and for messages."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterable
from functools import cache
from traceback import walk_stack, walk_tb
from types import FrameType
from typing import Any

from .._text import readable
from .loop import running_owner

# Frames in these places are no code of a workflow. The constructors of dataclasses are in "<string>".
RUNTIME = (
    os.path.dirname(asyncio.__file__) + os.sep,
    os.path.dirname(os.path.dirname(__file__)) + os.sep,
    "<",
)
STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
PACKAGE_FOLDERS = {"site-packages", "dist-packages"}

Frames = Iterable[tuple[FrameType, int]]


def here() -> str:
    """A framework may reach its steps in tasks of its own, so the main task is searched too."""
    if place := _own(walk_stack(sys._getframe())):
        return place
    main = getattr(running_owner(), "main", None)
    return (main and _own(_frames_of(main))) or _first(list(walk_stack(sys._getframe())))


def of_error(error: BaseException) -> str:
    return _first(list(walk_tb(error.__traceback__))[::-1])


def of_task(task: asyncio.Task[Any]) -> str:
    """Where a task waits."""
    return _first(_frames_of(task))


@cache
def is_library(file: str) -> bool:
    """Whether a file belongs to Python, to Mobula or to an installed package."""
    is_installed = not PACKAGE_FOLDERS.isdisjoint(file.split(os.sep))
    return is_installed or file.startswith((*RUNTIME, STANDARD_LIBRARY))


def _frames_of(task: asyncio.Task[Any]) -> list[tuple[FrameType, int]]:
    """The innermost comes first."""
    frames: list[tuple[FrameType, int]] = []
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append((frame, frame.f_lineno))
        coroutine = coroutine.cr_await
    return frames[::-1]


def _own(frames: Frames) -> str | None:
    for frame, line in frames:
        if not is_library(file := frame.f_code.co_filename):
            return _place(file, line)
    return None


def _first(frames: list[tuple[FrameType, int]]) -> str:
    """The program may itself be an installed package."""
    places = ((frame.f_code.co_filename, line) for frame, line in frames)
    return _own(frames) or next((_place(*it) for it in places if not it[0].startswith(RUNTIME)), "asyncio")


def _place(file: str, line: int) -> str:
    return f"{readable(os.path.basename(file))}:{line}"
