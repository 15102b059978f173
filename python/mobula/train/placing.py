"""Reserves room for a gang: for its smallest size as a whole, and then for as many more workers as fit."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from .._actors.actors import ActorHandle
from .._runtime.driver import current, status
from .._runtime.errors import ActorDiedError, UnschedulableError
from .._runtime.notes import note
from .._runtime.objects import get, wait
from .._runtime.options import Options, Within
from .._runtime.reservations import BUNDLES_MAX, OF_BUNDLES, Reservation, reserve_for_process

# How long the smallest gang may wait for room. In a task, only a lack of nodes counts.
PLACE_TIMEOUT_S = 600
# How long a gang waits for further workers, and how long it holds its room while a part is missing.
PATIENCE_S = 2.0
POLL_S = 0.02


class Member(NamedTuple):
    agent: ActorHandle
    host: str
    port: int
    #: Equal for the members that can see each other's GPUs, or without GPUs for the members of one host.
    machine: str = ""
    #: The names of its GPUs, as in CUDA_VISIBLE_DEVICES.
    gpus: Sequence[str] = ()
    #: The id of its node.
    node: str = ""


class Room:
    """The reservations of a gang, with one bundle for each worker."""

    def __init__(self, pools: list[Reservation], *, is_own: bool = True) -> None:
        self.pools, self.is_own = pools, is_own

    def bundles(self) -> list[Within]:
        return [bundle for pool in self.pools for bundle in pool]

    def is_placed(self, within_s: float) -> bool:
        """Waits until every bundle is on a node that stays."""
        began = time.monotonic()
        with current().waiting():
            while not self._is_placed():
                waited = time.monotonic() - began
                if waited >= within_s:
                    return False
                time.sleep(POLL_S if waited < PATIENCE_S else 10 * POLL_S)
        return True

    def release(self) -> None:
        while self.is_own and self.pools:
            self.pools.pop().release()

    def _is_placed(self) -> bool:
        nodes = {node for pool in self.pools for node in pool.nodes()}
        # A bundle for which no other node has room stays on a node that is being drained.
        return None not in nodes and not any(it["draining"] for it in status()["nodes"] if it["id"] in nodes)


class Newcomers:
    """Watches for nodes that join after a gang was placed.

    The gang grows only for their sake: what becomes free on the others may be meant for its workers' tasks.
    """

    def __init__(self, options: Options) -> None:
        self.options, self.known = options, {node["id"] for node in _nodes(options)}

    def room(self, most: int, network: bool) -> int:
        """Returns how many workers they could take, up to `most`."""
        nodes = _nodes(self.options)
        if not network and len({node["host"] for node in nodes}) > 1:
            return 0
        new = [node for node in nodes if node["id"] not in self.known]
        return min(sum(_fit_on(node, self.options.demand(), most, "free_") for node in new), most)


def check_room(options: Options, fewest: int) -> None:
    """Refuses a gang for which the nodes are too small."""
    if options.within:
        if not isinstance(options.within, Reservation) or len(options.within) < fewest:
            raise ValueError(f"`within` must be a reservation with a bundle for each of {fewest} workers")
        return
    # A cluster may yet get nodes with the GPUs, labels or other resources.
    needs = options if current().is_private else Options(cpus=options.cpus)
    if (count := fit(needs, fewest)) < fewest:
        raise UnschedulableError(f"only {count} of {fewest} workers fit: add nodes, or ask for less for each")


def place(options: Options, fewest: int, most: int) -> Room:
    """Waits for room for `fewest` workers, of which it holds none until it has all."""
    given = options.within
    room = Room([given], is_own=False) if isinstance(given, Reservation) else _reserve(options, fewest)
    try:
        if not room.is_placed(PATIENCE_S):
            note(f"waiting for room for {fewest} workers at the same time, each with {_needs(options)}")
            while not room.is_placed(PLACE_TIMEOUT_S):
                # The gangs of a sweep wait for each other for as long as they train.
                if not (current().depth and room.is_own and fit(options, fewest) == fewest):
                    raise UnschedulableError(
                        f"there was no room for {fewest} workers for {PLACE_TIMEOUT_S} s"
                    )
        if room.is_own:
            enlarge(room, options, fit(options, most) - fewest)
    except BaseException:
        room.release()
        raise
    return room


def reset(agents: list[ActorHandle], room: Room) -> list[Member | ActorDiedError]:
    """Has each agent join the gang. Returns its death instead if it has died or has lost its room."""
    answers, deadline = [agent.join.remote() for agent in agents], time.monotonic() + PLACE_TIMEOUT_S
    rest = answers
    # Imports can take long.
    while rest and time.monotonic() < deadline and (rest is answers or room.is_placed(PATIENCE_S)):
        _, rest = wait(rest, count=len(rest), timeout=PATIENCE_S)
    members: list[Member | ActorDiedError] = []
    for agent, answer in zip(agents, answers):
        try:
            if answer in rest:
                raise ActorDiedError("a worker has lost its place, or did not start in time")
            members.append(Member(agent, *get(answer)))
        except ActorDiedError as death:
            members.append(death)
    return members


def enlarge(room: Room, options: Options, count: int) -> None:
    """Adds up to `count` bundles. What nodes say is free lags behind, so the first try ignores that."""
    while count > 0:
        more, kept = _reserve(options, count), len(room.pools)
        room.pools += more.pools
        if more.is_placed(PATIENCE_S):
            return
        count = fit(options, count - 1, "free_")
        if more.is_placed(0):
            return
        del room.pools[kept:]
        more.release()


def fit(options: Options, most: int, prefix: str = "") -> int:
    """Returns how many workers the nodes could take, up to `most`. With "free_", beside their work."""
    demand = options.demand()
    return min(sum(_fit_on(node, demand, most, prefix) for node in _nodes(options)), most)


def _reserve(options: Options, count: int) -> Room:
    bundle = {name: getattr(options, name) for name in OF_BUNDLES}
    sizes = [min(count - first, BUNDLES_MAX) for first in range(0, count, BUNDLES_MAX)]
    return Room([reserve_for_process([bundle] * size, priority=options.priority) for size in sizes])


def _needs(options: Options) -> str:
    needs = {name: getattr(options, name) for name in sorted(OF_BUNDLES)}
    return ", ".join(f"{name}={need!r}" for name, need in needs.items() if need) or "no resources"


def _nodes(options: Options) -> list[dict[str, Any]]:
    """Returns the nodes on which a worker may run."""
    labels = {*options.demand()["labels"]}
    staying = (node for node in status()["nodes"] if not node["draining"])
    return [node for node in staying if options.node in (None, node["id"]) and labels <= {*node["labels"]}]


def _fit_on(node: Mapping[str, Any], demand: Mapping[str, Any], most: int, prefix: str) -> int:
    # As the node does, this rounds a need down to the parts in which it is counted.
    offered = node[f"{prefix}resources"]
    amounts = [(node[prefix + name], demand[name], 1_000) for name in ("cpus", "gpus", "memory")]
    amounts += [(offered.get(name, 0), need, 10_000) for name, need in demand["resources"].items()]
    fitting = (
        round(offer * parts) // max(int(need * parts + 1e-6), 1) for offer, need, parts in amounts if need
    )
    return min(fitting, default=most)
