"""Gives the modules of `_actors` and `_runtime` the names that they have in pickles, `mobula._tasks.NAME`.

Stored states, recorded errors and the digests of code name the module of each class and function, so these
names are a stored format.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

ACTORS = (
    "actors concurrency groups handles key_host keyed monitors resident rust script_classes specs state "
    "supervisors timers"
)
RUNTIME = (
    "clock copy_on_write debugger driver env environment errors features finding frames hints inbox "
    "memory node notes objects options output parcel pickling raised reservations session signatures "
    "sources splice streams submit tensors unread waiting"
)
#: The name that a module has in pickles, by the name of its file.
PICKLED_AS = {
    **{f"mobula._actors.{name}": f"mobula._tasks.{name}" for name in ACTORS.split()},
    **{f"mobula._runtime.{name}": f"mobula._tasks.{name}" for name in RUNTIME.split()},
}
MOVED = {pickled: name for name, pickled in PICKLED_AS.items()}


class Aliases:
    """Finds a module under the name of its file and under its name in pickles."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in PICKLED_AS and (spec := PathFinder.find_spec(name, path)):
            spec.loader = RenamingLoader(spec.loader)  # type: ignore[assignment]
            return spec
        # A loader needs no base class, and importing that class would slow every start down.
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """The default module is good enough, since it is replaced."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


class RenamingLoader:
    """Runs a module under its name in pickles, which all that it defines then has as its `__module__`."""

    def __init__(self, loader: Any) -> None:
        self.loader = loader

    def create_module(self, spec: ModuleSpec) -> None:
        """Asks for the default module."""

    def exec_module(self, module: ModuleType) -> None:
        code = self.loader.get_code(module.__name__)
        module.__name__ = PICKLED_AS[module.__name__]
        sys.modules[module.__name__] = module
        try:
            exec(code, vars(module))
        except BaseException:
            # The import system forgets only the name that it was asked for.
            del sys.modules[module.__name__]
            raise
