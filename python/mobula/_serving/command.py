"""The main program of `mobula serve` and `mobula llm` on a cluster; see `features/serve/src/command`."""

from __future__ import annotations

import json
import os
import shlex
import signal
import sys
import threading
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from .._errors import MobulaError
from .._runtime.driver import init
from .._runtime.env import Env
from .._runtime.notes import note
from . import declared
from .deployment import Deployment
from .files import ClassFile
from .versions import Version

_updating = threading.Lock()


def main(request: dict[str, Any]) -> None:
    """Serves until SIGTERM or SIGINT. SIGHUP replaces the replicas with the files as they are then."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    init("local" if request["is_local"] else ())
    env = Env(variables=dict(request["variables"])) if request["variables"] else None
    deployment = Deployment(request["name"], env)
    if terms := os.environ.get("MOBULA_DECLARED"):
        return declared.declare(deployment, request, json.loads(terms))

    def update_in_background(*_: object) -> None:
        threading.Thread(target=_update, args=[deployment, request["target"]], daemon=True).start()

    routes = deployment._start(_version(request["target"]), request["start"])
    if request["start"]["is_detached"]:
        stop = f"mobula services stop {shlex.quote(deployment.name)}"
        print(f"listening on {deployment.url}, on each node\n{routes}stop it with: {stop}")
        _warn_if_open(deployment.url, request["start"]["settings"]["Parsed"])
        return
    with deployment:
        signal.signal(signal.SIGHUP, update_in_background)
        print(f"listening on {deployment.url}\n{routes}", end="", flush=True)
        deployment.wait()


def _warn_if_open(url: str, settings: dict[str, Any]) -> None:
    """The listeners say so too, but in the logs of their nodes."""
    if settings["tokens"] is None and not ip_address(urlsplit(url).hostname or "").is_loopback:
        note("other hosts need no token; require one with --tokens")


def _update(deployment: Deployment, target: Any) -> None:
    with _updating:
        try:
            deployment._change("Update", _version(target))
        except (MobulaError, OSError, ValueError) as error:
            note(f"the old replicas stay: {error}")
        else:
            note("updated all replicas")


def _version(target: Any) -> Version:
    return (
        Version.of_command(target) if isinstance(target, list) else Version.of_file(ClassFile.read(**target))
    )


if __name__ == "__main__":
    # The node of a program is named after it.
    sys.argv[0] = "serve"
    try:
        main(json.loads(sys.argv[1]))
    except KeyboardInterrupt:
        pass
    except (MobulaError, OSError, ValueError) as error:
        note(str(error))
        sys.exit(1)
