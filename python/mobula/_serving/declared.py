"""Starts or changes a service that the nodes declare; see `features/operate/src/command/declared`.

Nothing of this machine is sent. Each replica loads the files of its own node, whose image may be another.
"""

from __future__ import annotations

import os
import sys
from typing import Any

from .._runtime import parcel
from .._runtime.environment import Setup, python_version
from .._runtime.session import Session
from .deployment import NO_SERVICE, Deployment, ServiceError
from .files import ClassFile
from .versions import Version


def apply(action: str, deployment: Deployment, request: dict[str, Any]) -> None:
    """Starts the service. If it runs already, it is updated, restarted, or for `Revive` an error."""
    version = _version(request["target"])
    if _is_running(deployment):
        if action == "Revive":
            remedy = "if it was started by hand with other settings, end it with `mobula services stop`"
            raise ServiceError(f"it runs at {deployment.url}, but not at the declared port here: {remedy}")
        if action == "Update":
            return deployment._change("Update", version)
        deployment.stop()
    deployment._start(version, request["start"])
    print(f"listening on {deployment.url}")


class OwnFile(ClassFile):
    """A file or a module in the working directory of the replica's node."""

    def load(self) -> Any:
        sys.path.insert(0, os.getcwd())
        return super().load()


class _OwnPython:
    """Arrives as the version of Python that the receiver has, so that a new image may have another."""

    def __reduce__(self) -> tuple[Any, tuple[()]]:
        return python_version, ()


class _OwnVersion(Version):
    def pack(self, session: Session) -> bytes:
        python: Any = _OwnPython()
        return parcel.pack(self.code, self.name, Setup(session.setup.driver, python, None, [], b""))


def _version(target: Any) -> Version:
    if isinstance(target, list):
        return _OwnVersion(*Version.of_command(target))
    here = Version.of_file(ClassFile.read(**target))
    return _OwnVersion(*here._replace(code=OwnFile(**target, text=None)))


def _is_running(deployment: Deployment) -> bool:
    try:
        deployment._find()
    except ServiceError as error:
        if NO_SERVICE not in str(error):
            raise
        return False
    return True
