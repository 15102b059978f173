"""The main program of `mobula services`; see `features/serve/src/command/services.rs`."""

from __future__ import annotations

import json
import sys
from typing import Any

from .._errors import MobulaError
from .._runtime.driver import init
from .._runtime.env import Env
from .._runtime.finding import place_of
from .._runtime.notes import note
from .deployment import NO_SERVICE, Running, ServiceError
from .files import ClassFile
from .versions import Version

KINDS = {"Class": "class", "Asgi": "application", "Model": "model server"}
COLUMNS = ("SERVICE", "KIND", "READY", "REPLICAS", "VERSION", "CANARY", "URL")


def main(request: dict[str, Any]) -> None:
    if not place_of((), may_search=True).is_cluster:
        remedy = "run this where `mobula run` or `mobula up` has started one, or set MOBULA_INVITATION"
        raise ServiceError(f"found no cluster: {remedy}")
    init()
    if request["action"] == "list":
        services = _describe_all()
        print(json.dumps(services, indent=2) if request["json"] else _table(services))
        return
    variables = dict(request.get("variables", ()))
    service = Running(request["name"], Env(variables=variables) if variables else None)._find()
    _change(service, request)
    print(f"stopped {service.name}" if request["action"] == "stop" else _table([_describe(service.name)]))


def _change(service: Running, request: dict[str, Any]) -> None:
    if request["action"] == "update":
        share = request["canary"]
        service._change("Update" if share is None else {"Canary": share}, _version(request))
    elif request["action"] == "scale":
        service.scale((request["replicas"]["start"], request["replicas"]["end"]))
    else:
        getattr(service, request["action"])()


def _version(request: dict[str, Any]) -> Version:
    if request["command"]:
        return Version.of_command(request["command"])
    source, name = request["target"]
    return Version.of_file(ClassFile.read(source, name, request["arguments"]))


def _describe_all() -> list[dict[str, Any]]:
    services = []
    for name in Running("")._ask("List"):
        try:
            services.append(_describe(name))
        except ServiceError as error:
            # It may have been stopped just now.
            if NO_SERVICE not in str(error):
                raise
    return services


def _describe(name: str) -> dict[str, Any]:
    status = Running(name)._ask("Status")
    canary = status["canary"] and {"ready": status["canary"]["replicas"], "share": status["canary_share"]}
    return {
        "name": name,
        "kind": KINDS[status["interface"]],
        "ready": status["stable"]["replicas"],
        "replicas": status["range"],
        "version": status["version"],
        "canary": canary,
        "url": status["url"],
    }


def _table(services: list[dict[str, Any]]) -> str:
    if not services:
        return "no service runs; start one with `mobula serve --detach`"
    rows = [COLUMNS, *map(_row, services)]
    widths = [max(map(len, column)) for column in zip(*rows)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def _row(service: dict[str, Any]) -> tuple[str, ...]:
    replicas = "..".join(map(str, dict.fromkeys(service["replicas"] or "?")))
    canary = "-"
    if service["canary"]:
        share = service["canary"]["share"]
        canary = "?" if share is None else f"{share * 100:g}%"
    version = str(service["version"] or "?")
    return service["name"], service["kind"], str(service["ready"]), replicas, version, canary, service["url"]


if __name__ == "__main__":
    # The node of a program is named after it.
    sys.argv[0] = "services"
    try:
        main(json.loads(sys.argv[1]))
    except KeyboardInterrupt:
        note("a change that has begun continues")
        sys.exit(130)
    except (MobulaError, OSError, ValueError) as error:
        note(str(error))
        sys.exit(1)
