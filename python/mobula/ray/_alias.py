"""Makes the modules of this package known under Ray's names, so that no class is loaded twice."""

from __future__ import annotations

import os
import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any

PACKAGE = "mobula.ray"
#: Has the module `ray`, and the metadata that gives its version.
FOLDER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "_path")
MODULE = os.path.join(FOLDER, "ray.py")


def install(module: ModuleType) -> None:
    """Makes the module `ray`, which is being imported, stand for this package."""
    package = sys.modules[PACKAGE]
    # `importlib.util.LazyLoader` leaves this state, and forbids a module to replace itself.
    if getattr(module.__spec__, "loader_state", None) is None:
        sys.modules["ray"] = package
    else:
        vars(module).update(__getattr__=partial(getattr, package), __dir__=partial(dir, package))
    _name_loaded_modules()
    if _Aliases not in sys.meta_path:
        sys.meta_path.insert(0, _Aliases)
    # A worker on another host has received only the module from its driver.
    if FOLDER not in sys.path:
        sys.path.insert(0, FOLDER)
    export_path()


def is_installed() -> bool:
    """Whether this program says `import ray`."""
    return _Aliases in sys.meta_path


def export_path() -> None:
    """Makes subprocesses find the module first."""
    others = [it for it in os.environ.get("PYTHONPATH", "").split(os.pathsep) if it and it != FOLDER]
    os.environ["PYTHONPATH"] = os.pathsep.join([FOLDER, *others])


class _Aliases:
    """Finds and loads the modules that importing this package has not loaded, such as `ray.tune`."""

    @classmethod
    def find_spec(cls, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        is_known = name.startswith("ray.") and find_spec(f"mobula.{name}") is not None
        return ModuleSpec(name, cls) if is_known else None  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        """The default module serves until `exec_module` replaces it."""

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        import_module(f"mobula.{module.__name__}")
        _name_loaded_modules()


def _name_loaded_modules() -> None:
    """Importing one again would hide the function of the same name, such as `util.placement_group`."""
    for name, module in sys.modules.copy().items():
        if name.startswith(f"{PACKAGE}."):
            sys.modules[name.removeprefix("mobula.")] = module
