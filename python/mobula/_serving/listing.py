"""What `mobula services` prints: the services that run, beside what the nodes declare."""

from __future__ import annotations

from typing import Any

from .._text import printable
from .deployment import Running, ServiceError
from .refusals import Refusal

KINDS = {"Class": "class", "Asgi": "application", "Model": "model server"}
RUST_KIND = "Rust actor"
COLUMNS = ("SERVICE", "KIND", "READY", "REPLICAS", "VERSION", "CANARY", "URL")

Service = dict[str, Any]


def describe(only: str | None = None) -> list[Service]:
    """Returns all services, or the one with this name."""
    kept, overview = Running("")._ask("List"), Running("")._ask("Overview")
    services = []
    for name in [only] if only else sorted({*kept, *overview["declared"], *overview["replicas"]}):
        status, versions = _status(name) if name in kept else None, overview["declared"].get(name, [])
        if status or versions:
            services.append(_service(name, status, versions))
        elif name not in kept and name in overview["replicas"]:
            services.append(
                {**_service(name, None, []), "kind": RUST_KIND, "ready": overview["replicas"][name]}
            )
    return services


def table(services: list[Service]) -> str:
    if not services:
        return "no service runs; start one with `mobula serve --detach`"
    rows = [COLUMNS, *([printable(cell) for cell in _row(service)] for service in services)]
    widths = [max(map(len, column)) for column in zip(*rows)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    notes = [printable(line) for service in services for line in _notes(service)]
    return "\n".join([*lines, *([""] if notes else []), *notes])


def _status(name: str) -> dict[str, Any] | None:
    try:
        return dict(Running(name)._ask("Status"))
    except ServiceError as error:
        # It may have been stopped just now, or still be loading.
        if not Refusal.NO_SERVICE.matches(error, name) and not Refusal.NO_CONTROLLER.matches(error, name):
            raise
    return None


def _service(name: str, status: dict[str, Any] | None, versions: list[dict[str, Any]]) -> Service:
    if status is None:
        newest = versions[0] if versions else {}
        known = {"interface": newest.get("interface"), "range": newest.get("replicas")}
        status = {**known, "stable": {"replicas": 0}, "canary": None, "version": None, "url": None}
    canary = status["canary"] and {"ready": status["canary"]["replicas"], "share": status["canary_share"]}
    is_by_hand = bool(versions) and status.get("is_declared") is False
    hosts = [] if is_by_hand else status.get("hosts", [])
    return {
        "name": name,
        "kind": KINDS.get(status["interface"]),
        "ready": status["stable"]["replicas"],
        "replicas": status["range"],
        "version": status["version"],
        "canary": canary,
        "url": status["url"],
        "last_failure": status.get("last_failure"),
        "is_changed_by_hand": is_by_hand,
        "declared": [
            {
                **{key: version[key] for key in ("version", "target", "replicas", "problems")},
                "nodes": sorted(version["nodes"].values()),
                "ready": sum(host in version["nodes"] for host in hosts),
            }
            for version in versions
        ],
    }


def _row(service: Service) -> tuple[str, ...]:
    canary = "-"
    if service["canary"]:
        share = service["canary"]["share"]
        canary = "?" if share is None else f"{share * 100:g}%"
    numbers = str(service["ready"]), _range(service["replicas"]), str(service["version"] or "?")
    return service["name"], service["kind"] or "?", *numbers, canary, service["url"] or "-"


def _notes(service: Service) -> list[str]:
    name, lines = service["name"], []
    for version in service["declared"]:
        declared = f"{version['target'] or '?'} with {_range(version['replicas'])} replicas"
        nodes = ", ".join(version["nodes"])
        lines.append(
            f"{name}: declared as {declared} ({version['version']}) by {nodes}: {version['ready']} ready"
        )
        lines += [
            f"{name}: does not run on {node}: {_cause(why)}" for node, why in version["problems"].items()
        ]
    if service["is_changed_by_hand"]:
        lines.append(f"{name}: runs code that was sent by hand, and not what is declared")
    if service["last_failure"] and service["replicas"] and service["ready"] < service["replicas"][0]:
        lines.append(f"{name}: lacks replicas; the last failure was: {_cause(service['last_failure'])}")
    return lines


def _range(bounds: list[int] | None) -> str:
    return "..".join(map(str, dict.fromkeys(bounds or "?")))


def _cause(error: str) -> str:
    """A traceback ends with its cause."""
    return error.rstrip().rpartition("\n")[2]
