"""What workers take over from their driver: modules, directory, and the versions that they must match."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from typing import Any, NamedTuple

from .._platform import host_id
from .code_archive import pack_code as pack_code
from .code_archive import path_of
from .errors import VersionError

# Set for the node that a driver starts, whose workers see the same files as the driver.
DRIVER_VARIABLE = "MOBULA_DRIVER"
# Not empty for that node if no other program can join it.
PRIVATE_VARIABLE = "MOBULA_PRIVATE"


class Setup(NamedTuple):
    driver: str
    python: str
    #: None if the versions of packages may differ.
    packages: dict[str, str] | None
    path: list[str]
    #: A zip archive of modules, and of the data files of their packages.
    code: bytes
    #: Workers on this host, if there is one, also take over the path and the directory.
    host: str = ""
    directory: str = ""
    #: And these variables, which are sent only to a cluster that lies wholly on this machine.
    variables: dict[str, str] | None = None
    #: For a detached actor, which has no driver to ask: the result of `sources.for_keeping`.
    snapshots: dict[bytes, Any] | None = None

    @classmethod
    def for_this_host(cls) -> Setup:
        path = [os.path.abspath(entry) for entry in sys.path]
        return cls(os.urandom(8).hex(), python_version(), None, path, b"", host_id(), os.getcwd())

    def apply(self) -> None:
        """The node describes the `Env` of a process in the variables that begin with `MOBULA_ENV_`."""
        folder = os.environ.get("MOBULA_ENV_FOLDER")
        is_near = bool(self.host) and self.host == host_id()
        if is_near or os.environ.get(DRIVER_VARIABLE) == self.driver:
            own = [it for it in self.path if not _has_own_packages() or _is_source_folder(it)]
            sys.path[:] = dict.fromkeys(own + sys.path)
        if is_near:
            self._take_variables()
            with suppress(OSError):
                os.chdir(folder or self.directory)
        if folder:
            sys.path.insert(0, folder)
        if self.code:
            sys.path.insert(0, path_of(self.code))

    def check_python(self) -> None:
        if self.python != python_version():
            raise VersionError(_mismatch("Python", self.python, python_version()))

    def check_packages(self) -> None:
        """Compares the packages that both sides have imported."""
        if not self.packages or _has_own_packages():
            return
        for name, ours in package_versions().items():
            theirs = self.packages.get(name, ours)
            if theirs != ours:
                raise VersionError(f"{_mismatch(name, theirs, ours)}, or use `init(check_versions=False)`")

    def _take_variables(self) -> None:
        kept = {"CUDA_VISIBLE_DEVICES", *os.environ.get("MOBULA_ENV_VARIABLES", "").split("=")} & {
            *os.environ
        }
        kept |= {"CUDA_DEVICE_ORDER"} if os.environ.get("MOBULA_GPUS") else set()
        kept |= {"PATH", "PYTHONPATH", "VIRTUAL_ENV"} if _has_own_packages() else set()
        given = (self.variables or {}).items()
        os.environ.update(
            {name: it for name, it in given if name not in kept and not name.startswith("MOBULA_")}
        )


def python_version() -> str:
    return f"{sys.version_info.major}.{sys.version_info.minor}"


def package_versions() -> dict[str, str]:
    """The versions of the imported packages, without build tags such as `+cpu`.

    Mobula itself is left out, because its releases work together while a cluster is upgraded.
    """
    modules = ((name, it) for name, it in sys.modules.copy().items() if "." not in name and name != "mobula")
    versions = ((name, getattr(module, "__dict__", {}).get("__version__")) for name, module in modules)
    return {name: text.split("+")[0] for name, text in versions if isinstance(text, str) and name[0] != "_"}


def _has_own_packages() -> bool:
    return "MOBULA_ENV_PACKAGES" in os.environ


def _is_source_folder(entry: str) -> bool:
    """Whether an entry of `sys.path` has neither installed packages nor a standard library."""
    return not re.search(r"-packages($|/)|/lib(64)?/python[\d.]+($|/|zip)", entry)


def _mismatch(what: str, driver: str, worker: str) -> str:
    place = f"{sys.executable} on {os.uname().nodename}"
    return f"the driver has {what} {driver}, but the worker ({place}) has {worker}: install the same on both"
