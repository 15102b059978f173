"""Tasks and actors of Mobula in Python.

    import mobula

    @mobula.task
    def square(n):
        return n * n

    print(mobula.get([square.remote(n) for n in range(4)]))

A Python class can also be an actor of a program in Rust:

    from mobula import Actor, serve

    class Counter(Actor):
        def __init__(self, n):
            self.n = n

        def add(self, n):
            self.n += n

        def get(self):
            return self.n

    serve(Counter)

A node starts this program (`Program::python("counter.py")`), and sends it the messages of a protocol in
Rust: `Add(i64)`, `Get(Reply<i64>)`.
"""

import sys as _sys
from importlib import import_module as _import_module
from importlib.util import find_spec as _find_spec
from types import ModuleType as _ModuleType
from typing import TYPE_CHECKING, Any

from .actor import Actor, Device, batched
from .answer import Answer
from .refs import Ref
from .rights import Reply
from .run import is_started_by_node as _is_started_by_node
from .run import report_exceptions as _report_exceptions
from .run import serve
from .values import CallError, Err, Ok, Rejected, Unknown

if TYPE_CHECKING:
    from .api import *  # noqa: F403
    from .data import *  # noqa: F403

    actor: Any

__all__ = [
    "Actor",
    "Answer",
    "CallError",
    "Device",
    "Err",
    "Ok",
    "Ref",
    "Rejected",
    "Reply",
    "Unknown",
    "batched",
    "serve",
]

# The modules whose public names are also names of this package.
_LAZY = ("api", "data")


def __getattr__(name: str) -> Any:
    """Imports the rest at its first use, so that actors of Rust programs need no cloudpickle."""
    if name.isidentifier() and not name.startswith("_"):
        if _find_spec(f"{__name__}.{name}"):
            return _import_module(f"{__name__}.{name}")
        for module in map(__getattr__, _LAZY):
            if name in module.__all__:
                return globals().setdefault(name, getattr(module, name))
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    modules = _LAZY if _find_spec("cloudpickle") else ()
    return [*globals(), *(name for module in modules for name in __getattr__(module).__all__)]


class _ActorModule(_ModuleType):
    """`mobula.actor` is both the module of `Actor` and the decorator for classes."""

    def __call__(self, /, *args: Any, **options: Any) -> Any:
        from .tasks.actors import actor

        return actor(*args, **options)


_sys.modules[f"{__name__}.actor"].__class__ = _ActorModule

if _is_started_by_node():
    # Exceptions that end the program before it serves are reported, too.
    _report_exceptions()
