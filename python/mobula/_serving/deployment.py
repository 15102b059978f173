"""Starts and changes services from a script. `features/serve/src/python/driver.rs` is the other side."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, TypeVar

from .._errors import MobulaError
from .._runtime import features
from .._runtime.driver import current, status_of
from .._runtime.env import Env
from .._runtime.notes import note
from .._runtime.options import Within
from .._runtime.session import Handle
from .files import WRONG_INTERFACE, ClassFile
from .refusals import Refusal
from .settings import FILE_SETTINGS as FILE_SETTINGS
from .settings import checked_share, fingerprint, start_request
from .versions import Target, Version

Self = TypeVar("Self", bound="Running")

KINDS = {"Class": "a class", "Asgi": "an ASGI application", "Model": "a model server"}
PORT_DEFAULT = 8000
# How often `wait` asks whether another program has stopped the service.
WAIT_INTERVAL_S = 1
# A cluster that is launched again has new keys, so this program could not join it.
CLUSTER_TIMEOUT_S = 30


class ServiceError(MobulaError):
    """A service cannot be started, found or changed. The message has the cause."""


class Running:
    """What all kinds of services have. Changes are made one at a time, and lose no request."""

    def __init__(self, name: str, env: Env | None = None) -> None:
        #: Its name, which is unique in the cluster.
        self.name = name
        self._address, self._interface = "", ""
        #: Of the classes, only an internal one has a token.
        self._token = ""
        self._session, self._env = current(), env
        self._stopped = Handle(self._session)

    def status(self, *, canary: bool = False) -> dict[str, int]:
        """Returns the numbers of `replicas`, and of requests: `open`, `waiting`, `answered`, `failed`,
        `refused`, and the `errors` among the answered ones. The replicas and requests of the `canary` are
        counted apart.

        The requests are those that have reached the node which controls the service.
        """
        status = self._ask("Status")["canary" if canary else "stable"]
        if status is None:
            raise ServiceError("the service has no canary; start one with `canary`")
        return dict(status)

    def set_canary_share(self, share: float) -> None:
        """Changes the share of the requests that the canary gets, from 0 to 1."""
        self._ask({"CanaryShare": checked_share(share)})

    def promote(self) -> None:
        """Updates the service to the version of its canary, and then stops the canary."""
        self._ask("Promote")

    def discard(self) -> None:
        """Stops the canary, if there is one, after its open requests."""
        self._ask("Discard")

    def rollback(self) -> None:
        """Returns to the version before the last update, promotion or rollback."""
        self._ask("Rollback")

    def scale(self, replicas: int | tuple[int, int]) -> None:
        """Changes the number of replicas, or the least and the most, and waits for a higher minimum.

        Raises `ServiceError` if the further replicas cannot start. The numbers then stay as they were.
        """
        bounds = (replicas, replicas) if isinstance(replicas, int) else tuple(replicas)
        if len(bounds) != 2 or not all(type(it) is int and it >= 0 for it in bounds):
            raise ValueError(f"`replicas` must be a number, or a pair such as (1, 8), not {replicas!r}")
        self._ask({"Scale": bounds})

    def wait(self) -> None:
        """Blocks until Ctrl-C, or until the service is stopped.

        Raises `ServiceError` if the node of this program ends, or if its cluster has been gone for 30 s.
        """
        with suppress(KeyboardInterrupt):
            if self._stopped.outcome is None:
                self._session.expect(self._stopped)
            last_seen = monotonic()
            while not self._stopped.wait(WAIT_INTERVAL_S):
                if self._is_gone():
                    return
                if self._session.ended or status_of(self._session)["nodes"]:
                    last_seen = monotonic()
                elif monotonic() - last_seen > CLUSTER_TIMEOUT_S:
                    raise ServiceError(f"the cluster of {self.name} has ended; start both again")
            if self._stopped.outcome != features.DONE:
                raise ServiceError(f"the service {self.name} has ended: {self._session.ended}")

    def stop(self) -> None:
        """Closes the port, lets open requests finish, and ends the replicas."""
        if self._stopped.outcome is None and not self._session.ended and not self._is_gone():
            self._ask("Stop")
        self._stopped.settle(features.DONE)

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _start(self, version: Version, start: dict[str, Any]) -> str:
        """Returns the routes, as lines for a terminal."""
        if start["is_detached"] and self._session.is_private:
            raise ServiceError(
                "a detached service needs a cluster: start one with `mobula run -- mobula node`"
            )
        try:
            started = self._ask({"Start": {**start, "interface": version.interface}}, version)
        except ServiceError as error:
            if not isinstance(version.code, ClassFile) or WRONG_INTERFACE not in str(error):
                raise
            version = version._replace(interface="Class" if version.interface == "Asgi" else "Asgi")
            started = self._ask({"Start": {**start, "interface": version.interface}}, version)
        self._address, self._interface = started["url"], version.interface
        return str(started["routes"])

    def _find(self: Self) -> Self:
        status = self._ask("Status")
        self._address, self._interface = status["url"], status["interface"]
        self._token = (status.get("token") or "") if self._interface == "Class" else ""
        return self

    def _change(self, action: features.Serialized, version: Version) -> None:
        # What a file defines is known only to the replicas, which refuse the wrong thing themselves.
        is_unknown = isinstance(version.code, ClassFile) and self._interface != "Model"
        if version.interface != self._interface and not is_unknown:
            raise ServiceError(f"{self.name} is {KINDS[self._interface]}, and each of its versions must be")
        if self._token:
            version = version._replace(interface="Class").as_internal(self._token)
        given = self._given(version)
        if dropped := [it for it in self._ask("Status").get("given", ()) if it not in given]:
            remedy = "nothing is carried over, so pass again what it still needs"
            note(f"the new version of {self.name} runs without {', '.join(dropped)}: {remedy}")
        self._ask(action, version)

    def _given(self, version: Version) -> list[str]:
        """Names what the user has passed to a version. The values may be secrets."""
        variables = [f"the variable {it}" for it in (self._env.variables if self._env else ())]
        return [*(f"the argument `{it}`" for it in version.arguments), *variables]

    def _is_gone(self) -> bool:
        try:
            self._ask("Status")
        except ServiceError as error:
            return Refusal.NO_SERVICE.matches(error, self.name)
        return False

    def _ask(self, action: features.Serialized, version: Version | None = None) -> Any:
        request: dict[str, object] = {"name": self.name, "action": action}
        if version:
            request.update(command=version.command, variables=version.variables)
            if given := self._given(version):
                request["given"] = given
        parcels = [version.pack(self._session)] if version else []
        try:
            return features.ask(self._session, "services", request, parcels, self._env)
        except MobulaError as error:
            raise (ServiceError(str(error)) if type(error) is MobulaError else error) from None


class Deployment(Running):
    """A class or an application that is served.

    It ends with `stop` or with its `with` block, and unless it is detached, with the script that started it.
    """

    _has_arguments = False

    @property
    def url(self) -> str:
        """Where it answers, such as `http://127.0.0.1:8000`."""
        return self._address

    def update(
        self, cls: Target, *, args: Sequence[Any] | None = None, kwargs: Mapping[str, Any] | None = None
    ) -> None:
        """Replaces the replicas one by one, and then the routes. Each version has its own arguments.

        Raises `ServiceError` if the new version cannot start. The old version then keeps answering.
        """
        self._change("Update", self._version(cls, args, kwargs))

    def canary(
        self,
        cls: Target,
        share: float,
        *,
        args: Sequence[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
    ) -> None:
        """Starts a second version, or replaces it. Once it is ready, it gets `share` of the requests.

        Its `status` counts from zero. End it with `promote` or `discard`.
        """
        self._change({"Canary": checked_share(share)}, self._version(cls, args, kwargs))

    def _version(self, cls: Target, args: Sequence[Any] | None, kwargs: Mapping[str, Any] | None) -> Version:
        if self._has_arguments and args is None and kwargs is None:
            remedy = "pass those of the new version, or `args=()` for none"
            raise TypeError(f"{self.name} was started with arguments, which are not carried over: {remedy}")
        return Version.of(cls, args or (), kwargs)

    def __repr__(self) -> str:
        return f"Deployment({self.name} at {self.url})"


def start(
    cls: Target,
    *,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    name: str | None = None,
    replicas: int | tuple[int, int] = 1,
    listen: int | str | None = None,
    cpus: float = 0,
    gpus: float = 0,
    memory: int | str = 0,
    labels: Sequence[str] = (),
    resources: Mapping[str, float] | None = None,
    priority: int = 0,
    within: Within | None = None,
    env: Env | None = None,
    detached: bool = False,
    internal: bool = False,
    **settings: Any,
) -> Deployment:
    """Serves the public methods of `cls(*args, **kwargs)` over HTTP, and returns once they answer.

    In place of a class, pass an ASGI application, or a text such as `"shop.py:app"` for either in a file.

    The port is on this machine: `listen` is one on loopback (8000), 0 for a free one, or `"HOST:PORT"`. The
    replicas run anywhere in the cluster, and each reserves `cpus`, `gpus`, `memory` and `resources`: `within`
    a reservation, or if need be from work with a lower `priority`. `replicas` is a number, or the least and
    the most. A `detached` service outlives this script and any node, and every node listens for it.

    An `internal` class takes no requests over HTTP. Its calls, from `mobula.service(name, internal=True)`,
    carry any values that can be pickled.

    `settings` are further flags of `mobula serve`, such as `timeout=5` or `cors=["*"]`. Raises
    `ServiceError` if the class cannot be constructed, or if the name or the port is in use.
    """
    version = Version.of(cls, args, kwargs)
    needs = dict(cpus=cpus, gpus=gpus, memory=memory, labels=labels, priority=priority, within=within)
    port = (0 if internal else PORT_DEFAULT) if listen is None else listen
    request = start_request(replicas, port, {**needs, "resources": resources or {}}, detached, settings)
    if internal:
        if listen is not None or "tokens" in settings:
            raise ValueError("an internal service takes no requests over HTTP: put a `Router` in front of it")
        # No client over HTTP learns the token, so the port answers only probes.
        request["token"] = os.urandom(32).hex() + fingerprint({**needs, "resources": resources, **settings})
        version = version.as_internal(request["token"])
    deployment = Deployment(name or version.name, env)
    deployment._has_arguments, deployment._token = bool(args or kwargs), request.get("token", "")
    deployment._start(version, request)
    return deployment


def find(name: str, *, env: Env | None = None) -> Deployment:
    """Returns a service that any script of the cluster has started, to change or stop it.

    `env` is that of the versions which this handle starts. Raises `ServiceError` if there is no such service.
    """
    return Deployment(name, env)._find()
