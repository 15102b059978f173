"""The main program of a replica of an ASGI application: uvicorn, behind `features/serve/src/sidecar`."""

from __future__ import annotations

import logging
import os
import sys
import traceback
from typing import Any

from .files import WRONG_INTERFACE, ClassFile, load_version

# `features/serve/src/python/servers.rs` asks for it.
HEALTH_PATH = "/.mobula/health"
CLIENT_HEADER = b"x-mobula-client"
# The node closes idle connections sooner, and kills this process 10 s after it has asked it to end.
KEEP_ALIVE_S, SHUTDOWN_S = 60, 5


def main(path: str, socket: str, scheme: str) -> None:
    version = load_version(path)
    app = _application(version) if isinstance(version, ClassFile) else version
    try:
        import uvicorn
    except ImportError:
        sys.exit(
            f"an ASGI application needs uvicorn: run `{sys.executable} -m pip install 'uvicorn[standard]'`"
        )
    config = uvicorn.Config(
        app,
        uds=socket,
        access_log=False,
        log_level="warning",
        workers=1,
        timeout_keep_alive=KEEP_ALIVE_S,
        timeout_graceful_shutdown=SHUTDOWN_S,
    )
    config.load()
    # Outside of uvicorn's own layers, so that it decides which clients may send `X-Forwarded-For`.
    config.loaded_app = _behind_listener(config.loaded_app, has_tls=scheme == "https")
    server = uvicorn.Server(config)
    server.run()
    if not server.started:
        sys.exit("the application has failed in its startup; its log has the traceback")


def _application(version: ClassFile) -> Any:
    try:
        app = version.load()
    except Exception as error:
        traceback.print_exc()
        # Only the last line reaches whoever has started this version.
        own = [
            it for it in traceback.extract_tb(error.__traceback__) if it.filename.startswith(version.folder)
        ]
        place = f" ({os.path.basename(own[-1].filename)}, line {own[-1].lineno})" if own else ""
        sys.exit(f"{type(error).__name__}: {error}{place}")
    if isinstance(app, type):
        sys.exit(f"{version.name} is a class{WRONG_INTERFACE}an ASGI application")
    if not callable(app):
        sys.exit(f"{version.name} is neither a class nor an ASGI application, but {type(app).__name__}")
    if hasattr(app, "wsgi_app"):
        sys.exit(
            f"{version.name} is a WSGI application: wrap it, as in `asgiref.wsgi.WsgiToAsgi({version.name})`"
        )
    if version.arguments:
        sys.exit("--arg is for the constructor of a class; give an application its settings with --env")
    return app


def _behind_listener(app: Any, *, has_tls: bool) -> Any:
    """Shows the application the client and the scheme of the listener, and answers health checks."""

    async def handle(scope: dict[str, Any], receive: Any, send: Any) -> None:
        client = _take_client(scope.get("headers", []))
        if client is not None:
            host, _, port = client.rpartition(":")
            scope["client"] = (host.strip("[]"), int(port)) if host else None
            if has_tls:
                scope["scheme"] += "s"
        elif scope.get("path") == HEALTH_PATH:
            return await _answer_check(send)
        try:
            await app(scope, receive, send)
        except Exception:
            # uvicorn would close the connection, which may have another client's request by now.
            if not getattr(getattr(send, "__self__", None), "response_complete", False):
                raise
            logging.getLogger("uvicorn.error").exception("Exception in ASGI application")

    return handle


def _take_client(headers: list[tuple[bytes, bytes]]) -> str | None:
    """Removes the header from the list. It is at the end, or nearly so."""
    for index in range(len(headers) - 1, -1, -1):
        if headers[index][0] == CLIENT_HEADER:
            return headers.pop(index)[1].decode()
    return None


async def _answer_check(send: Any) -> None:
    """An answer shows that the event loop runs, and that hung handlers have not taken all threads."""
    if (threads := sys.modules.get("anyio.to_thread")) is not None:
        await threads.run_sync(lambda: None)
    await send({"type": "http.response.start", "status": 204})
    await send({"type": "http.response.body"})


if __name__ == "__main__":
    main(*sys.argv[1:])
