"""Gives code a digest, by which pipelines, streams, sweeps and tasks notice that it has changed.

A pickle would not do: it differs with line numbers, with the order of sets and from process to process.
"""

from __future__ import annotations

import ast
import copyreg
import marshal
import os
import sys
import threading
from collections.abc import ItemsView, Iterable, Iterator, KeysView, ValuesView
from hashlib import blake2b
from pathlib import PurePath
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any

from . import sources
from .annotations import holds_globals
from .reach import read_globals

PLAIN = frozenset({type(None), bool, int, float, complex, str})
# `features/data/src/output/plan.rs` knows these words.
WITH_IMPORTS = " with the imports "
FORMERLY = ", in release 0.5.0 "
# Stored digests have the module of `Actor` in the place of this function.
ACTOR_DECORATOR = ("mobula._tasks.actors", "actor")
# All threads share the limit, so a second thread would raise it further, and restore the raised one.
_recursion_limit = threading.RLock()


def version_of(code: Any) -> str:
    """Covers functions and classes, the values that they use, and the sources of the user's own modules.

    Installed packages count only by name, and files that the code opens not at all.
    """
    return Digests().of_deep(code).hex()[:12]


def version_of_stage(code: Any, *, with_former: bool = False) -> str:
    """Returns the fingerprint by which pipelines and sweeps compare their code with that of stored results.

    It is like `version_of`, followed by a digest of the modules that the code imports only when it runs.
    Release 0.5.0 stored `version_of`, which since Python 3.14 covers the line of a class with annotations.
    `with_former` adds that version if the code uses such a class.
    """
    from .late_imports import with_imports

    digests = WithoutAnnotations()
    version = digests.of_deep(code).hex()[:12]
    covered = {name: digests.modules[name] for name in sorted(digests.covered)}
    codes = [value for value, _ in digests.known.values() if isinstance(value, CodeType)]
    late = [it.text for name, it in sorted(with_imports(covered, codes).items()) if name not in covered]
    if late:
        version += WITH_IMPORTS + digest(late).hex()[:12]
    if with_former and any(_is_annotate(value) for value, _ in digests.known.values()):
        version += FORMERLY + version_of(code)
    return version


def texts_in(code: Any) -> set[str]:
    """Returns the texts and paths among all that `version_of` covers."""
    texts = Texts()
    texts.of_deep(code)
    return texts.found


class Digests:
    def __init__(self) -> None:
        self.modules = sources.snapshot()
        #: The modules whose sources have counted.
        self.covered: set[str] = set()
        # The values are kept, so that no id is used twice.
        self.known: dict[int, tuple[Any, bytes]] = {}

    def of_deep(self, value: Any) -> bytes:
        # This needs several frames for each level that a pickle can have.
        with _recursion_limit:
            limit = sys.getrecursionlimit()
            sys.setrecursionlimit(6 * limit)
            try:
                return self.of(value)
            finally:
                sys.setrecursionlimit(limit)

    def of(self, value: Any) -> bytes:
        if type(value) in PLAIN:
            return digest([(hex(value) if type(value) is int else ascii(value)).encode()])
        if type(value) is FunctionType and (value.__module__, value.__name__) == ACTOR_DECORATOR:
            value = sys.modules["mobula._process.actor"]
        if id(value) not in self.known:
            # This is what a value that contains itself finds.
            self.known[id(value)] = (value, b"")
            self.known[id(value)] = (value, digest([type(value).__name__.encode(), *self.parts(value)]))
        return self.known[id(value)][1]

    def parts(self, value: Any) -> list[bytes]:
        if isinstance(value, (bytes, bytearray)):
            return [bytes(value)]
        if isinstance(value, (set, frozenset)):
            return sorted(map(self.of, value))
        if type(value) in (list, tuple):
            # Version 2 has no references, which would depend on where the values are from.
            is_plain = PLAIN.issuperset(map(type, value))
            return [marshal.dumps(value, 2)] if is_plain else [self.of(item) for item in value]
        if isinstance(value, ModuleType):
            return self.module_parts(value.__name__)
        if isinstance(value, (type, FunctionType)) and is_imported(value):
            return [value.__qualname__.encode(), *self.module_parts(value.__module__)]
        return [self.of(part) for part in contents(value)]

    def module_parts(self, name: str) -> list[bytes]:
        """Workers import such a module anew, so its source counts, and not its present variables."""
        used, pending = set(), [name]
        while pending:
            current = pending.pop()
            if current not in self.modules:
                # A package without `__init__.py`.
                pending.extend(it for it in self.modules if it.startswith(f"{current}."))
            elif current not in used:
                used.add(current)
                package = getattr(sys.modules.get(current), "__package__", None)
                pending.extend(sources.imports_in(ast.parse(self.modules[current].text), package))
        self.covered |= used
        return [name.encode(), *(self.modules[it].text for it in sorted(used))]


