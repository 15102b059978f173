"""Keeps apart the keys of classes that merely have the same name.

A class that states no `keyspace` has the keys of its own name. Each state records the module that has first
written it, and such a class is refused the states of another module. Scripts often have the same name, so in
a cluster their classes must state a keyspace.
"""

from __future__ import annotations

import inspect
from functools import lru_cache
from pathlib import Path

from .._runtime.errors import MobulaError
from .._runtime.session import Session
from .._runtime.sources import RENAMED_PREFIX

# The origin of a class whose script has no file to name it, such as a notebook.
UNNAMED_SCRIPT = "__main__"
# Classes of scripts arrive by value, so a worker meets new ones for as long as it runs.
ORIGINS_CACHED = 256


def is_of_script(cls: type) -> bool:
    return cls.__module__ in ("__main__", "__mp_main__")


@lru_cache(ORIGINS_CACHED)
def origin_of(cls: type) -> str:
    """Returns a name for the module of a class that is the same in every directory.

    A script has that of its file, also where a worker has imported it under another name.
    """
    is_renamed = cls.__module__.startswith(RENAMED_PREFIX) and "." not in cls.__module__
    if not (is_of_script(cls) or is_renamed):
        return cls.__module__
    names = {_script_name(path) for path in _files_of(cls)}
    # The file of a notebook's cell has a number, which changes with each edit.
    names = {name for name in names if not name.isdigit()}
    if len(names) == 1:
        return names.pop()
    return cls.__module__ if is_renamed else UNNAMED_SCRIPT


def check_script(name: str, session: Session) -> None:
    """Raises `MobulaError` unless the node belongs to the script that has the class with this name."""
    if not session.has_private_node:
        raise MobulaError(
            f"the class {name} of a script must name its keys in a cluster, where other scripts may have a "
            f"class of that name: {_remedy(name)}"
        )


def check_origin(cls: type, own: str, stored: str) -> None:
    """Raises `MobulaError` if a state stems from another module than that of a class without a keyspace."""
    # An unnamed script may be this very one, before or after an edit.
    if is_of_script(cls) and UNNAMED_SCRIPT in (own, stored):
        return
    # A file that is run as a script, or from another root, lacks the names of its packages.
    if not (f".{stored}".endswith(f".{own}") or f".{own}".endswith(f".{stored}")):
        name = cls.__qualname__
        raise MobulaError(f"{own}.{name} would get the state of a key of {stored}.{name}: {_remedy(name)}")


def _remedy(name: str) -> str:
    option = f"`@mobula.actor(keyspace={name!r})`"
    return f"write {option} to use the keys that exist under this name, or another name for new ones"


def _script_name(path: str) -> str:
    """The `__main__.py` of a package has the name of that package."""
    file = Path(path).absolute()
    return file.parent.name if file.stem in ("__main__", "__init__") else file.stem


def _files_of(cls: type) -> set[str]:
    """Leaves out the wrappers of imported decorators, and generated methods, as of a dataclass."""
    methods = [inspect.unwrap(value) for value in vars(cls).values() if inspect.isfunction(value)]
    own = [method for method in methods if inspect.isfunction(method) and method.__module__ == cls.__module__]
    return {method.__code__.co_filename for method in own if method.__code__.co_filename.endswith(".py")}
