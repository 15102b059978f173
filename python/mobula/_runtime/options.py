"""The options of tasks and actors."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple, TypedDict

from .env import Env

COUNT_MAX = 2**32 - 1
CONCURRENCY_MAX = 16_384
PRIORITY_MAX = 2**31 - 1
_FOR_RAY = {"lenient", "weak_name", "waits"}
_PLACEMENT = {"within", "priority", "node", "prefer_node", "spread", "lenient"}
DEMAND = frozenset({"cpus", "gpus", "memory", "labels", "resources", "name", "env", *_PLACEMENT})
OF_TASKS = DEMAND | {"retries", "once"}
OF_ACTORS = DEMAND | {"retries", "restarts", "period", "concurrency", "checkpoint", "detached"}
OF_ACTORS |= {"expire_after", "journal", "keyspace", "weak_name", "waits"}


class Within:
    """One bundle of a reservation, or any of them. It is the value of the option `within`."""

    def __init__(self, id: str, bundle: int | None) -> None:
        #: The id of the reservation, in hexadecimal.
        self.id = id
        self.bundle = bundle

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Within) and (self.id, self.bundle) == (other.id, other.bundle)

    def __hash__(self) -> int:
        return hash((self.id, self.bundle))

    def __repr__(self) -> str:
        return f"Reservation({self.id})[{self.bundle}]"


class _Demand(TypedDict, total=False):
    cpus: float
    gpus: float
    memory: int | str
    labels: Sequence[str]
    resources: Mapping[str, float]
    within: Within | None
    priority: int
    node: str | None
    prefer_node: str | None
    spread: bool
    name: str | None
    env: Env | None
    retries: int


class TaskOptions(_Demand, total=False):
    """The options of a task, for type checkers."""

    once: bool


class ActorOptions(_Demand, total=False):
    """The options of an actor, for type checkers."""

    restarts: int
    period: float | None
    concurrency: int
    checkpoint: bool
    detached: bool
    expire_after: float | None
    journal: bool
    keyspace: str | None


class Options(NamedTuple):
    cpus: float = 0
    gpus: float = 0
    memory: int | str = 0
    labels: Sequence[str] = ()
    resources: Mapping[str, float] = {}
    name: str | None = None
    retries: int = 0
    once: bool = False
    restarts: int | None = None
    period: float | None = None
    checkpoint: bool = False
    detached: bool = False
    concurrency: int = 1
    env: Env | None = None
    within: Within | None = None
    priority: int = 0
    node: str | None = None
    prefer_node: str | None = None
    spread: bool = False
    # As in Ray, `memory` sets no limit, and a demand waits even if no node is large enough.
    # A call with this option does not keep its actor alive after the end of the actor that has sent it.
    lenient: bool = False
    # As in Ray, neither the name nor a handle found by it keeps the actor alive.
    weak_name: bool = False
    # Whether the start of a detached actor waits for its constructor, which it does not in Ray.
    waits: bool = True
    # As in a concurrent actor of Ray, a call that waits for an argument does not hold up later calls.
    unordered: bool = False
    expire_after: float | None = None
    journal: bool = False
    keyspace: str | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        """Stored digests of code that uses a task or an actor lack the last two fields unless set."""
        if self.keyspace:
            return Options, tuple(self)
        return Options, self[:-1] if self.journal else self[:-2]

    def updated(self, allowed: frozenset[str], changes: Mapping[str, Any]) -> Options:
        for name, value in changes.items():
            if name not in allowed:
                known = ", ".join(sorted(allowed - _FOR_RAY))
                raise TypeError(f"unknown option `{name}`: the options are {known}")
            _check(name, value)
        options = self._replace(**changes)
        places = [it for it in ("within", "node", "prefer_node", "spread") if getattr(options, it)]
        if len(places) > 1:
            raise ValueError(f"`{places[0]}` and `{places[1]}` both choose the node: set one to its default")
        if options.within and options.priority:
            raise ValueError("work `within` a reservation has the `priority` of that: pass it to `reserve`")
        return options

    def needs(self) -> dict[str, Any]:
        """Returns the fields of `support/command/src/needs.rs`."""
        within = self.within and {"reservation": int(self.within.id, 16), "bundle": self.within.bundle}
        return {
            "cpus": self.cpus,
            "gpus": self.gpus,
            "memory": parse_bytes(self.memory),
            "labels": [self.labels] if isinstance(self.labels, str) else list(self.labels),
            "resources": checked_resources(self.resources),
            "priority": self.priority,
            "within": within,
        }

    def demand(self) -> dict[str, Any]:
        """Returns the needs, and the options that choose a node."""
        return {**{option: getattr(self, option) for option in _PLACEMENT}, **self.needs()}

    def plan(self, name: str, role: str, depth: int, environment: int) -> bytes:
        """Encodes the options for the node."""
        retries = 0 if self.once else self.retries
        plan = {"name": name, "role": role, "retries": retries, "concurrency": self.concurrency}
        plan |= {"unordered": self.unordered, "depth": depth, "environment": environment}
        return json.dumps({**self.demand(), **plan}).encode()


def checked_resources(resources: Mapping[str, float]) -> dict[str, float]:
    if not isinstance(resources, Mapping) or not all(isinstance(name, str) for name in resources):
        raise TypeError(f"`resources` maps names to amounts, such as {{'licences': 1}}, unlike {resources!r}")
    for name, amount in resources.items():
        if name.startswith("mobula."):
            raise ValueError(f"names that begin with 'mobula.' are reserved: rename the resource {name!r}")
        if not isinstance(amount, (int, float)) or not (amount == 0 or 0.0001 <= amount <= 2**63):
            raise ValueError(f"`resources` takes 0 or amounts from 0.0001 on, not {amount!r} for {name!r}")
    return {name: float(amount) for name, amount in resources.items()}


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
        checked_resources(value)
    elif name == "labels":
        if not isinstance(value, Collection) or not all(isinstance(label, str) for label in value):
            raise TypeError(f"`labels` must be a list of strings, not {value!r}")
    elif name == "within":
        if value is not None and not isinstance(value, Within):
            raise TypeError(f"`within` takes what `mobula.reserve` returns, or a bundle of it, not {value!r}")
    elif name == "priority":
        if not isinstance(value, int) or isinstance(value, bool) or abs(value) > PRIORITY_MAX:
            raise ValueError(f"`priority` must be a whole number within ±{PRIORITY_MAX}, not {value!r}")
    elif name in ("name", "env", "node", "prefer_node"):
        kind = Env if name == "env" else str
        if value is not None and not isinstance(value, kind):
            raise TypeError(f"`{name}` must be of the type {kind.__name__}, not {value!r}")
    elif name == "keyspace":
        # The address of a key is its keyspace, a slash, and the key.
        if value is not None and not (isinstance(value, str) and re.fullmatch(r"[^/\0]+", value)):
            raise ValueError(f"`keyspace` must be a name without a slash, not {value!r}")
    elif name in ("cpus", "gpus"):
        most = 1_000_000
        if not isinstance(value, (int, float)) or not 0 <= value <= most:
            raise ValueError(f"`{name}` must be a number from 0 to {most}, not {value!r}")
        if name == "gpus" and ((value > 1 and value != int(value)) or 0 < value < 0.001):
            raise ValueError(f"`gpus` must be a share from 0.001 to 1, or a whole number, not {value!r}")
    elif name in ("checkpoint", "detached", "journal", "spread", "lenient", "weak_name", "waits"):
        if not isinstance(value, bool):
            raise TypeError(f"`{name}` must be True or False, not {value!r}")
    elif name in ("period", "expire_after"):
        if value is not None and not (isinstance(value, (int, float)) and 0.001 <= value <= 1e8):
            raise ValueError(f"`{name}` must be None or from 0.001 to 100,000,000 seconds, not {value!r}")
    elif name in ("retries", "restarts", "concurrency"):
        least = int(name == "concurrency")
        if not isinstance(value, int) or not least <= value <= COUNT_MAX:
            raise ValueError(f"`{name}` must be a whole number of at least {least}, not {value!r}")
        if name == "concurrency" and value > CONCURRENCY_MAX:
            raise ValueError(f"`concurrency` must be at most {CONCURRENCY_MAX}, not {value!r}")
