"""Finds the user's modules that code may import later, for fingerprints and detached actors."""

from __future__ import annotations

import dis
import os
import sys
import warnings
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import resolve_name
from pathlib import Path
from types import CodeType

from .._imported import is_own
from . import pickling
from .sources import Snapshot, Source

# A library that is installed from its checkout counts as the user's code, and may name thousands of modules.
ADDED_BYTES_MAX = 4 << 20
IMPORT_FUNCTIONS = frozenset({"import_module", "__import__"})


def completed(snapshot: Snapshot) -> Snapshot:
    """Adds what these modules import, and what the code that was sent by value imports. Nothing is run."""
    return with_imports(snapshot, filter(None, (reference() for reference in pickling.sent_code.valuerefs())))


def with_imports(snapshot: Snapshot, codes: Iterable[CodeType]) -> Snapshot:
    """Adds the user's modules that these modules and this code import, directly or not."""
    sources, room = dict(snapshot), ADDED_BYTES_MAX
    wanted = deque(name for code in codes for name in _imports(code, ""))
    wanted += (name for module in snapshot.items() for name in _imports_of_module(*module))
    #: For each name that was looked for, the folders of its submodules.
    folders: dict[str, Sequence[str]] = {"": sys.path}
    while wanted:
        for name in _with_parents(wanted.popleft()):
            if name in folders:
                continue
            spec = _find(name, folders[name.rpartition(".")[0]])
            folders[name] = list(spec.submodule_search_locations or ()) if spec else []
            source = None if name in sources else _read(spec)
            if source is not None and len(source.text) <= room:
                sources[name], room = source, room - len(source.text)
                wanted += _imports_of_module(name, source)
    return sources


def _with_parents(name: str) -> list[str]:
    parts = name.split(".")
    is_valid = all(map(str.isidentifier, parts)) and parts[0] != "__main__"
    return [".".join(parts[:end]) for end in range(1, len(parts) + 1)] if is_valid else []


def _find(name: str, folders: Sequence[str]) -> ModuleSpec | None:
    """Returns the spec of one of the user's modules, or of a package without `__init__.py`."""
    if name in sys.modules:
        spec: ModuleSpec | None = getattr(sys.modules[name], "__dict__", {}).get("__spec__")
    else:
        is_standard = name in sys.stdlib_module_names
        spec = None if is_standard else PathFinder.find_spec(name.rpartition(".")[2], folders)
    return spec if spec and (spec.origin is None or is_own(spec.origin)) else None


def _read(spec: ModuleSpec | None) -> Source | None:
    with suppress(OSError):
        if spec and spec.origin:
            return Source(os.path.abspath(spec.origin), Path(spec.origin).read_bytes())
    return None


@lru_cache(maxsize=4096)
def _imports_of_module(name: str, source: Source) -> tuple[str, ...]:
    package = name if os.path.basename(source.path) == "__init__.py" else name.rpartition(".")[0]
    # The import reports what is wrong with a module.
    with suppress(SyntaxError, ValueError), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return tuple(_imports(compile(source.text, source.path, "exec", dont_inherit=True), package))
    return ()


def _imports(code: CodeType, package: str) -> Iterator[str]:
    """Yields names that may be modules. The code of a notebook has no source, so this reads bytecode."""
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _imports(inner, package)
        elif isinstance(inner, str) and not IMPORT_FUNCTIONS.isdisjoint(code.co_names):
            yield from _absolute(inner, package)
    if dis.opmap["IMPORT_NAME"] not in code.co_code[::2]:
        return
    steps = [it for it in dis.get_instructions(code) if it.opname != "EXTENDED_ARG"]
    for level, names, step in zip(steps, steps[1:], steps[2:]):
        if step.opname == "IMPORT_NAME":
            for module in _absolute("." * level.argval + step.argval, package):
                yield from (module, *(f"{module}.{name}" for name in names.argval or ()))


def _absolute(name: str, package: str) -> list[str]:
    try:
        return [resolve_name(name, package)]
    except ImportError:
        return []
