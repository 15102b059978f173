"""Runtime environments, as Mobula's `Env`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from .. import api
from ._missing import getattr_of, lacks

__getattr__ = getattr_of(__name__)


class RuntimeEnv(dict[str, Any]):
    """Has `env_vars`, `working_dir`, and `pip` or `uv`. That of `init` can also have `py_modules`."""

    def __init__(self, **fields: Any) -> None:
        super().__init__({name: value for name, value in fields.items() if value is not None})

    def to_dict(self) -> dict[str, Any]:
        return dict(self)

    def env_vars(self) -> dict[str, str]:
        return dict(self.get("env_vars", {}))

    def working_dir(self) -> str:
        return str(self.get("working_dir", ""))


def _merged(parent: Mapping[str, Any], child: Mapping[str, Any] | None) -> RuntimeEnv:
    """The fields of a child replace those of its parent, except that variables are merged."""
    merged = RuntimeEnv(**{**parent, **RuntimeEnv(**child or {})})
    if "env_vars" in merged:
        merged["env_vars"] = {**parent.get("env_vars", {}), **merged["env_vars"]}
    return merged


def _checked(runtime_env: Mapping[str, Any] | None) -> dict[str, Any]:
    """Returns the fields that are set."""
    fields = {name: value for name, value in (runtime_env or {}).items() if value}
    for name in sorted(fields.keys() - {"env_vars", "working_dir", "pip", "uv", "py_modules"}):
        raise NotImplementedError(lacks(f"runtime_env.{name}"))
    if "pip" in fields and "uv" in fields:
        raise ValueError("a `runtime_env` has either `pip` or `uv`")
    return fields


def _env_of(runtime_env: Mapping[str, Any] | None, parent: Mapping[str, Any]) -> api.Env | None:
    """Leaves out what the parent has already, since its files may be on another host."""
    fields = {name: value for name, value in _checked(runtime_env).items() if value != parent.get(name)}
    if "py_modules" in fields:
        raise NotImplementedError("only the `runtime_env` of `init` can have `py_modules`")
    folder, packages = fields.get("working_dir"), fields.get("pip") or fields.get("uv") or ()
    if "://" in str(folder) or str(folder).endswith(".zip"):
        raise NotImplementedError(f"`working_dir` must be a local folder, unlike {folder}")
    if isinstance(packages, Mapping):
        for name in sorted(it for it in packages if it != "packages" and packages[it]):
            raise NotImplementedError(lacks(f"runtime_env.pip.{name}"))
        packages = packages["packages"]
    packages, lock = ((), packages) if isinstance(packages, (str, os.PathLike)) else (packages, None)
    variables = {name: _expanded(value) for name, value in fields.get("env_vars", {}).items()}
    return api.Env(packages, lock=lock, variables=variables, folder=folder) if fields else None


def _expanded(value: Any) -> Any:
    """`Env` refuses what is no text."""
    if not isinstance(value, str):
        return value
    return re.sub(r"\$\{(\w+)\}", lambda name: os.environ.get(name[1], ""), value)