class WithoutAnnotations(Digests):
    def parts(self, value: Any) -> list[bytes]:
        return [] if _is_annotate(value) else super().parts(value)


class Texts(Digests):
    """Collects the texts that it passes."""

    def __init__(self) -> None:
        super().__init__()
        self.found: set[str] = set()

    def of(self, value: Any) -> bytes:
        # The items of a plain list do not come here by themselves.
        items = value if type(value) in (list, tuple) else [value]
        self.found.update(str(item) for item in items if isinstance(item, (str, PurePath)))
        return super().of(value)

    def module_parts(self, name: str) -> list[bytes]:
        parts = super().module_parts(name)
        for source in parts[1:]:
            self.of([node.value for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Constant)])
        return parts


def digest(parts: Iterable[bytes]) -> bytes:
    hasher = blake2b(digest_size=16)
    for part in parts:
        hasher.update(len(part).to_bytes(8, "little"))
        hasher.update(part)
    return hasher.digest()


def is_imported(value: type | FunctionType) -> bool:
    """Whether a worker gets this by its name, and not by its content."""
    found: Any = sys.modules.get(value.__module__) if value.__module__ != "__main__" else None
    for name in value.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is value or value.__module__ == "builtins"


def is_ambient(value: Any) -> bool:
    """Whether this is state that each process has for itself."""
    generators = [("random", "_inst"), ("numpy.random.mtrand", "_rand")]
    return value is os.environ or any(
        value is getattr(sys.modules.get(it), name, ()) for it, name in generators
    )


def contents(value: Any) -> Iterable[Any]:
    if type(value) in (dict, MappingProxyType):
        # The vectorisers of scikit-learn remember an address.
        keys = [key for key in value if not (type(key) is str and key == "_stop_words_id")]
        return [keys, [value[key] for key in keys]]
    if isinstance(value, (KeysView, ValuesView, ItemsView)):
        return [list(value)]
    if isinstance(value, CodeType):
        names = [value.co_names, value.co_varnames, value.co_freevars]
        return [value.co_code, getattr(value, "co_exceptiontable", b""), value.co_consts, *names]
    if isinstance(value, FunctionType):
        return [value.__code__, value.__defaults__, value.__kwdefaults__, vars(value), *captured(value)]
    if isinstance(value, type):
        # Other special names are bookkeeping, some of which appears only when the class is used.
        members = vars(value).items()
        own = {name: it for name, it in members if not name.startswith("__") or is_method(it)}
        return [value.__name__, value.__bases__, own]
    if isinstance(value, (staticmethod, classmethod)):
        return [value.__func__]
    if holds_globals(value):
        return [value.__forward_arg__]
    if isinstance(value, property):
        return [value.fget, value.fset]
    if "torch" in sys.modules and isinstance(value, sys.modules["torch"].Tensor):
        # The pickle of a tensor contains its address.
        return [str(value.dtype), value.detach().cpu().double().numpy()]
    return [] if is_ambient(value) else reduced(value)


def is_method(member: Any) -> bool:
    return callable(member) or isinstance(member, (staticmethod, classmethod))


def captured(function: FunctionType) -> Iterator[Any]:
    values = [function.__globals__[name] for name in sorted(read_globals(function))]
    for cell in function.__closure__ or ():
        try:
            values.append(cell.cell_contents)
        except ValueError:
            continue
    # The id of the script's process differs in each run, and is no argument.
    return (value for value in values if not (type(value) is int and value == os.getpid()))


def reduced(value: Any) -> Iterable[Any]:
    """Returns what a pickle would hold. For what cannot be pickled in the usual way, only the type counts."""
    reduce: Any = copyreg.dispatch_table.get(type(value), lambda it: it.__reduce_ex__(4))
    try:
        parts = reduce(value)
    except Exception:
        return []
    if isinstance(parts, str):
        return [parts, getattr(value, "__wrapped__", None)]
    return [list(part) if isinstance(part, Iterator) else part for part in parts]


def _is_annotate(value: Any) -> bool:
    return type(value) is FunctionType and value.__name__ == "__annotate__"
