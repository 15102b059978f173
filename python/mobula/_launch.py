"""The first code of every process that a node starts. `cluster/python/src/process/launch.rs` calls it."""

from __future__ import annotations

import faulthandler
import os
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import FrameType, ModuleType

STANDARD_LIBRARY = os.path.dirname(os.__file__)
PACKAGE = os.path.dirname(__file__)
# By this variable, the node finds the processes that this process has started, and ends them with it (PL-4).
MARK = "MOBULA_WORKER"
IMPORT_SYSTEM = ("importlib", "_frozen_importlib")


def run(entry: str) -> None:
    """Runs `MODULE` as `python -m` does, or calls `MODULE:FUNCTION`."""
    # A crash in C code then leaves a traceback in the log.
    faulthandler.enable()
    sys.meta_path.insert(sys.meta_path.index(PathFinder), StandardLibraryFirst())
    if token := os.environ.pop("MOBULA_WORKER_TOKEN", None):
        os.environ[MARK] = f"{token}.{os.getpid()}"
    module, _, function = entry.partition(":")
    if function:
        getattr(import_module(module), function)()
    else:
        import runpy

        runpy.run_module(module, run_name="__main__")


def mark_children_of_fork() -> None:
    """Makes the processes that this fork starts end with it, and not with its parent."""
    if mark := os.environ.get(MARK):
        os.environ[MARK] = f"{mark.partition('.')[0]}.{os.getpid()}"


class StandardLibraryFirst:
    """Keeps a user's `queue.py` from replacing the module that Mobula or an installed package means (PL-1).

    The folders of the user come first on `sys.path`, as they do in a script. That order is left to the
    imports of the user's own code, which may well have a `secrets.py`.
    """

    def __init__(self) -> None:
        self.folders = [STANDARD_LIBRARY, *(it for it in sys.path if it.endswith("lib-dynload"))]

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if path is not None or not _is_library(_importing_file(sys._getframe(1))):
            return None
        spec = PathFinder.find_spec(name, self.folders)
        # A folder such as `config` in the standard library is no module.
        return spec if spec and spec.origin else None


def _importing_file(frame: FrameType) -> str:
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(IMPORT_SYSTEM):
        frame = frame.f_back
    return frame.f_code.co_filename


def _is_library(file: str) -> bool:
    return file.startswith((STANDARD_LIBRARY + os.sep, PACKAGE + os.sep, "<frozen")) or "-packages/" in file
