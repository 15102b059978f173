"""The main program of `mobula serve` on a cluster. `serve/src/command/on_cluster.rs` starts it."""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
from typing import Any

from .._errors import MobulaError
from .._tasks import parcel
from .._tasks.driver import current
from .._tasks.environment import pack_code
from .._tasks.notes import note
from .deployment import Deployment
from .replica import ClassFile

_updating = threading.Lock()


def main(request: dict[str, Any]) -> None:
    """Serves until SIGTERM or SIGINT. SIGHUP replaces the replicas with the file as it is then."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    deployment = Deployment(request["name"], None)

    def update_in_background(*_: object) -> None:
        threading.Thread(target=_update, args=[deployment, request], daemon=True).start()

    routes = deployment._ask({"Serve": request["service"]}, _packed(request))
    with deployment:
        signal.signal(signal.SIGHUP, update_in_background)
        print(routes, end="", flush=True)
        deployment.wait()


def _update(deployment: Deployment, request: dict[str, Any]) -> None:
    with _updating:
        try:
            deployment._ask("Update", _packed(request))
        except (MobulaError, OSError, ValueError) as error:
            note(f"the old replicas stay: {error}")
        else:
            note("updated all replicas")


def _packed(request: dict[str, Any]) -> bytes:
    """Only the replicas import the class, so this machine does not need its packages."""
    source, text, folder = request["source"], None, os.getcwd()
    if source.endswith(".py"):
        source = os.path.abspath(source)
        folder = os.path.dirname(source)
        with open(source, "rb") as file:
            text = file.read()
    setup = current().setup
    # Variables are sent to a cluster that lies wholly on this machine, where the files are at hand.
    modules = pack_code(folder) if setup.variables is None else b""
    setup = setup._replace(path=[folder, *setup.path], code=modules)
    return parcel.pack(ClassFile(source, request["name"], request["arguments"], text), source, setup)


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
