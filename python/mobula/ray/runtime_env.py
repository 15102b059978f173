"""Runtime environments, as Mobula's `Env`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from importlib import import_module
from typing import Any

from .. import api
from ._missing import getattr_of, lacks

__getattr__ = getattr_of(__name__)

_FIELDS = frozenset({"env_vars", "excludes", "pip", "py_modules", "uv", "working_dir"})
_HOOK = "worker_process_setup_hook"
# They say when and how patiently Ray installs an environment, and not what is in it.
_WITHOUT_EFFECT = frozenset({"config", "pip_check", "pip_version", "uv_check", "uv_version"})

#: The setup hooks that this worker has run.
_hooks_run: set[str] = set()


class RuntimeEnv(dict[str, Any]):
    """Has `env_vars`, `working_dir`, `excludes`, and `pip` or `uv`; that of `init` also `py_modules`."""

    def __init__(self, **fields: Any) -> None:
        super().__init__({name: value for name, value in fields.items() if value is not None})

    def to_dict(self) -> dict[str, Any]:
        return dict(self)

    def env_vars(self) -> dict[str, str]:
        return dict(self.get("env_vars", {}))

    def working_dir(self) -> str:
        return str(self.get("working_dir", ""))


class RuntimeEnvConfig(dict[str, Any]):
    """The field `config`, which has no effect: an environment is installed when work first needs it."""


def _merged(parent: Mapping[str, Any], child: Mapping[str, Any] | None) -> RuntimeEnv:
    """The fields of a child replace those of its parent, except that variables are merged."""
    merged = RuntimeEnv(**{**parent, **RuntimeEnv(**child or {})})
    if "env_vars" in merged:
        merged["env_vars"] = {**parent.get("env_vars", {}), **merged["env_vars"]}
    return merged


def _checked(runtime_env: Mapping[str, Any] | None) -> dict[str, Any]:
    """Returns the fields that are set and that an `Env` has."""
    fields = {name: value for name, value in (runtime_env or {}).items() if value}
    for name in sorted(fields.keys() - _FIELDS - {_HOOK, "config"}):
        raise NotImplementedError(lacks(f"runtime_env.{name}"))
    if "pip" in fields and "uv" in fields:
        raise ValueError("a `runtime_env` has either `pip` or `uv`")
    return {name: fields[name] for name in fields.keys() & _FIELDS}


def _run_setup_hook(runtime_env: Mapping[str, Any]) -> None:
    """The hook is a function, or its name such as `"package.module.function"`."""
    hook = runtime_env.get(_HOOK)
    name = hook if isinstance(hook, str) else getattr(hook, "__qualname__", type(hook).__name__)
    if hook and name not in _hooks_run:
        module, _, function = name.rpartition(".")
        (getattr(import_module(module), function) if isinstance(hook, str) else hook)()
        _hooks_run.add(name)


def _env_of(runtime_env: Mapping[str, Any] | None, parent: Mapping[str, Any]) -> api.Env | None:
    """Leaves out what the parent has already, since its files may be on another host."""
    given = _checked(runtime_env)
    fields = {name: value for name, value in given.items() if value != parent.get(name)}
    if not fields:
        return None
    if "py_modules" in fields:
        raise NotImplementedError("only the `runtime_env` of `init` can have `py_modules`")
    if "excludes" in fields and "working_dir" not in given:
        raise ValueError("`excludes` needs a `working_dir` in the same `runtime_env`")
    # With other patterns, the folder of the parent is a different one.
    folder = given["working_dir"] if fields.keys() & {"working_dir", "excludes"} else None
    packages, lock = _packages_and_lock(fields.get("pip") or fields.get("uv") or ())
    env = api.Env(
        packages,
        lock=lock,
        keep_installed=bool(packages or lock),
        variables={name: _expanded(value) for name, value in fields.get("env_vars", {}).items()},
        folder=_local(folder),
        exclude=_excludes(_merged(parent, runtime_env)) if folder else (),
        gitignore=False if folder else None,
    )
    env._ignore_files = _ignore_files() if folder else ()
    return env


def _packages_and_lock(field: Any) -> tuple[Any, Any]:
    """The field `pip` or `uv` is a list of requirements or their file, or has either as `packages`."""
    if isinstance(field, Mapping):
        for name in sorted(it for it in field if it not in {"packages", *_WITHOUT_EFFECT} and field[it]):
            raise NotImplementedError(lacks(f"runtime_env.pip.{name}"))
        field = field["packages"]
    return ((), field) if isinstance(field, (str, os.PathLike)) else (field, None)


def _local(folder: Any) -> Any:
    if "://" in str(folder) or str(folder).endswith(".zip"):
        raise NotImplementedError(f"`working_dir` must be a local folder, unlike {folder}")
    return folder


def _excludes(runtime_env: Mapping[str, Any]) -> list[str]:
    patterns = runtime_env.get("excludes", [])
    if not isinstance(patterns, (list, tuple)):
        raise TypeError(f"`excludes` must be a list of patterns, not {patterns!r}")
    # Ray accepts these, although they match nothing. `Env` would refuse them.
    return [it for it in patterns if not str(it).startswith(("./", "../"))]


def _ignore_files() -> list[str]:
    """Returns the names of the files whose patterns Ray leaves out of a `working_dir`."""
    skips_gitignore = os.environ.get("RAY_RUNTIME_ENV_IGNORE_GITIGNORE") == "1"
    return [".rayignore"] if skips_gitignore else [".gitignore", ".rayignore"]


def _expanded(value: Any) -> Any:
    """`Env` refuses what is no text."""
    if not isinstance(value, str):
        return value
    return re.sub(r"\$\{(\w+)\}", lambda name: os.environ.get(name[1], ""), value)
