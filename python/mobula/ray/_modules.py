"""Collects the modules that a driver sends to the workers on all hosts."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any

from .._runtime.code_archive import Code


def gathered(modules: Iterable[Any], folder: str | None) -> Code:
    """Returns the `code` for `mobula.init`, with these modules and the modules in a folder."""
    code = Code()
    if folder is not None:
        code.add_folder(os.fspath(folder))
    for module in modules:
        path = os.fspath(next(iter(getattr(module, "__path__", ())), getattr(module, "__file__", module)))
        if not (os.path.isdir(path) or path.endswith(".py")):
            raise NotImplementedError(f"`py_modules` takes modules, their files or folders, not {path}")
        code.add_module(path)
    return code
