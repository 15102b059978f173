"""Keeps the import paths of earlier releases, such as `mobula.tasks.driver`, for the modules that moved."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

PROCESS = "actor answer arrays forms log loop node pack refs rights run segments values wire"
TASKS = (
    "actors calls concurrency driver environment errors frames functions memory objects options output "
    "pickling raised session splice streams submit waiting worker"
)
MOVED = {
    **{f"mobula.{name}": f"mobula._process.{name}" for name in PROCESS.split()},
    **{f"mobula.tasks.{name}": f"mobula._tasks.{name}" for name in TASKS.split()},
    "mobula.serving_methods": "mobula._serving.methods",
    "mobula.tasks": "mobula._tasks",
    "mobula.text": "mobula._text",
}


class Aliases:
    """Finds an old name, and loads the very same module as the new name does."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        # A loader needs no base class, and importing that one would slow every start down.
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """The default module is good enough, since it is replaced."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])
