"""Collects the modules that a driver sends to the workers on all hosts."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from typing import Any


@contextmanager
def gathered(modules: Iterable[Any], code: str | None) -> Iterator[str]:
    """Yields a folder for `mobula.init(code=...)`, with these modules and those in the folder `code`."""
    with TemporaryDirectory() as folder:
        if code is not None:
            shutil.copytree(code, folder, dirs_exist_ok=True, ignore=_other_than_modules)
        for module in modules:
            path = os.fspath(getattr(module, "__path__", [None])[0] or getattr(module, "__file__", module))
            target = os.path.join(folder, os.path.basename(os.path.abspath(path)))
            if os.path.isdir(path):
                shutil.copytree(path, target, ignore=_other_than_modules)
            elif path.endswith(".py"):
                shutil.copy(path, target)
            else:
                raise NotImplementedError(f"`py_modules` takes modules, their files or folders, not {path}")
        yield folder


def _other_than_modules(parent: str, names: list[str]) -> list[str]:
    packages = {name for name in names if name.isidentifier() and os.path.isdir(os.path.join(parent, name))}
    return [name for name in names if name not in packages and not name.endswith(".py")]
