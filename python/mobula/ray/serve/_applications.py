"""Starts, finds and ends applications.

Each deployment is an internal service, and one more service routes HTTP requests to them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from ... import serving
from ..._runtime.driver import current
from ..._runtime.notes import note
from ..._serving.deployment import Running, ServiceError
from ..._serving.replica import CONCURRENCY_MAX
from ..._serving.router import Router
from ..._serving.settings import SETTINGS
from .._missing import refuse
from .._program import context
from ._building import MARK, Builder, Name
from ._deployment import TIMEOUT_S, Application
from ._host import get_replica_context
from ._rollout import Rollout, stop
from .exceptions import RayServeException
from .handle import DeploymentHandle
from .schema import (
    ApplicationStatus,
    ApplicationStatusOverview,
    DeploymentStatus,
    DeploymentStatusOverview,
    ServeStatus,
)

ROUTER = MARK
ROUTER_HEALTH_TIMEOUT_S = 60
OF_HTTP = ["host", "port", "request_timeout_s", *SETTINGS.split()]


def start(http_options: Mapping[str, Any] | None = None, *, detached: bool = True, **others: Any) -> None:
    """Opens the port of all applications, unless it is open. By default, `run` opens 127.0.0.1:8000.

    `http_options` has `host`, `port`, `request_timeout_s`, and settings of `mobula.serving.start` such as
    `cors`. With `detached=False`, the port closes when this program ends, also on a cluster.
    """
    others.pop("logging_config", None)
    if others.get("proxy_location") == "EveryNode":
        del others["proxy_location"]
    refuse("serve.start", others, ("http_options", "detached"))
    settings = dict(http_options or {})
    refuse("HTTPOptions", settings, OF_HTTP)
    if ROUTER in _services():
        url = serving.find(ROUTER).url
        present = {"host": urlsplit(url).hostname, "port": urlsplit(url).port}
        if any(value != present.get(name) for name, value in settings.items()):
            note(f"Serve listens at {url} already, so `http_options` has no effect")
        return
    listen = f"{settings.pop('host', None) or '127.0.0.1'}:{settings.pop('port', 8000)}"
    timeout = settings.pop("request_timeout_s", None) or TIMEOUT_S
    settings = {"health_timeout": ROUTER_HEALTH_TIMEOUT_S, "concurrency": CONCURRENCY_MAX, **settings}
    settings.setdefault("timeout", timeout)
    detached = detached and not current().is_private
    serving.start(_router(_names()), name=ROUTER, listen=listen, detached=detached, **settings)


def run(
    target: Application,
    blocking: bool = False,
    name: str = "default",
    route_prefix: str | None = "/",
    logging_config: Any = None,
) -> DeploymentHandle:
    """Deploys an application in place of the application with this name, and returns the handle of its
    ingress.

    It answers HTTP requests below `route_prefix`, unless that is None. On a cluster, it outlives this
    program. With `blocking`, this returns only after Ctrl-C. Raises `RayServeException` if a replica cannot
    start.
    """
    if not isinstance(target, Application):
        raise TypeError(f"`serve.run` takes what `Deployment.bind()` returns, not {target!r}")
    before, builder = _names(), Builder(name)
    if route_prefix is not None:
        # This checks the prefix before anything starts.
        Router({route_prefix: name})
    for other in before:
        if other.app != name and route_prefix and other.route == route_prefix:
            raise RayServeException(
                f"the application {other.app} has the route prefix {route_prefix} already"
            )
    ingress = builder.add(target, route_prefix or "")
    new = [part.name for part in builder.parts.values()]
    old = [it for it in before if it.app == name and it not in new]
    rollout = Rollout([it for it in before if it in new], old)
    try:
        rollout.run(list(builder.parts.values()))
    except ServiceError as error:
        outcome = _undo(rollout, name)
        raise RayServeException(f"deploying the application {name} failed: {error}{outcome}") from None
    _retire(old, before)
    if blocking:
        serving.find(ingress.service).wait()
    return ingress.handle()


def delete(name: str, _blocking: bool = True) -> None:
    """Ends an application after its open requests, if there is one with this name."""
    before = _names()
    _retire([it for it in before if it.app == name], before)


def shutdown() -> None:
    """Closes the port, and ends all applications after their open requests."""
    if ROUTER in _services():
        serving.find(ROUTER).stop()
    stop(_names())


def status() -> ServeStatus:
    """Describes the applications of the cluster, and their deployments."""
    overview = ServeStatus()
    for name in _names():
        service = Running(name.service)._ask("Status")
        ready, fewest = service["stable"]["replicas"], service["range"][0]
        health = DeploymentStatus.HEALTHY if ready >= fewest else DeploymentStatus.UNHEALTHY
        app = overview.applications.setdefault(name.app, ApplicationStatusOverview())
        app.deployments[name.deployment] = DeploymentStatusOverview(
            health, {"RUNNING": ready} if ready else {}
        )
        if ready < fewest:
            app.status = ApplicationStatus.UNHEALTHY
            app.message = f"{name.deployment} has {ready} of at least {fewest} replicas"
    return overview


def get_app_handle(name: str) -> DeploymentHandle:
    """Returns the handle of an application's ingress. Raises `RayServeException` if there is none."""
    for it in _names():
        if it.app == name and it.route is not None:
            return it.handle()
    raise RayServeException(f"there is no application named {name}: `serve.status()` lists them")


def get_deployment_handle(deployment_name: str, app_name: str | None = None) -> DeploymentHandle:
    """Returns the handle of any deployment, by default in the application of this replica.

    Raises `RayServeException` if there is none.
    """
    app_name = get_replica_context().app_name if app_name is None else app_name
    for it in _names():
        if (it.app, it.deployment) == (app_name, deployment_name):
            return it.handle()
    raise RayServeException(f"the application {app_name} has no deployment {deployment_name}")


def _undo(rollout: Rollout, app: str) -> str:
    """Returns what has become of the application."""
    if rollout.missing:
        _retire([it for it in _names() if it.app == app], before=None)
        return "\nIts earlier version had to be stopped first, so it is down: deploy it again."
    rollout.undo()
    if new := ", ".join(name.deployment for name in rollout.replaced):
        return f"\nIts earlier version keeps serving, but with the new version of {new}."
    return "\nIts earlier version keeps serving." if rollout.running or rollout.obsolete else ""


def _retire(old: list[Name], before: list[Name] | None) -> None:
    """Routes requests to all services but the `old` services, and then stops these."""
    router = _router([name for name in _names() if name not in old])
    if ROUTER not in _services():
        stop(old)
        return start() if router.routes else None
    if before is None or router.routes != _router(before).routes:
        serving.find(ROUTER).update(router)
    stop(old)


def _router(names: list[Name]) -> Router:
    return Router({name.route: name.service for name in names if name.route})


def _names() -> list[Name]:
    return [name for name in map(Name.parse, _services()) if name]


def _services() -> list[str]:
    context()
    return list(Running("")._ask("List"))
