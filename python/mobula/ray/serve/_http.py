"""Answers HTTP requests with Starlette, as the ingress of an application."""

from __future__ import annotations

import inspect
import json
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Any

from ..._runtime.annotations import signature_of
from ..._serving.answers import to_json

try:
    from starlette.requests import Request
    from starlette.responses import Response, StreamingResponse
except ImportError as error:
    raise ImportError(f"Ray Serve's API needs `pip install fastapi uvicorn`: {error}") from None


class _WholeRequest(Request):  # type: ignore[misc]
    """Has its body at hand, so it can be passed on to another deployment."""

    def __init__(self, scope: dict[str, Any], body: bytes, receive: Any = None) -> None:
        super().__init__(scope, *[receive] if receive else [])
        self._body = body

    def __reduce__(self) -> tuple[Any, ...]:
        return _WholeRequest, (self.scope, self._body)


async def answer(method: Callable[..., Any], scope: dict[str, Any], receive: Any, send: Any) -> None:
    """Calls a method with the request, unless it has no parameter, and sends its result."""
    request = _WholeRequest(scope, await Request(scope, receive).body(), receive)
    result = method(request) if signature_of(method).parameters else method()
    await _response(await result if inspect.iscoroutine(result) else result)(scope, receive, send)


async def started(app: Any, at_exit: Callable[[Callable[[], Any]], None]) -> Any:
    """Runs the startup of an ASGI application, or of the one that a function builds, and returns it."""
    from uvicorn import Config
    from uvicorn.lifespan.on import LifespanOn

    app = app if signature_of(app).parameters else app()
    lifespan = LifespanOn(Config(app, log_config=None, log_level="warning", proxy_headers=False, ws="none"))
    await lifespan.startup()
    if lifespan.should_exit:
        raise RuntimeError("the application has failed in its startup; its log has the traceback")
    at_exit(lifespan.shutdown)
    return lambda scope, receive, send: app({**scope, "state": lifespan.state.copy()}, receive, send)


def _response(result: Any) -> Response:
    if isinstance(result, Response):
        return result
    if isinstance(result, (Iterator, AsyncIterator)):
        return StreamingResponse(result, media_type="text/plain")
    if result is None or isinstance(result, (str, bytes)):
        return Response(result, media_type="text/plain")
    return Response(json.dumps(result, separators=(",", ":"), default=_plain), media_type="application/json")


def _plain(value: Any) -> Any:
    return dict(value) if isinstance(value, Mapping) else to_json(value)
