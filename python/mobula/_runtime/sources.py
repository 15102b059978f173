"""Makes workers run the user's own modules as their driver has them.

Functions of a module are pickled by name. A worker would read the file, which may have been edited since
or may not exist there, and it would keep the module after the driver has reloaded it. So each call names
a *snapshot* of the sources of the driver's modules, and workers import from that. Installed packages are
no part of it.
"""

from __future__ import annotations

import ast
import os
import pickle
import sys
import time
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from hashlib import blake2b
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import module_from_spec, resolve_name, spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from .._imported import find_own, is_own, keep_text, own_specs, take_text
from .frames import Buffer
from .notes import warn
from .session import Session


class Source(NamedTuple):
    path: str
    text: bytes


Snapshot = Mapping[str, Source]

# The key of the time among the snapshots of a detached actor. Earlier releases would refuse a new field.
KEPT_SINCE = b"since"
# Begins the name of a script's module that cannot have the name of its file.
RENAMED_PREFIX = "app_"


class Digest(bytes):
    """Names a snapshot. Unpickling it adopts that, before the rest of the pickle imports anything."""

    may_unload = True

    def __reduce__(self) -> tuple[Any, ...]:
        return _use, (bytes(self), self.may_unload)


class Modules:
    """What this process knows about the user's modules. It sees all imports, as the first finder."""

    def __init__(self) -> None:
        self.has_imported = True
        #: In a driver, each source with the spec of the import for which it was read.
        self.read: dict[str, tuple[object, Source]] = {}
        #: The snapshots that a driver has made, or that a worker has received.
        self.snapshots: dict[bytes, Snapshot] = {b"": {}}
        self.digest = b""
        #: In an actor, the digests in the calls of other programs. It keeps the modules of its own.
        self.foreign: set[bytes] = set()
        #: In a worker, the snapshot to import from, and the sources of the modules that it has imported.
        self.adopted: Snapshot | None = None
        self.loaded: dict[str, Source] = {}
        #: Counts how often modules were unloaded.
        self.generation = 0
        #: In the processes of a detached actor, the time at which it was started.
        self.kept_since: float | None = None
        #: In a replica, the folder of the served file, until a module that its version lacks is reported.
        self.served_folder: str | None = None

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        self.has_imported = True
        if self.kept_since is not None and name not in (self.adopted or ()):
            _warn_if_newer(name, path, self.kept_since)
        if self.served_folder is not None and name not in (self.adopted or ()):
            self._warn_if_in(self.served_folder, name, path)
        if not self.adopted:
            return None
        source, found = self.adopted.get(name), None
        if source is not None or any(other.startswith(f"{name}.") for other in self.adopted):
            found = PathFinder.find_spec(name, path)
            if source is None:
                # A package without `__init__.py`.
                return None if found else ModuleSpec(name, None, is_package=True)
        if source is None or (found and found.origin and not is_own(found.origin)):
            return None
        self.loaded[name] = source
        origin = (found and found.origin) or source.path
        return spec_from_file_location(name, origin, loader=_Loader(name, origin, source.text))

    def _warn_if_in(self, folder: str, name: str, path: Sequence[str] | None) -> None:
        base = os.path.join(folder, *name.split("."))
        if (file := find_own(name, path)) in (f"{base}.py", os.path.join(base, "__init__.py")):
            self.served_folder = None
            harm = "so an edit reaches only the replicas that start later"
            warn(f"{file} is no part of this version, {harm}: name `{name}` in an `import` statement")


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, text: bytes) -> None:
        super().__init__(name, path)
        self.text = text

    def get_code(self, fullname: str) -> CodeType:
        return compile(self.text, self.path, "exec", dont_inherit=True)


modules = Modules()
sys.meta_path.insert(0, modules)


def digest(*, may_unload: bool) -> Digest | None:
    """Returns what a call must have first in its pickle, or None if there are no such modules."""
    if modules.adopted is None and modules.has_imported:
        _take_snapshot()
    if not modules.digest:
        return None
    named = Digest(modules.digest)
    named.may_unload = may_unload
    return named


def prelude(*, may_unload: bool) -> bytes:
    """Returns opcodes that go in front of a plain pickle, and have the effect of a `digest` in it.

    Pickling and unpickling a `Digest` each import this module, which takes longer than all the rest of
    a small call. A prelude is made once, and a worker that has its snapshot skips it.
    """
    if modules.adopted is None and modules.has_imported:
        _take_snapshot()
    return _preludes(modules.digest)[may_unload]


def without_prelude(data: Buffer) -> Buffer:
    """Leaves out the prelude of a pickle if that names the snapshot in use."""
    known = _preludes(modules.digest)
    size = len(known[0])
    return memoryview(data)[size:] if size and data[:size] in known else data


def snapshot() -> Snapshot:
    """Returns the sources of the modules that the driver has imported."""
    digest(may_unload=True)
    return modules.snapshots[modules.digest]


