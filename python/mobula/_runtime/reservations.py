"""Reservations: resources that are set aside for tasks and actors that start later."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal, get_args

from . import features
from .driver import current
from .frames import Request
from .objects import ObjectRef
from .options import Options, Within, parse_bytes
from .submit import Code, Mode, Submitter

Layout = Literal["pack", "spread", "strict_pack", "strict_spread"]

BUNDLES_MAX = 256
OF_BUNDLES = frozenset({"cpus", "gpus", "memory", "resources", "labels", "node"})


class Reservation(Within):
    """Bundles of resources for the tasks and actors that have the option `within`. See `mobula.reserve`.

    `within=pool` uses any bundle with free capacity, and `within=pool[0]` the first. A reservation can be
    pickled and used in any process of its cluster.
    """

    def __init__(
        self, id: str, bundles: Sequence[Mapping[str, Any]], layout: Layout, priority: int, name: str | None
    ) -> None:
        super().__init__(id, None)
        self.bundles = [dict(bundle) for bundle in bundles]
        self.layout, self.priority, self.name = layout, priority, name

    def ready(self) -> ObjectRef[Reservation]:
        """Returns a reference that has this reservation as its value once all bundles are placed."""
        submitter = Submitter(Request.SUBMIT, "Reservation.ready", Options(within=self, retries=3))
        code, digest = _PLACED.store(current())
        return ObjectRef(
            submitter.submit(code, Mode.FUNCTION, digest, [self], {}), submitter.name, is_task=True
        )

    def nodes(self) -> list[str | None]:
        """Returns the id of the node of each bundle, or None for a bundle that waits or has been released."""
        nodes: list[str | None] | None = _ask({"nodes": self.id})
        return nodes or [None] * len(self)

    def release(self) -> None:
        """Ends the reservation, with the tasks and actors within it. A second call does nothing."""
        _ask({"release": self.id})

    def __enter__(self) -> Reservation:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def __len__(self) -> int:
        return len(self.bundles)

    def __getitem__(self, index: int) -> Within:
        if not isinstance(index, int):
            raise TypeError(f"a bundle is chosen by its number, not by {index!r}")
        if not -len(self) <= index < len(self):
            raise IndexError(f"the reservation has {len(self)} bundles, so there is no bundle {index}")
        return Within(self.id, index % len(self))

    def __iter__(self) -> Iterator[Within]:
        return (self[index] for index in range(len(self)))

    def __repr__(self) -> str:
        return f"Reservation({self.name or self.id}, {len(self)} bundles, {self.layout})"


def reserve(
    bundles: Sequence[Mapping[str, Any]],
    *,
    layout: Layout = "pack",
    priority: int = 0,
    name: str | None = None,
    detached: bool = False,
) -> Reservation:
    """Reserves all `bundles` or none, and returns without waiting for capacity.

    A bundle is a dictionary with `cpus`, `gpus`, `memory`, `resources`, `labels` or `node`, and lies on one
    node. `layout` puts the bundles on few nodes (`"pack"`), on many (`"spread"`), on one (`"strict_pack"`)
    or each on its own (`"strict_spread"`). A higher `priority` takes capacity from work that can move. The
    reservation ends with `release()`, or with this program unless it is `detached`. Raises `MobulaError`
    if the `name` is taken.

        pool = mobula.reserve([{"gpus": 2, "cpus": 4}] * 4, layout="strict_spread")
        learner = Learner.options(within=pool[0], gpus=2).remote()
    """
    return _reserve(bundles, layout, priority, name, {"detached": bool(detached)})


def reserve_for_process(
    bundles: Sequence[Mapping[str, Any]], *, layout: Layout = "pack", priority: int = 0
) -> Reservation:
    """Like `reserve`, but the reservation ends with this process, so a retry of its task finds the room."""
    return _reserve(bundles, layout, priority, None, {"detached": False, "ends_with_process": True})


def reservations() -> list[Reservation]:
    """Returns the reservations of the cluster, including those that wait."""
    found = _ask("list")
    for reservation in found:
        bundles = reservation["bundles"]
        reservation["bundles"] = [{key: it for key, it in bundle.items() if it} for bundle in bundles]
    return [Reservation(**reservation) for reservation in found]


def gpus() -> list[int]:
    """Returns the numbers of the GPUs that this task, actor or job has. They are empty elsewhere."""
    return [int(number) for number in os.environ.get("MOBULA_GPUS", "").split(",") if number]


def describe_unplaced() -> Iterator[str]:
    """Says for each reservation that waits what its bundles need."""
    for reservation in reservations():
        if not all(reservation.nodes()):
            counts = Counter(_describe(bundle) for bundle in reservation.bundles)
            bundles = " and ".join(f"{count} x ({needs})" for needs, count in counts.items())
            name = reservation.name or reservation.id
            yield f"the reservation {name} waits for room for {bundles}, as {reservation.layout}"


def _describe(bundle: Mapping[str, Any]) -> str:
    mebibytes = -(-parse_bytes(bundle.get("memory", 0)) >> 20)
    amounts = [("CPU", bundle.get("cpus")), ("MiB", mebibytes), ("GPU", bundle.get("gpus"))]
    parts = [f"{it:.10g} {unit}" for unit, it in [*amounts, *bundle.get("resources", {}).items()] if it]
    parts += [f"the label {label}" for label in bundle.get("labels", ())]
    return ", ".join([*parts, *([f"the node {bundle['node']}"] if "node" in bundle else [])])


def _reserve(
    bundles: Sequence[Mapping[str, Any]],
    layout: Layout,
    priority: int,
    name: str | None,
    lifetime: dict[str, bool],
) -> Reservation:
    if not isinstance(bundles, Sequence) or not all(isinstance(it, Mapping) for it in bundles):
        raise TypeError(f"`bundles` must be a list such as [{{'cpus': 1}}], not {bundles!r}")
    if not 1 <= len(bundles) <= BUNDLES_MAX:
        raise ValueError(f"a reservation has 1 to {BUNDLES_MAX} bundles, not {len(bundles)}")
    if layout not in get_args(Layout):
        raise ValueError(f"`layout` must be one of {', '.join(get_args(Layout))}, not {layout!r}")
    shared = Options().updated(frozenset({"priority", "name"}), {"priority": priority, "name": name})
    options = [shared.updated(OF_BUNDLES, bundle) for bundle in bundles]
    demands = [{**bundle.needs(), "node": bundle.node} for bundle in options]
    request = {"bundles": demands, "layout": layout, "name": name, **lifetime}
    return Reservation(_ask({"reserve": request}), bundles, layout, priority, name)


def _ask(request: features.Serialized) -> Any:
    return features.ask(current(), "reservations", request)


def _placed(reservation: Reservation) -> Reservation:
    return reservation


_PLACED = Code(_placed)
