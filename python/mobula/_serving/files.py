"""A version of a class or an application: its file and its own modules, as they were at one moment.

As a program, this prints the interface of one and then its pickle, for `features/serve/src/command/local.rs`.
"""

from __future__ import annotations

import ast
import importlib
import json
import os
import pickle
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from .._runtime import sources
from .._runtime.sources import Source

# Part of the error when the guess was wrong, after which the other interface is tried.
WRONG_INTERFACE = ", and was started as "


# What `mobula serve` has read begins with this, unlike any pickle.
LOCAL_MARK = b"\n"


class ClassFile(NamedTuple):
    source: str
    name: str
    arguments: Sequence[tuple[str, str]]
    #: The content of the file, which the host of the replica may not have.
    text: bytes | None
    #: The modules of its folder that it imports.
    modules: dict[str, Source] | None = None

    @classmethod
    def read(cls, source: str, name: str, arguments: Sequence[tuple[str, str]] = ()) -> ClassFile:
        if not source.endswith(".py"):
            return cls(source, name, arguments, None, _modules_in(Path.cwd(), [source]))
        path = Path(source).resolve()
        text = path.read_bytes()
        return cls(str(path), name, arguments, text, _modules_in(path.parent, _imports(text, "")))

    @property
    def folder(self) -> str:
        return os.getcwd() if self.text is None else os.path.dirname(self.source)

    def interface(self) -> str:
        """Guesses what the name stands for. Importing the file would need its packages on this machine."""
        return self.evident_interface() or ("Class" if self.name[0].isupper() else "Asgi")

    def evident_interface(self) -> str | None:
        """Returns what the name stands for, if its statement shows that, as in `api = FastAPI()`."""
        own = (self.modules or {}).get(self.source)
        for statement in _statements(self.text or (own.text if own else b"")):
            if isinstance(statement, ast.ClassDef) and statement.name == self.name:
                return "Class"
            if isinstance(statement, ast.Assign) and isinstance(statement.value, ast.Call):
                is_instance = ast.unparse(statement.value.func).rpartition(".")[2][:1].isupper()
                if is_instance and self.name in map(ast.unparse, statement.targets):
                    return "Asgi"
        return "Asgi" if self.name in ("app", "application") else None

    def load(self) -> Any:
        """Imports the file, and returns what the name stands for."""
        if self.modules:
            sources.adopt({**(sources.modules.adopted or {}), **self.modules}, may_unload=True)
        sources.modules.served_folder = None if self.modules is None else self.folder
        found: Any = load(self.source, self.text)
        for name in self.name.split("."):
            if not hasattr(found, name):
                raise LookupError(f"{self.source} has no class {self.name}, and no such application")
            found = getattr(found, name)
        if hasattr(type(found), "remote") and hasattr(found, "__wrapped__"):
            raise TypeError(f"{self.name} is an actor or a task, not a plain class: leave out its decorator")
        return found


def load(source: str, text: bytes | None = None) -> ModuleType:
    if not source.endswith(".py"):
        return importlib.import_module(source)
    path = _copy_in_environment(Path(source).resolve(), text)
    sys.path.insert(0, str(path.parent))
    # A file such as `queue.py` must not replace a module that is in use.
    name = f"served_{path.stem}" if path.stem in sys.modules else path.stem
    module = sys.modules[name] = ModuleType(name)
    module.__file__ = str(path)
    # Cached bytecode could hide an edit that was made within the same second.
    exec(compile(path.read_bytes() if text is None else text, path, "exec", dont_inherit=True), vars(module))
    return module


def load_version(path: str) -> Any:
    """Returns what `mobula serve` has written for this machine, or what a script has sent."""
    content = Path(path).read_bytes()
    if content.startswith(LOCAL_MARK):
        # As for `python -m`, a module is looked for in the working directory.
        sys.path.insert(0, os.getcwd())
        return ClassFile(*pickle.loads(content[len(LOCAL_MARK) :]))
    # The replicas of `mobula serve` need no cloudpickle.
    from .._runtime import parcel

    return parcel.unpack(content)


def check_package() -> None:
    """Raises an exception unless this Python can run replicas. `mobula serve` asks before it starts any."""
    importlib.import_module("mobula.serving")


def _copy_in_environment(path: Path, text: bytes | None) -> Path:
    """Prefers the copy of a file that an `Env` has sent, since the data beside the original can change."""
    folder = os.environ.get("MOBULA_ENV_FOLDER")
    if not folder:
        return path
    # The folder that was sent is one of the folders above the file.
    candidates = (Path(folder, *path.parts[start:]) for start in range(1, len(path.parts)))
    copies = [copy for copy in candidates if copy.is_file()]
    # An update may bring a newer text than the environment has.
    return next((copy for copy in copies if copy.read_bytes() == text), copies[0] if copies else path)


def _modules_in(folder: Path, names: Iterator[str] | list[str]) -> dict[str, Source]:
    """Follows the import statements, also those inside functions, as far as they stay in the folder."""
    found: dict[str, Source] = {}
    wanted, seen = list(names), {""}
    while wanted:
        if (name := wanted.pop()) in seen:
            continue
        seen.add(name)
        parent, base = name.rpartition(".")[0], folder.joinpath(*name.split("."))
        wanted.append(parent)
        for path, package in [(base / "__init__.py", name), (Path(f"{base}.py"), parent)]:
            if path.is_file():
                found[name] = Source(str(path), path.read_bytes())
                wanted += _imports(found[name].text, package)
                break
    return found


def _imports(text: bytes, package: str) -> Iterator[str]:
    return (name for statement in _statements(text) for name in sources.imports_in(statement, package))


def _statements(text: bytes) -> list[ast.stmt]:
    """A replica reports a syntax error when it imports the file."""
    try:
        return ast.parse(text).body
    except (SyntaxError, ValueError):
        return []


if __name__ == "__main__":
    version = ClassFile.read(**json.loads(sys.argv[1]))
    interface = json.dumps(version.interface()).encode()
    sys.stdout.buffer.write(interface + LOCAL_MARK + pickle.dumps(tuple(version), 4))