def for_keeping(sources: Snapshot) -> dict[bytes, Any]:
    """Returns what a detached actor keeps: the latest snapshot, with the modules that it may import later."""
    return {modules.digest: sources, KEPT_SINCE: modules.kept_since or time.time()}


def keep(kept: Mapping[bytes, Any]) -> None:
    """Takes the result of `for_keeping` in a new worker."""
    modules.kept_since = kept.get(KEPT_SINCE)
    # No call names the snapshot of a driver that has imported none of its modules.
    if b"" in kept:
        modules.snapshots[b""] = kept[b""]
        adopt(kept[b""], may_unload=False)


def read_again(module: ModuleType) -> None:
    """Takes the file of a module as it is now, because its functions have been replaced without an import."""
    if module.__spec__ and module.__spec__.origin and is_own(module.__spec__.origin):
        keep_text(module.__spec__.origin)
        modules.read.pop(module.__name__, None)
        modules.has_imported = True


def adopt(sources: Snapshot, *, may_unload: bool) -> None:
    """Imports from these sources from now on. If a module differs, all of them are imported again."""
    modules.adopted = sources
    present = [name for name, spec in own_specs() if name in sources or name in modules.loaded]
    if may_unload and any(name in sources and modules.loaded.get(name) != sources[name] for name in present):
        for name in present:
            del sys.modules[name]
        modules.loaded.clear()
        modules.generation += 1


@contextmanager
def importing_from(sources: Snapshot) -> Iterator[None]:
    """Like `adopt`, for a process that afterwards takes snapshots of its own, as a driver does."""
    modules.adopted = sources
    try:
        yield
    finally:
        modules.adopted = None


def import_file(path: str) -> None:
    """Imports a script under the name of its file, as other modules of its folder would."""
    folder, name = os.path.split(os.path.splitext(path := os.path.abspath(path))[0])
    sys.path.insert(0, folder)
    # A file such as `queue.py` must not replace a module that is in use.
    name = RENAMED_PREFIX + name.replace(".", "_") if name in sys.modules or "." in name else name
    text = next((it.text for it in (modules.adopted or {}).values() if it.path == path), None)
    loader = _Loader(name, path, Path(path).read_bytes() if text is None else text)
    spec = spec_from_file_location(name, path, loader=loader)
    assert spec is not None and spec.loader is not None
    sys.modules[name] = module_from_spec(spec)
    spec.loader.exec_module(sys.modules[name])


def imports_in(tree: ast.AST, package: str | None) -> Iterator[str]:
    """The modules that some code may import, by their full names."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):
                base = resolve_name("." * node.level + (node.module or ""), package)
                yield from (base, *(f"{base}.{alias.name}" for alias in node.names))


def _use(digest: bytes, may_unload: bool) -> None:
    if digest == modules.digest or digest in modules.foreign:
        return
    if digest not in modules.snapshots:
        session = Session.current
        assert session is not None
        own = session.setup.snapshots
        found = session.ask_driver("sources", digest) if own is None else own.get(digest)
        if found is None:
            modules.foreign.add(digest)
            return
        modules.snapshots = {digest: found}
    adopt(modules.snapshots[digest], may_unload=may_unload)
    modules.digest = digest


def _warn_if_newer(name: str, path: Sequence[str] | None, since: float) -> None:
    if (file := find_own(name, path)) and os.path.exists(file) and os.path.getmtime(file) > since:
        what = f"{file} has changed since this detached actor was started, and may not fit its code"
        warnings.warn(f"{what}: import `{name}` in the driver to keep it", RuntimeWarning, stacklevel=2)


@lru_cache(maxsize=1)
def _preludes(digest: bytes) -> tuple[bytes, bytes]:
    """Returns the calls of `_use` without and with `may_unload`. They leave the stack and the memo empty."""
    if not digest:
        return b"", b""
    function = pickle.GLOBAL + f"{_use.__module__}\n{_use.__name__}\n".encode()
    begin = function + pickle.SHORT_BINBYTES + bytes([len(digest)]) + digest
    end = pickle.TUPLE2 + pickle.REDUCE + pickle.POP
    return begin + pickle.NEWFALSE + end, begin + pickle.NEWTRUE + end


def _take_snapshot() -> None:
    """Takes each source once for each import or reload, so that later edits have no effect."""
    modules.has_imported = False
    sources = {}
    for name, spec in own_specs():
        # A module that is being imported may be about to import others.
        modules.has_imported |= getattr(spec, "_initializing", False)
        with suppress(OSError):
            if modules.read.get(name, (None,))[0] is not spec:
                is_kept = isinstance(spec.loader, _Loader)
                text = spec.loader.text if is_kept else take_text(spec.origin)
                modules.read[name] = spec, Source(os.path.abspath(spec.origin), text)
            sources[name] = modules.read[name][1]
    if sources != modules.snapshots[modules.digest]:
        digest = blake2b(repr(sorted(sources.items())).encode(), digest_size=16).digest() if sources else b""
        modules.snapshots[digest] = sources
        modules.digest = digest
