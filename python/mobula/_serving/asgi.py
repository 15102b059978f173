"""The main program of a replica of an ASGI application: uvicorn, behind `features/serve/src/sidecar`."""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from .._process.log import RecordPrinter
from .._runtime.poison import end_if_poisoned
from .files import WRONG_INTERFACE, ClassFile, load_version

if TYPE_CHECKING:
    from .internal import Application, Message, Receive, Send

# `features/serve/src/sidecar/process.rs` asks for it.
HEALTH_PATH = "/.mobula/health"
CLIENT_HEADER = b"x-mobula-client"
# `features/serve/src/http/route.rs` removes it from the response, and counts the request under its value.
ROUTE_HEADER = b"x-mobula-route"
# The node closes idle connections sooner.
KEEP_ALIVE_S = 60
# After its background tasks, this process waits for abandoned requests, and then for its own shutdown.
SHUTDOWN_S, END_S = 5, 10
POLL_INTERVAL_S = 0.05
# Threads that work off background tasks count as stuck when none has become free for so long.
STUCK_S = 10

# One entry for each request whose handler goes on after its response.
_background: set[object] = set()
# The request whose exception is about to be logged.
_failed_request: ContextVar[str | None] = ContextVar("failed_request", default=None)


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
    _print_records()

    class Server(uvicorn.Server):  # type: ignore[misc]
        def handle_exit(self, *signal: Any) -> None:
            # Not in the event loop, which a handler may be blocking.
            stop = partial(super().handle_exit, *signal)
            threading.Thread(target=_end_after_background_tasks, args=[stop], daemon=True).start()

    server = Server(config)
    server.run()
    if not server.started:
        sys.exit("the application has failed in its startup; its log has the traceback")


def _print_records() -> None:
    """Lets the node log each record whole and with its level. The application keeps its formats."""
    logging.getLogger("uvicorn").handlers = [RecordPrinter()]
    logging.getLogger("uvicorn.error").addFilter(_name_request)
    logging.lastResort = RecordPrinter(logging.WARNING)
    handlers = logging.getLogger().handlers
    for index, handler in enumerate(handlers):
        if type(handler) is logging.StreamHandler and handler.stream in (sys.stdout, sys.stderr):
            printer = handlers[index] = RecordPrinter(handler.level)
            printer.formatter, printer.filters = handler.formatter, handler.filters


def _name_request(record: logging.LogRecord) -> bool:
    if record.exc_info:
        record.stack_info = record.stack_info or _failed_request.get()
    return True


def _end_after_background_tasks(stop: Callable[[], None]) -> None:
    """The node limits the wait for the work that handlers do after their response."""
    while _background:
        time.sleep(POLL_INTERVAL_S)
    stop()
    time.sleep(END_S)
    os._exit(1)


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


def _behind_listener(app: Application, *, has_tls: bool) -> Application:
    """Shows the application the client and the scheme of the listener, and answers health checks."""

    async def handle(scope: Message, receive: Receive, send: Send) -> None:
        client = _take_client(scope.get("headers", []))
        if client is not None:
            scope["client"] = _address(client)
            if has_tls:
                scope["scheme"] += "s"
        elif scope.get("path") == HEALTH_PATH:
            return await _answer_check(scope["query_string"], send)

        handled: list[BaseException] = []

        def send_and_note(message: Message) -> Awaitable[None]:
            if message["type"] == "http.response.start":
                # A plain 503 sheds load, and must not wait for the GPU.
                if message["status"] == 500 or (message["status"] > 500 and sys.exc_info()[1]):
                    handled.append(sys.exc_info()[1] or RuntimeError("the application has answered 500"))
                if "route" in scope:
                    # The application may use its message and its list again.
                    message = {**message, "headers": [*message.get("headers", ()), _route_header(scope)]}
            elif message["type"] == "http.response.body" and not message.get("more_body"):
                _background.add(send)
            return send(message)

        try:
            await app(scope, receive, send_and_note)
        except Exception as error:
            end_if_poisoned(error)
            if client is not None:
                _failed_request.set(_describe(scope))
            # uvicorn would close the connection, which may have another client's request by now.
            if not getattr(getattr(send, "__self__", None), "response_complete", False):
                raise
            logging.getLogger("uvicorn.error").exception("Exception in ASGI application")
        else:
            if handled:
                end_if_poisoned(handled.pop())
        finally:
            _background.discard(send)

    return handle


def _take_client(headers: list[tuple[bytes, bytes]]) -> bytes | None:
    """Removes the header from the list. It is at the end, or nearly so."""
    for index in range(len(headers) - 1, -1, -1):
        if headers[index][0] == CLIENT_HEADER:
            return headers.pop(index)[1]
    return None


@lru_cache(maxsize=1024)
def _address(client: bytes) -> tuple[str, int] | None:
    host, _, port = client.decode().rpartition(":")
    return (host.strip("[]"), int(port)) if host else None


def _route_header(scope: Message) -> tuple[bytes, bytes]:
    """Names the route that FastAPI or Starlette has chosen by its pattern, so that the names are few."""
    route = scope["route"]
    # Only this has the prefix of an included router, in later versions of FastAPI.
    if "fastapi" in scope:
        included = scope["fastapi"].get("effective_route_context")
        route = included if included and getattr(included, "original_route", None) is route else route
    path = getattr(route, "path_format", None) or "other"
    if "app_root_path" in scope and not hasattr(route, "routes"):
        # The path of a mounted application is known only with the values of its parameters.
        has_values = len(scope.get("path_params", ())) > path.count("{")
        path = ("/..." if has_values else scope["root_path"]) + path
    return _header_of(path)


@lru_cache(maxsize=1024)
def _header_of(route: str) -> tuple[bytes, bytes]:
    return ROUTE_HEADER, quote(route, safe="/{}:").encode()


def _describe(scope: Message) -> str:
    """Leaves out the query, which may hold secrets."""
    request_id = dict(scope["headers"]).get(b"x-request-id", b"").decode("ascii", "replace")
    return f"in the request {scope.get('method', 'GET')} {quote(scope['path'])}, with the id {request_id}"


class _Threads:
    """What the threads of the application were last seen to work for, and since when."""

    borrowers: frozenset[object] = frozenset()
    since = 0.0

    @classmethod
    def are_stuck(cls, use: Any) -> bool:
        if cls.borrowers != frozenset(use.borrowers):
            cls.borrowers, cls.since = frozenset(use.borrowers), time.monotonic()
        # Background tasks may occupy the threads for any time, as long as nothing else needs one.
        is_needed = use.borrowed_tokens + use.tasks_waiting > len(_background)
        is_full = use.borrowed_tokens >= use.total_tokens
        return bool(is_full and is_needed and time.monotonic() - cls.since > STUCK_S)


async def _answer_check(query: bytes, send: Send) -> None:
    """An answer shows that the event loop runs, and that requests get a thread. The node asks an application
    that has failed this whether it has `background` tasks, since it then lets these tasks finish."""
    threads = sys.modules.get("anyio.to_thread")
    if not query and threads is not None:
        if not _background:
            await threads.run_sync(lambda: None)
        while _Threads.are_stuck(threads.current_default_thread_limiter().statistics()):
            await sys.modules["anyio"].sleep(POLL_INTERVAL_S)
    await send({"type": "http.response.start", "status": 404 if query and not _background else 204})
    await send({"type": "http.response.body"})


if __name__ == "__main__":
    main(*sys.argv[1:])
