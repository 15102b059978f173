"""Tells a node what it has declared; see `features/serve/src/python/declared`.

Nothing of this machine is sent to others. Each replica loads the files of its own node.
"""

from __future__ import annotations

import os
import sys
from contextlib import redirect_stdout, suppress
from typing import Any

from .._runtime import parcel, trial
from .._runtime.environment import Setup, python_version
from .._runtime.notes import note
from .._runtime.session import Session
from .deployment import Deployment
from .files import ClassFile
from .versions import Version


def declare(deployment: Deployment, request: dict[str, Any], terms: dict[str, Any]) -> None:
    """Returns at once. The node then starts the service, or joins it."""
    version = _version(request["target"])
    start = {**request["start"], "interface": version.interface, "declared": terms}
    deployment._ask({"Start": start}, version)


@trial.ending_process()
def try_import() -> None:
    """The main program that imports a service beside a running node."""
    source, _, name = sys.argv[1].rpartition(":")
    file = OwnFile(source, name, (), None)
    try:
        file.load()
    except (ImportError, NameError, SyntaxError):
        raise
    except Exception as error:
        # The running replica may have a port or a file that the module wants. The next trial decides.
        note(f"{source} cannot be imported beside the running node: {error!r}")


class OwnFile(ClassFile):
    """A file or a module in the working directory of the replica's node."""

    def load(self) -> Any:
        sys.path.insert(0, os.getcwd())
        return super().load()


class _OwnPython:
    """Arrives as the version of Python that the receiver has."""

    def __reduce__(self) -> tuple[Any, tuple[()]]:
        return python_version, ()


class _OwnVersion(Version):
    def pack(self, session: Session) -> bytes:
        python: Any = _OwnPython()
        return parcel.pack(self.code, self.name, Setup(session.setup.driver, python, None, [], b""))


def _version(target: Any) -> Version:
    if isinstance(target, list):
        return _OwnVersion(*Version.of_command(target))
    file, own = ClassFile.read(**target), OwnFile(**target, text=None)
    version = Version.of_file(file)._replace(code=own)
    if file.evident_interface() is None:
        # A replica reports why the file cannot be imported.
        with suppress(Exception, SystemExit), redirect_stdout(sys.stderr):
            version = version._replace(interface="Class" if isinstance(own.load(), type) else "Asgi")
    return _OwnVersion(*version)
