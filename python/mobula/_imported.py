"""Keeps the sources of the user's own modules as they were when they were imported.

Workers get these sources, but only with the first task, by which time the files may have been edited.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

# The standard library, and this package if it runs from its sources.
INSTALLED = (os.path.dirname(os.__file__) + os.sep, os.path.dirname(__file__) + os.sep)

AUTORELOAD = "IPython.extensions.autoreload"

_texts: dict[str, bytes] = {}


class Reader:
    """A finder that reads each module of the user that is about to be imported, and leaves it to others."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name == AUTORELOAD and (spec := PathFinder.find_spec(name, path)) and spec.origin:
            from ._autoreload import Loader

            spec.loader = Loader(name, spec.origin)
            return spec
        if file := find_own(name, path):
            keep_text(file)
        return None


def start() -> None:
    """Reads the modules that have been imported so far, and later ones with their import."""
    for _, spec in own_specs():
        keep_text(spec.origin)
    sys.meta_path.insert(0, Reader())
    if AUTORELOAD in sys.modules:
        from ._autoreload import follow

        follow(sys.modules[AUTORELOAD])


def take_text(path: str) -> bytes:
    """Returns a source as of its latest import, or else as it is now. Call it once for each import."""
    if path not in _texts:
        with open(path, "rb") as file:
            return file.read()
    return _texts.pop(path)


def own_specs() -> list[tuple[str, Any]]:
    # An attribute of a lazy module would import it, and cffi's libraries only claim to be modules.
    named = ((name, it) for name, it in sys.modules.copy().items() if issubclass(type(it), ModuleType))
    specs = ((name, object.__getattribute__(module, "__dict__").get("__spec__")) for name, module in named)
    return [(name, it) for name, it in specs if getattr(it, "name", None) == name and is_own(it.origin)]


def find_own(name: str, path: Sequence[str] | None) -> str | None:
    """Returns the file that an import would read, if it is one of the user's."""
    is_standard = name in sys.stdlib_module_names
    may_be_own = any(is_own(f"{folder}/.py") for folder in path) if path else not is_standard
    spec = PathFinder.find_spec(name, path) if may_be_own else None
    return spec.origin if spec and is_own(spec.origin) else None


def is_own(path: str | None) -> bool:
    return bool(path and path.endswith(".py") and "-packages/" not in path and not path.startswith(INSTALLED))


def keep_text(path: str) -> None:
    """Reads a source for `take_text`."""
    # The import reports a file that cannot be read.
    with suppress(OSError), open(path, "rb") as file:
        _texts[path] = file.read()
