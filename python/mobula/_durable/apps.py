"""The workflows that this process has declared, and how a node finds their code again."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any, Callable

if TYPE_CHECKING:
    from .workflows import Workflow

declared: dict[str, Workflow[Any, Any]] = {}
#: Whether a worker is importing the code, which must not start or use a node meanwhile.
is_importing = False


def flags() -> list[str]:
    """The flags with which a node imports the modules that have declared workflows."""
    if not declared:
        raise ValueError("a journal needs workflows: declare or import them before `mobula.init`")
    sources = {_source_of(it.function): None for it in declared.values() if it.function is not None}
    folders = [os.path.abspath(folder) for folder in sys.path if isinstance(folder, str)]
    return [*(f"--app={source}" for source in sources), *(f"--app-folder={it}" for it in folders)]


def check_not_importing() -> None:
    if is_importing:
        raise RuntimeError(
            "the node imports this file for its workflows, so put what starts or uses a node under "
            '`if __name__ == "__main__":`'
        )


def _source_of(function: Callable[..., Any]) -> str:
    module = sys.modules.get(function.__module__)
    file, spec = getattr(module, "__file__", None) or "", getattr(module, "__spec__", None)
    if "<locals>" in function.__qualname__ or not os.path.isfile(file):
        raise ValueError(
            f"the node cannot import the workflow `{function.__name__}`: declare it at the top of a file, "
            "and import it from there"
        )
    return str(spec.name) if spec and spec.name != "__main__" else os.path.abspath(file)
