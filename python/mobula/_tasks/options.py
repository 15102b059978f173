"""The options of tasks and actors."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple, TypedDict

from .env import Env

COUNT_MAX = 2**32 - 1
CONCURRENCY_MAX = 16_384
DEMAND = frozenset({"cpus", "gpus", "memory", "labels", "resources", "name", "env"})
OF_TASKS = DEMAND | {"retries", "once"}
OF_ACTORS = DEMAND | {"retries", "restarts", "concurrency"}


class _Demand(TypedDict, total=False):
    cpus: float
    gpus: float
    memory: int | str
    labels: Sequence[str]
    resources: Mapping[str, int]
    name: str | None
    env: Env | None
    retries: int


class TaskOptions(_Demand, total=False):
    """The options of a task, for type checkers."""

    once: bool


class ActorOptions(_Demand, total=False):
    """The options of an actor, for type checkers."""

    restarts: int
    concurrency: int


class Options(NamedTuple):
    cpus: float = 0
    gpus: float = 0
    memory: int | str = 0
    labels: Sequence[str] = ()
    resources: Mapping[str, int] = {}
    name: str | None = None
    retries: int = 0
    once: bool = False
    restarts: int = 0
    concurrency: int = 1
    env: Env | None = None

    def updated(self, allowed: frozenset[str], changes: Mapping[str, Any]) -> Options:
        for name, value in changes.items():
            if name not in allowed:
                raise TypeError(f"unknown option `{name}`: the options are {', '.join(sorted(allowed))}")
            _check(name, value)
        return self._replace(**changes)

    def demand(self) -> dict[str, Any]:
        return {
            "cpus": self.cpus,
            "gpus": self.gpus,
            "memory": parse_bytes(self.memory),
            "labels": [self.labels] if isinstance(self.labels, str) else list(self.labels),
            "resources": whole_resources(self.resources),
        }

    def plan(self, name: str, role: str, depth: int, environment: int) -> bytes:
        """Encodes the options for the node."""
        retries = 0 if self.once else self.retries if role == "tasks" else self.restarts
        plan = {"name": name, "role": role, "retries": retries, "concurrency": self.concurrency}
        return json.dumps({**self.demand(), **plan, "depth": depth, "environment": environment}).encode()


def whole_resources(resources: Mapping[str, float]) -> dict[str, int]:
    if not isinstance(resources, Mapping):
        raise TypeError(f"`resources` maps names to amounts, such as {{'licences': 1}}, unlike {resources!r}")
    for name, amount in resources.items():
        if not isinstance(amount, (int, float)) or not 0 <= amount <= 2**63 or amount != int(amount):
            remedy = "count in smaller units, or use `labels=` to choose a node"
            raise ValueError(f"`resources` takes whole numbers, not {amount!r} for {name!r}: {remedy}")
    return {name: int(amount) for name, amount in resources.items()}


def parse_bytes(size: float | str) -> int:
    """Converts a number of bytes, or a text such as `"4GB"` or `"512 MiB"`."""
    match = re.fullmatch(r"(\d+(?:\.\d*)?) *(?:([kmgt])(i?))?b?", str(size).strip().lower())
    if match is None:
        raise ValueError(f"{size!r} is not a size: give bytes, or a text such as '4GB' or '512MiB'")
    number, prefix, binary = match.groups()
    return int(float(number) * (1024 if binary else 1000) ** " kmgt".index(prefix or " "))


def _check(name: str, value: Any) -> None:
    if name == "memory":
        parse_bytes(value)
    elif name == "resources":
        whole_resources(value)
    elif name == "labels":
        if not isinstance(value, Collection) or not all(isinstance(label, str) for label in value):
            raise TypeError(f"`labels` must be a list of strings, not {value!r}")
    elif name in ("name", "env"):
        kind = str if name == "name" else Env
        if value is not None and not isinstance(value, kind):
            raise TypeError(f"`{name}` must be of the type {kind.__name__}, not {value!r}")
    elif name in ("cpus", "gpus"):
        most = 1 if name == "gpus" else 1_000_000
        if not isinstance(value, (int, float)) or not 0 <= value <= most:
            raise ValueError(f"`{name}` must be a number from 0 to {most}, not {value!r}")
    elif name in ("retries", "restarts", "concurrency"):
        least = int(name == "concurrency")
        if not isinstance(value, int) or not least <= value <= COUNT_MAX:
            raise ValueError(f"`{name}` must be a whole number of at least {least}, not {value!r}")
        if name == "concurrency" and value > CONCURRENCY_MAX:
            raise ValueError(f"`concurrency` must be at most {CONCURRENCY_MAX}, not {value!r}")
