"""Makes workers follow IPython's `%autoreload`.

A full reload is an import, which Mobula sees. But IPython 9 first tries to patch the changed functions in
place, and no version knows how to update a task or an actor class. It has no hooks for either.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from importlib.machinery import SourceFileLoader
from types import ModuleType
from typing import Any

Patch = Callable[[Any, ModuleType], bool]


class Loader(SourceFileLoader):
    """Loads the extension, and then follows it."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        follow(module)


def follow(extension: ModuleType) -> None:
    """Call this once for the module of the extension."""
    getattr(extension, "UPDATE_RULES", []).append((_are_versions, _update))
    patcher: Any = getattr(extension, "DeduperReloader", None)
    if hasattr(patcher, "maybe_reload_module"):
        patcher.maybe_reload_module = _followed(patcher.maybe_reload_module)
    elif patcher is not None:
        from ._runtime.notes import note

        note("workers may miss edits with this version of IPython: use `%autoreload 2 --full`")


def _followed(patch: Patch) -> Patch:
    @wraps(patch)
    def followed(patcher: Any, module: ModuleType) -> bool:
        # A patch would miss the class or the values inside these, so such a module is reloaded in full.
        if any(map(_is_decorated, list(vars(module).values()))) or not patch(patcher, module):
            # IPython must not take the text that it has for the text that is now loaded.
            getattr(patcher, "source_by_modname", {}).pop(module.__name__, None)
            return False
        from ._runtime import sources

        sources.read_again(module)
        return True

    return followed


def _is_decorated(value: object) -> bool:
    """Whether it is what a decorator such as `mobula.task` or `ray.remote` has made."""
    return str(type(value).__module__).startswith("mobula.") and hasattr(type(value), "options")


def _are_versions(old: object, new: object) -> bool:
    if old is new or not _is_decorated(old) or not _is_decorated(new):
        return False
    kinds = {(type(it).__module__, type(it).__name__, getattr(it, "__name__", None)) for it in (old, new)}
    return len(kinds) == 1


def _update(old: object, new: object) -> None:
    """As for a plain function, a name from `from module import name` then means the new version."""
    vars(old).clear()
    vars(old).update(vars(new))
