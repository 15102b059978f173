"""The workflows, entities and streams that this process has declared, and how a node finds their code."""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from .._runtime import declared

if TYPE_CHECKING:
    from .._streams.parts import Part
    from .entities import Entity
    from .workflows import Workflow


class DeclaredStream(NamedTuple):
    module: str
    #: What the node gets, and the code to which that refers by number.
    description: dict[str, Any]
    parts: list[Part]


streams: dict[str, DeclaredStream] = {}
workflows: dict[str, Workflow[Any, Any]] = {}
entities: dict[str, Entity[Any]] = {}
#: Whether this process is a worker, whose main thread must not block.
is_worker = False
#: Whether a crash test is running code, which has no node then.
is_crash_test = False


def check_kind(kind: str, code: Callable[..., Any]) -> None:
    """Raises `ValueError` if other code has this kind. A script may be imported under its own name too."""
    if kind.startswith("mobula."):
        raise ValueError(f"kinds that begin with 'mobula.' are reserved, such as {kind!r}")
    earlier = _code().get(kind, code)
    if _identity(earlier) != _identity(code):
        raise ValueError(f"`{earlier.__name__}` and `{code.__name__}` both have the kind {kind!r}")


def declare_stream(name: str, stream: DeclaredStream) -> None:
    """Raises `ValueError` if another stream has this name."""
    if name in streams:
        modules = {streams[name].module, stream.module}
        files = {os.path.realpath(getattr(sys.modules[it], "__file__", "")) for it in modules}
        # A script may be imported under its own name too.
        if len(modules) == len(files):
            raise ValueError(f"two streams have the name {name!r}")
    streams[name] = stream


def declaring_sources() -> list[str]:
    """Returns the files and modules that have declared something."""
    sources = {_source_of(code.__module__, code.__qualname__): None for code in _code().values()}
    sources.update({_source_of(stream.module, name): None for name, stream in streams.items()})
    return list(sources)


declared.sources = declaring_sources


def _code() -> dict[str, Callable[..., Any]]:
    functions = {kind: it.function for kind, it in workflows.items() if it.function is not None}
    return {**functions, **{kind: it.cls for kind, it in entities.items()}}


def _identity(code: Callable[..., Any]) -> tuple[str, str]:
    compiled = getattr(inspect.unwrap(code), "__code__", None)
    file = compiled.co_filename if compiled else getattr(sys.modules.get(code.__module__), "__file__", "")
    return os.path.realpath(file or ""), code.__qualname__


def _source_of(module_name: str, name: str) -> str:
    module = sys.modules.get(module_name)
    file, spec = getattr(module, "__file__", None) or "", getattr(module, "__spec__", None)
    if "<locals>" in name or not os.path.isfile(file):
        raise ValueError(
            f"the node cannot import `{name.rpartition('<locals>.')[2]}`: declare it at the top of a file, "
            "and import it from there"
        )
    return str(spec.name) if spec and spec.name != "__main__" else os.path.abspath(file)
