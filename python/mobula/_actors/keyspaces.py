"""Keeps apart the keys of classes that merely have the same name.

A class that states no `keyspace` has the keys of its own name. Each state records the module that has written
it, and such a class is refused the states of another module. Scripts often have the same name, so in a
cluster their classes must state a keyspace.
"""

from __future__ import annotations

import inspect
import os
from functools import lru_cache

from .._runtime.errors import MobulaError
from .._runtime.session import Session

SCRIPT_MODULES = ("__main__", "__mp_main__")
# Classes of scripts arrive by value, so a worker meets new ones for as long as it runs.
ORIGINS_CACHED = 256

# For each name that keys have from their class, the module and the files of the first such class.
_first_classes: dict[str, tuple[str, set[str]]] = {}


@lru_cache(ORIGINS_CACHED)
def origin_of(cls: type) -> str:
    """Returns a name for the module of a class that is the same in every directory.

    A script has that of its file.
    """
    if cls.__module__ not in SCRIPT_MODULES:
        return cls.__module__
    names = [os.path.basename(path).removesuffix(".py") for path in _files_of(cls)]
    # The file of a notebook's cell has a number, which changes with each edit.
    return names[0] if len(names) == 1 and not names[0].isdigit() else "__main__"


def check_namesakes(cls: type) -> None:
    """Raises `MobulaError` if this process has used the keys of that name for a class of another module."""
    name = cls.__qualname__
    files = _files_of(cls)
    first_module, first_files = _first_classes.setdefault(name, (cls.__module__, files))
    # A script that is also imported has its classes in two modules, but their methods in one file.
    if first_module != cls.__module__ and files != first_files:
        problem = f"{cls.__module__}.{name} would get the keys of {first_module}.{name}"
        raise MobulaError(f"{problem}: {_remedy(name)}")


def check_script(name: str, session: Session) -> None:
    """Raises `MobulaError` unless the node belongs to the script that has the class with this name."""
    if not session.has_private_node:
        raise MobulaError(
            f"the class {name} of a script must name its keys in a cluster, where other scripts may have a "
            f"class of that name: {_remedy(name)}"
        )


def check_origin(name: str, stored: str | None, own: str | None) -> None:
    """Raises `MobulaError` if another module has written a state. `own` is None for a stated keyspace."""
    if stored is None or own is None:
        return
    # A file that is run as a script, or from another root, lacks the names of its packages.
    if not (f".{stored}".endswith(f".{own}") or f".{own}".endswith(f".{stored}")):
        raise MobulaError(f"{own}.{name} would get the state of a key of {stored}.{name}: {_remedy(name)}")


def _remedy(name: str) -> str:
    option = f"`@mobula.actor(keyspace={name!r})`"
    return f"write {option} to use the keys that exist under this name, or another name for new ones"


def _files_of(cls: type) -> set[str]:
    methods = [inspect.unwrap(value) for value in vars(cls).values() if inspect.isfunction(value)]
    paths = (method.__code__.co_filename for method in methods if inspect.isfunction(method))
    # Generated methods, as of a dataclass, have no file.
    return {os.path.abspath(path) for path in paths if path.endswith(".py")}
