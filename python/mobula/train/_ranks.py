"""Gives each worker the variables and the GPUs that it would have under torchrun."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple

from .placing import Member


class Seat(NamedTuple):
    variables: dict[str, str]
    #: Its own among the GPUs that it sees.
    devices: list[str]


def seats(members: Sequence[Member], shared: dict[str, str], *, isolate_gpus: bool = False) -> list[Seat]:
    """Returns the seat of each member, given the members of one host in a row."""
    hosts = _hosts(members, isolate_gpus)
    numbers = {host: number for number, host in enumerate(dict.fromkeys(hosts))}
    local: dict[Any, list[Member]] = {host: [] for host in numbers}
    for host, member in zip(hosts, members):
        local[host].append(member)
    seats = []
    for rank, (host, member) in enumerate(zip(hosts, members)):
        ranks = _ranks(rank, len(members), rank - hosts.index(host), len(local[host]))
        ranks.update(GROUP_RANK=str(numbers[host]), GROUP_WORLD_SIZE=str(len(numbers)))
        # Each worker's first GPU comes before all second ones, so that LOCAL_RANK is its number.
        visible = [gpu for row in zip(*(it.gpus for it in local[host])) for gpu in row]
        gpus = {"CUDA_VISIBLE_DEVICES": ",".join(visible)} if visible else {}
        seats.append(Seat({**shared, **ranks, **gpus}, [f"cuda:{visible.index(it)}" for it in member.gpus]))
    return seats


def _hosts(members: Sequence[Member], isolate_gpus: bool) -> list[Any]:
    """Scripts take LOCAL_RANK for the number of their GPU. Where it cannot be, each is its own host."""
    users = Counter((member.machine, gpu) for member in members for gpu in member.gpus)
    # CUDA shows a process only one MIG instance.
    if isolate_gpus or any(count > 1 or gpu.startswith("MIG-") for (_, gpu), count in users.items()):
        return list(range(len(members)))
    return [member.machine for member in members]


def _ranks(rank: int, size: int, local_rank: int, local_size: int) -> dict[str, str]:
    numbers = {
        "RANK": rank,
        "WORLD_SIZE": size,
        "ROLE_RANK": rank,
        "ROLE_WORLD_SIZE": size,
        "LOCAL_RANK": local_rank,
        "LOCAL_WORLD_SIZE": local_size,
    }
    return {name: str(number) for name, number in numbers.items()}
