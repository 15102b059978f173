"""Lets a FastAPI application have methods of a deployment as its routes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Any

from ..._runtime.annotations import signature_of
from ._host import get_replica_context


def ingress(app: Any) -> Callable[[type], type]:
    """Lets an ASGI application answer the HTTP requests of a class, below `@serve.deployment`.

    Routes of FastAPI that are methods of the class get the replica's instance as `self`. `app` can also be a
    function without parameters, with which each replica builds its application.
    """

    def decorate(cls: type) -> type:
        if not isinstance(cls, type):
            raise ValueError("`@serve.ingress` takes a class, so it stands below `@serve.deployment`")
        owners = {base.__qualname__ for base in cls.__mro__}
        for route in _routes(app):
            if getattr(route.endpoint, "__qualname__", "").rpartition(".")[0] in owners:
                _supply_instance(route)
        names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, "__doc__": cls.__doc__}
        return type(cls.__name__, (cls,), {**names, "_ray_application": staticmethod(app)})

    return decorate


def _routes(router: Any) -> Iterator[Any]:
    for route in getattr(router, "routes", ()):
        if hasattr(route, "dependant"):
            yield route
        # Newer releases of FastAPI keep an included router instead of copying its routes.
        yield from _routes(getattr(route, "original_router", None))


def _supply_instance(route: Any) -> None:
    """FastAPI has taken `self` for a parameter of the query. This makes it a dependency instead."""
    fastapi, signature = sys.modules["fastapi"], signature_of(route.endpoint)
    if next(iter(signature.parameters), None) != "self":
        return
    first, *others = [it.replace(kind=it.KEYWORD_ONLY) for it in signature.parameters.values()]
    first = first.replace(default=fastapi.Depends(_instance), annotation=first.empty)
    route.endpoint.__signature__ = signature.replace(parameters=[first, *others])
    is_http = isinstance(route, fastapi.routing.APIRoute)
    kind = fastapi.routing.APIRoute if is_http else fastapi.routing.APIWebSocketRoute
    settings = {name: getattr(route, name) for name in signature_of(kind).parameters if hasattr(route, name)}
    if getattr(route, "stream_item_type", None):
        # FastAPI finds the type of a generator's items only if it is given no model.
        del settings["response_model"]
    kind.__init__(route, **settings)


async def _instance() -> Any:
    return get_replica_context().servable_object
