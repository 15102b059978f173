"""Starts a class as an HTTP service from a script. `serve/src/command/driver.rs` is the other side."""

from __future__ import annotations

import inspect
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .._errors import MobulaError
from .._tasks import features, parcel
from .._tasks.driver import current
from .._tasks.env import Env
from .._tasks.options import DEMAND, Options
from .._tasks.session import Handle
from .._tasks.signatures import Signature
from .methods import annotation_of
from .replica import public_methods

SETTINGS = (
    "allow_host compress concurrency cors drain_delay max_body queue scale_down_after start_timeout "
    "timeout tls_cert tls_key tokens"
)
FILE_SETTINGS = ("tls_cert", "tls_key", "tokens")


class ServiceError(MobulaError):
    """A service cannot be started or changed. The message has the cause."""


class Deployment:
    """A running service. It ends with `stop`, with its `with` block, or with the script."""

    def __init__(self, name: str, env: Env | None) -> None:
        #: Its name, which is unique in the cluster.
        self.name = name
        #: Where it answers, such as `http://127.0.0.1:8000`.
        self.url = ""
        self._session, self._env = current(), env
        self._stopped = Handle(self._session)

    def status(self) -> dict[str, int]:
        """Returns the numbers of `replicas`, and of requests: `open`, `waiting`, `answered`, `failed`
        and `refused`.
        """
        return dict(self._ask("Status"))

    def update(self, cls: type, *, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None) -> None:
        """Replaces the replicas one by one, without losing a request. The routes stay as they are.

        Raises `ServiceError` if the new class cannot be constructed. The old one then keeps answering.
        """
        self._ask("Update", self._packed(_described(cls, args, kwargs or {})))

    def wait(self) -> None:
        """Blocks until Ctrl-C, or until another thread calls `stop`.

        Raises `ServiceError` if the node of this program ends.
        """
        with suppress(KeyboardInterrupt):
            if self._stopped.outcome is None:
                self._session.expect(self._stopped).wait()
            if self._stopped.outcome != features.DONE:
                raise ServiceError(f"the service {self.name} has ended: {self._session.ended}")

    def stop(self) -> None:
        """Closes the port, lets open requests finish, and ends the replicas."""
        if self._stopped.outcome is None and not self._session.ended:
            self._ask("Stop")
        self._stopped.settle(features.DONE)

    def __enter__(self) -> Deployment:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"Deployment({self.name} at {self.url})"

    def _packed(self, code: Any) -> bytes:
        return parcel.pack(code, self.name, self._session.setup)

    def _ask(self, action: Any, *parcels: bytes) -> Any:
        try:
            request = {"name": self.name, "action": action}
            return features.ask(self._session, "services", request, parcels, self._env)
        except MobulaError as error:
            raise (ServiceError(str(error)) if type(error) is MobulaError else error) from None


def start(
    cls: type,
    *,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    name: str | None = None,
    replicas: int | tuple[int, int] = 1,
    listen: int | str = 8000,
    cpus: float = 0,
    gpus: float = 0,
    memory: int | str = 0,
    labels: Sequence[str] = (),
    env: Env | None = None,
    **settings: Any,
) -> Deployment:
    """Serves the public methods of `cls(*args, **kwargs)` over HTTP, and returns once they answer.

    The port is on this machine: `listen` is one on loopback, 0 for a free one, or `"HOST:PORT"`. The
    replicas run anywhere in the cluster, and each reserves `cpus`, `gpus` and `memory`. `replicas` is a
    number, or the least and the most. `settings` are further flags of `mobula serve`, such as `timeout=5`
    or `cors=["*"]`. Raises `ServiceError` if the class cannot be constructed, or if the name or the port
    is in use.
    """
    code = _described(cls, args, kwargs or {})
    demand = Options().updated(DEMAND, {"cpus": cpus, "gpus": gpus, "memory": memory, "labels": labels})
    bounds = f"{replicas}" if isinstance(replicas, int) else "{}..{}".format(*replicas)
    flags = [f"--replicas={bounds}", f"--listen={listen}", *_flags(settings)]
    deployment = Deployment(name or cls.__name__, env)
    action = {"Start": {"flags": flags, "needs": demand.demand()}}
    deployment.url = deployment._ask(action, deployment._packed(code))
    return deployment


def _described(cls: type, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    if not isinstance(cls, type):
        remedy = "leave out `@mobula.actor`, and pass its arguments as `args=`"
        raise TypeError(f"a service needs a plain class, not {cls!r}: {remedy}")
    Signature.of(cls, cls.__name__).check(args, kwargs)
    # Annotations that are texts refer to names of this script, which a replica does not have.
    annotations = {}
    for name in public_methods(cls):
        function = inspect.unwrap(getattr(cls, name))
        texts = [it for it in inspect.signature(function).parameters.values() if type(it.annotation) is str]
        if texts:
            annotations[name] = {it.name: annotation_of(it, function) for it in texts}
    return cls, args, kwargs, annotations


def _flags(settings: Mapping[str, Any]) -> Iterator[str]:
    for name, value in settings.items():
        if name not in SETTINGS.split():
            raise TypeError(f"unknown setting `{name}`: the further ones are {', '.join(SETTINGS.split())}")
        flag = f"--{name.replace('_', '-')}"
        if value is True:
            yield flag
        elif value is not None and value is not False:
            for item in value if isinstance(value, (list, tuple)) else [value]:
                yield f"{flag}={os.path.abspath(item) if name in FILE_SETTINGS else item}"
