"""Replaces the deployments of an application, and keeps the running deployments for as long as it can."""

from __future__ import annotations

import os
from contextlib import suppress

from ... import serving
from ..._runtime.driver import current
from ..._runtime.options import DEMAND, Options
from ..._serving.deployment import Running, ServiceError
from ..._serving.settings import fingerprint
from .._program import Context, context
from ._building import Name, Part
from ._host import Host


class Rollout:
    def __init__(self, running: list[Name], obsolete: list[Name]) -> None:
        """Both are services of the application. The new version has no use for the `obsolete` services."""
        self.running, self.obsolete = running, obsolete
        self.updated: list[tuple[Running, Part]] = []
        self.started: list[Name] = []
        self.replaced: list[Name] = []
        #: The services of the earlier version that were stopped for the sake of the new version.
        self.missing: set[Name] = set()

    def run(self, parts: list[Part]) -> None:
        """Raises `ServiceError`."""
        for part in parts:
            self._deploy(part)
        for service, part in self.updated:
            service.scale(part.settings["replicas"])

    def undo(self) -> None:
        """Returns to the earlier version, except in the services that had to be started anew."""
        for service, _ in reversed(self.updated):
            # The failure of the rollout matters more.
            with suppress(ServiceError):
                service.rollback()
        # A service that keeps its new version may call them.
        if not self.replaced:
            stop(self.started)

    def _deploy(self, part: Part) -> None:
        if part.name not in self.running:
            if not _has_room(part, _fewest(part)):
                self._make_way(part, self.obsolete)
            _start(part, part.name.service)
            return self.started.append(part.name)
        service = serving.find(part.name.service, env=part.settings["env"])
        if service._token.endswith(fingerprint(part.settings)):
            service.update(Host, args=_arguments(part))
            return self.updated.append((service, part))
        if _has_room(part, 1):
            trial = f"trial-{os.urandom(4).hex()}:{part.name.service}"
            _start(part, trial, replicas=1, detached=False).stop()
        self._make_way(part, [part.name])
        if not _has_room(part, _fewest(part)):
            self._make_way(part, self.obsolete)
        _start(part, part.name.service)
        self.missing.remove(part.name)
        self.replaced.append(part.name)

    def _make_way(self, part: Part, names: list[Name]) -> None:
        if names and not _has_room(part, _fewest(part), is_free=False):
            remedy = "ask for less, or add nodes"
            raise ServiceError(f"the nodes are too small for {part.name.deployment}: {remedy}")
        self.missing.update(names)
        stop(names)


def stop(names: list[Name]) -> None:
    # The open requests of an ingress need the other deployments.
    for name in sorted(names, key=lambda name: name.route is None):
        Running(name.service).stop()


def _start(part: Part, name: str, **changes: int) -> Running:
    options = {"detached": not current().is_private, **part.settings, **changes}
    return serving.start(Host, args=_arguments(part), name=name, internal=True, **options)


def _arguments(part: Part) -> tuple[str, str, Context, bytes]:
    return part.name.app, part.name.deployment, Context(context().namespace, context().runtime_env), part.spec


def _fewest(part: Part) -> int:
    replicas = part.settings["replicas"]
    return int(replicas if isinstance(replicas, int) else replicas[0])


def _has_room(part: Part, count: int, *, is_free: bool = True) -> bool:
    # Importing this at the top would delay the start of every replica.
    from ...train.placing import fit

    needs = Options().updated(DEMAND, {name: it for name, it in part.settings.items() if name in DEMAND})
    return fit(needs, count, "free_" if is_free else "") >= count
