"""Turns an application into the services that it needs."""

from __future__ import annotations

from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from ..._runtime.objects import ObjectRef
from ..._serving.applications import Sent
from .._objects import get, put
from .._pinned import pinning_handles
from ._deployment import Application
from ._host import Spec
from .handle import DeploymentHandle

MARK = "serve"


class Name(NamedTuple):
    """The name of a service tells any program of the cluster what it is, so nothing else has to."""

    app: str
    deployment: str
    #: For the ingress, its route prefix or an empty text. Other deployments have None.
    route: str | None

    @classmethod
    def parse(cls, service: str) -> Name | None:
        mark, *parts = map(unquote, service.split(":"))
        if mark != MARK or len(parts) not in (2, 3):
            return None
        return cls(parts[0], parts[1], parts[2] if len(parts) == 3 else None)

    @property
    def service(self) -> str:
        return ":".join([MARK, *(quote(part, safe="") for part in self if part is not None)])

    def handle(self) -> DeploymentHandle:
        return DeploymentHandle(self.deployment, self.app, self.service)


class Part(NamedTuple):
    name: Name
    #: The pickle of a `Spec`.
    spec: bytes
    #: The arguments of `mobula.serving.start`.
    settings: dict[str, Any]


class Builder:
    def __init__(self, app_name: str) -> None:
        self.app_name = app_name
        #: Each comes after the applications among its arguments.
        self.parts: dict[Application, Part] = {}

    def add(self, application: Application, route: str | None = None) -> Name:
        if application not in self.parts:
            deployment = application._deployment
            spec = Spec(
                deployment.func_or_class, application._args, application._kwargs, deployment.user_config
            )
            with pinning_handles():
                pickled = Sent(spec, deployment.name, self._reduce).data
            name = Name(self.app_name, self._unused(deployment.name), route)
            self.parts[application] = Part(name, pickled, deployment._settings())
        return self.parts[application].name

    def _unused(self, name: str) -> str:
        taken = {part.name.deployment for part in self.parts.values()}
        numbered = (f"{name}_{number}" if number else name for number in range(len(taken) + 1))
        return next(it for it in numbered if it not in taken)

    def _reduce(self, value: Any) -> Any:
        if isinstance(value, Application):
            return Name.handle, (self.add(value),)
        if isinstance(value, ObjectRef):
            # A replica can outlive this program and its objects, so it stores a copy of its own.
            return put, (get(value),)
        return None
