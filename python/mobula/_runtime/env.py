"""The packages, variables and files that follow code to the nodes that run it."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any

from .frames import Request
from .notes import note
from .session import Handle, Session

Path = str | os.PathLike[str]

FIELDS = ("packages", "lock", "variables", "folder", "exclude", "gitignore", "keep_installed")

#: The warnings that this process has shown. A loop may define the same environment again and again.
_shown: set[str] = set()


class Env:
    """An environment for a whole program, a task, an actor or a service.

        mobula.init(env=mobula.Env(packages=["torch==2.9"], variables={"MODE": "fast"}, folder="."))
        train.options(env=mobula.Env(lock="uv.lock")).remote()

    `packages` are requirements as for `pip install`, or paths of wheels. `lock` is a `uv.lock`, a
    `pylock.toml` or a file of requirements. With either, the code sees only those packages, which `uv`
    installs once for each host. With `keep_installed`, they add to the packages that the node has.

    A copy of `folder` is the working directory, and first on `sys.path`. It lacks Mobula's key files, and
    what the patterns in `exclude` match, which are written as in `.gitignore`. What Git ignores, also
    because of a `.gitignore` above the folder, is sent with a warning; `gitignore=True` leaves it out, and
    False sends it silently.

    What an environment leaves out comes from that of the program, and their variables are merged. The
    files are read at its first use. Work whose packages cannot be installed raises `EnvError`.
    """

    # An `Env` that an earlier release has pickled lacks these.
    exclude: Sequence[str] = ()
    gitignore: bool | None = None
    keep_installed: bool = False
    #: The names of the files whose patterns `mobula.ray` leaves out.
    _ignore_files: Sequence[str] = ()

    def __init__(
        self,
        packages: str | Sequence[Path] = (),
        *,
        lock: Path | None = None,
        variables: Mapping[str, str] | None = None,
        folder: Path | None = None,
        exclude: str | Sequence[str] = (),
        gitignore: bool | None = None,
        keep_installed: bool = False,
    ) -> None:
        self.packages = [_package(it) for it in ([packages] if isinstance(packages, str) else packages)]
        self.lock = None if lock is None else _existing(lock, "file")
        self.variables = dict(variables or {})
        self.folder = None if folder is None else _existing(folder, "folder")
        self.exclude = [_pattern(it) for it in ([exclude] if isinstance(exclude, str) else exclude)]
        self.gitignore = None if gitignore is None else bool(gitignore)
        self.keep_installed = bool(keep_installed)
        self._check()
        self._defined: Handle | None = None

    def __repr__(self) -> str:
        # The values of variables may be secrets.
        parts = {**{name: getattr(self, name) for name in FIELDS}, "variables": list(self.variables)}
        return f"Env({', '.join(f'{name}={value!r}' for name, value in parts.items() if value)})"

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_defined": None}

    def _check(self) -> None:
        for name, value in self.variables.items():
            if not isinstance(name, str) or not isinstance(value, str):
                raise TypeError(f"the names and values of `variables` must be strings: {name!r}: {value!r}")
            if not name or "=" in name or "\0" in name + value:
                raise ValueError(f"{name!r} cannot be an environment variable with this value")
        if self.folder is None and (self.exclude or self.gitignore is not None):
            raise ValueError("`exclude` and `gitignore` need a `folder`")
        if self.keep_installed and not self.packages and self.lock is None:
            raise ValueError("`keep_installed` needs `packages` or `lock`")

    def _recipe(self) -> dict[str, Any]:
        return {**{name: getattr(self, name) for name in FIELDS}, "ignore_files": self._ignore_files}


def number_of(env: Env | None, session: Session) -> int:
    """Returns the number under which the node has an environment, or 0 for that of the process."""
    if env is None:
        return 0
    if env._defined is None or env._defined.session is not session:
        env._defined = _define(session, env._recipe(), is_default=False)
    return env._defined.number


def set_default(env: Env | None, inherited: str | None, session: Session) -> None:
    """Sets the environment of a program, on top of the environment that its job has from `mobula submit`."""
    if env is not None or inherited is not None:
        _define(session, {**(env or Env())._recipe(), "inherited": inherited}, is_default=True)


def _define(session: Session, recipe: dict[str, Any], *, is_default: bool) -> Handle:
    request = session.ask(Request.ENVIRONMENT, json.dumps(recipe).encode(), argument=int(is_default))
    for warning in json.loads(bytes(request.answer()[0])):
        if warning not in _shown:
            _shown.add(warning)
            note(warning)
    return request


def _pattern(pattern: object) -> str:
    if not isinstance(pattern, str):
        raise TypeError(f"a pattern of files to leave out must be a string, not {pattern!r}")
    if len(pattern.splitlines()) > 1 or pattern.startswith(("./", "../")):
        raise ValueError(f"{pattern!r} would match nothing: write one line of `.gitignore`, such as '/data'")
    return pattern


def _package(package: Path) -> str:
    text = os.fspath(package).strip()
    if text.endswith(".whl") and "://" not in text:
        return _existing(text, "file")
    if not text or text.startswith(("-", ".", "/")):
        raise ValueError(f"{text!r} is neither a requirement nor a wheel: pass a file of them as `lock=`")
    return text


def _existing(path: Path, kind: str) -> str:
    absolute = os.path.abspath(os.path.expanduser(path))
    if not (os.path.isdir if kind == "folder" else os.path.isfile)(absolute):
        raise FileNotFoundError(f"the environment needs the {kind} {absolute}, which does not exist")
    return absolute
