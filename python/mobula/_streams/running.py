"""Hands the definition of a stream to a node. `features/streams/src/python/requests.rs` is the other side."""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from traceback import walk_stack
from typing import Any

from .._durable import apps
from .._runtime import declared, parcel
from .._runtime.driver import current
from .._runtime.env import Path
from .._runtime.environment import Setup
from .._runtime.session import Session
from .._serving import deployment
from .aggregates import OwnAggregates
from .errors import StreamError
from .handles import StreamHandle, StreamStatus, ask, note_losses, note_warnings, status_of
from .marks import start_marking
from .parts import Model, Part, numbered
from .stage import Stage
from .states import annotations_in
from .typed import with_classes
from .versions import with_versions

Calls = Sequence[dict[str, Any]]


class Location:
    """A path that stays as it was given, because it names its source in the journal."""

    #: The directory of the script's node. If the script has left it, a path has to be absolute.
    directory: str | None = None

    def __init__(self, path: Path) -> None:
        self.path = os.fspath(path)

    def __fspath__(self) -> str:
        is_understood = self.directory in (None, os.getcwd()) or "://" in self.path
        return self.path if is_understood else os.path.abspath(self.path)


def run_once(source: dict[str, Any], calls: Calls) -> StreamStatus:
    if not any(
        call.keys() & {"write", "bad", "late", "archive", "ask"} for call in [*source["calls"], *calls]
    ):
        raise StreamError("the stream has no sink: run the one that `write` returns")
    with ExitStack() as services:
        definition, code = _packed(f"run-{os.urandom(4).hex()}", source, calls, services)
        status = status_of(ask({"run": {"interpreter": sys.executable, "definition": definition}}, code))
    note_warnings(status.warnings)
    note_losses(status)
    return status


def start(
    name: str, source: dict[str, Any], calls: Calls, journal: Path, key: Path | None, http: dict[str, Any]
) -> StreamHandle:
    stream = {"name": name, "http": _http(**http)}
    with ExitStack() as running:
        stream["definition"], code = _packed(name, source, calls, running)
        stored = {"journal": Location(journal), "journal_key": key and Location(key)}
        url = ask({"start": {"interpreter": sys.executable, "stream": stream, **stored}}, code)
        session, pid = current(), os.getpid()
        stopping = ExitStack()
        handle = StreamHandle(name, url, stopping)
        stopping.push(running.pop_all())
        stopping.callback(_stop, handle, session, pid)
    # The last checkpoint publishes what has been written to files.
    atexit.register(handle.stop)
    return handle


def declare(name: str, source: dict[str, Any], calls: Calls, http: dict[str, Any]) -> None:
    stream = {"name": name, "definition": _definition(name, source, calls, None), "http": _http(**http)}
    importing = (
        it.f_globals["__name__"] for it, _ in walk_stack(sys._getframe()) if it.f_code.co_name == "<module>"
    )
    apps.declare_stream(name, apps.DeclaredStream(next(importing, "__main__"), *numbered(stream)))


def _stop(handle: StreamHandle, session: Session, pid: int) -> None:
    if session.ended or os.getpid() != pid:
        return
    # A script that has never asked for the status would not see its warnings.
    with suppress(StreamError):
        handle.status()
    ask({"stop": handle.name})


def _packed(
    name: str, source: dict[str, Any], calls: Calls, services: ExitStack
) -> tuple[dict[str, Any], bytes]:
    declared.check_not_importing()
    Location.directory = ask("directory")
    definition, parts = numbered(_definition(name, source, calls, services))
    stored = [part.args[0] for part in parts if part.runner is Stage]
    stored += [cls for part in parts if part.runner is OwnAggregates for cls in part.args[0].values()]
    annotations = annotations_in(stored, {})
    setup = Setup.for_this_host()._replace(variables=dict(os.environ))
    return definition, parcel.pack((parts, annotations), "the stream", setup)


def _definition(
    name: str, source: dict[str, Any], calls: Calls, services: ExitStack | None
) -> dict[str, Any]:
    """A script starts the `services` of its classes now. The services of an app are left to its workers."""
    source, calls = with_classes(source, calls)
    for index, call in enumerate(calls):
        if join := call.get("declared", {}).get("join"):
            other = _definition(f"{name}.{index}", join["other"]._source, join["other"]._calls, services)
            calls[index] = {"declared": {"join": {**join, "other": other}}}
        elif lookup := call.get("declared", {}).get("lookup"):
            table, _ = with_classes(lookup["table"]._source, ())
            calls[index] = {"declared": {"lookup": {**lookup, "table": table}}}
        elif "model" in call.get("ask", ()):
            cls, options = call["ask"]["model"]
            options = {"name": f"{name}.{index}.{cls.__name__}", "listen": 0, **options}
            model = Part(Model, cls, options) if services is None else None
            calls[index] = {"ask": {**call["ask"], "service": options["name"], "model": model}}
            if services is not None:
                services.enter_context(deployment.start(cls, **options))
    # Marking bytes takes time, and only this sink needs it.
    has_postgres = any("postgres" in call["write"]["output"] for call in calls if "write" in call)
    marks = {"marks": Part(start_marking)} if has_postgres else {}
    return {"source": source, "calls": with_versions(calls), **marks}


def _http(listen: int | str | None = None, **files: Path | None) -> dict[str, Any] | None:
    if unknown := files.keys() - set(deployment.FILE_SETTINGS):
        raise TypeError(f"unknown setting `{min(unknown)}`: there are listen, tokens, tls_cert and tls_key")
    paths = {name: os.path.abspath(path) for name, path in files.items() if path is not None}
    tls = [paths[name] for name in ("tls_cert", "tls_key") if name in paths]
    if len(tls) == 1 or (paths and listen is None):
        raise TypeError("`tls_cert` and `tls_key` need each other, and like `tokens`, they need `listen`")
    return (
        None
        if listen is None
        else {"address": str(listen), "tokens": paths.get("tokens"), "tls": tls or None}
    )
