"""Forms a gang, runs it, and forms it again after a failure."""

from __future__ import annotations

import os
import pickle
import sys
from contextlib import closing
from typing import Any, Callable

from .._tasks import raised
from .._tasks.actors import ActorHandle, actor, kill
from .._tasks.driver import status
from .._tasks.errors import UnschedulableError
from .._tasks.objects import get, put, wait
from .agent import Agent
from .placing import PLACE_TIMEOUT_S, Member, place, reset
from .result import Result

CLOSE_TIMEOUT_S = 15
# Agents import these before they fork, if the driver has. PyTorch's optimizers load `_dynamo` lazily.
PRELOADED = ("numpy", "torch", "torch._dynamo", "xgboost")


def run(
    function: Callable[..., Any],
    *,
    workers: int | tuple[int, int] = 1,
    restarts: int = 3,
    cpus: float = 1,
    gpus: float = 0,
    network: bool = False,
    **options: Any,
) -> Result:
    """Runs `function(me)` or `function()` on each worker, with the environment variables of torchrun.

    `workers` is a number, or the smallest and the largest acceptable one. `cpus`, `gpus` and the actor
    `options` apply to each. After `restarts` restarts, the next failure is raised. The traffic of
    collectives is not encrypted, so workers on different hosts need `network=True`.
    """
    fewest, most = (workers, workers) if isinstance(workers, int) else workers
    if not 1 <= fewest <= most:
        raise ValueError(f"`workers` must be at least 1, or a pair such as (2, 8), not {workers!r}")
    agent, result = actor(Agent, cpus=cpus, gpus=gpus, **options), Result()
    arguments = (
        put(function),
        "cuda:0" if gpus else "cpu",
        [name for name in PRELOADED if name in sys.modules],
    )
    with closing(Gang(lambda: agent.remote(*arguments), fewest, most, cpus)) as gang:
        while True:
            gang.form()
            environments = gang.environments(len(result.failures), network, has_gpus=gpus > 0)
            try:
                return gang.attempt(environments, result)
            except Exception as error:
                if len(result.failures) >= restarts:
                    raise
                print(f"mobula: restarting the workers after {error!r}", file=sys.stderr)
                result._roll_back(error)


class Gang:
    def __init__(self, start_agent: Callable[[], ActorHandle], fewest: int, most: int, cpus: float) -> None:
        self.start_agent, self.fewest, self.most, self.cpus = start_agent, fewest, most, cpus
        self.run_id = os.urandom(8).hex()
        self.members: list[Member] = []

    def form(self) -> None:
        """Stops what runs, and replaces the members that have died."""
        before = len(self.members)
        if not before and (fit := self._size_that_fits()) < self.fewest:
            raise UnschedulableError(f"only {fit} of {self.fewest} workers fit: add nodes, or lower `cpus`")
        self.members, _ = reset([member.agent for member in self.members])
        if not before or len(self.members) < before:
            self.members = place(self._start_agents, self.members, self.fewest)
        if not self.members:
            raise UnschedulableError(f"there was no room for {self.fewest} workers for {PLACE_TIMEOUT_S} s")
        self.members.sort(key=lambda member: member.host)

    def environments(self, restarts: int, network: bool, has_gpus: bool) -> list[dict[str, str]]:
        hosts = [member.host for member in self.members]
        is_local = len(set(hosts)) == 1
        if not is_local and not network:
            raise UnschedulableError("the workers are on several hosts: permit that with `network=True`")
        shared = {
            "MASTER_ADDR": "127.0.0.1" if is_local else hosts[0],
            "MASTER_PORT": str(self.members[0].port),
            "TORCHELASTIC_RUN_ID": self.run_id,
            "TORCHELASTIC_RESTART_COUNT": str(restarts),
            **({"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"} if is_local else {}),
        }
        # Scripts take LOCAL_RANK for the number of their GPU, and each worker sees only its own.
        groups: list[Any] = list(range(len(hosts))) if has_gpus else hosts
        return [{**shared, **_ranks(rank, groups)} for rank in range(len(hosts))]

    def attempt(self, environments: list[dict[str, str]], result: Result) -> Result:
        agents, checkpoint = [member.agent for member in self.members], put(result.checkpoint)
        get([agent.start.remote(environment, checkpoint) for agent, environment in zip(agents, environments)])
        polls = {agent.poll.remote(): rank for rank, agent in enumerate(agents)}
        result.values = [None] * len(agents)
        while polls:
            (poll,), _ = wait(polls)
            rank, message = polls.pop(poll), get(poll)
            if message is None or _continues(rank, message, result):
                polls[agents[rank].poll.remote()] = rank
        return result

    def close(self) -> None:
        # The last output of the workers arrives with the reset.
        resets = [member.agent.reset.remote() for member in self.members]
        wait(resets, count=len(resets), timeout=CLOSE_TIMEOUT_S)
        for member in self.members:
            kill(member.agent)

    def _start_agents(self, running: int) -> list[ActorHandle]:
        size = self._size_that_fits()
        return [self.start_agent() for _ in range(running, size)] if size >= self.fewest else []

    def _size_that_fits(self) -> int:
        milli = round(self.cpus * 1000)
        nodes = [node for node in status()["nodes"] if not node["draining"]]
        fit = sum(round(node["cpus"] * 1000) // milli for node in nodes) if milli else self.most
        return min(fit, self.most)


def _continues(rank: int, message: bytes, result: Result) -> bool:
    """Records a message of a worker, and returns whether more will follow."""
    kind, content = pickle.loads(message)
    if kind == "raised":
        raise raised.unpack(content)
    if kind == "done":
        result.values[rank] = content
        return False
    result._add(len(result.values), *content)
    return True


def _ranks(rank: int, groups: list[Any]) -> dict[str, str]:
    numbers = {
        "RANK": rank,
        "WORLD_SIZE": len(groups),
        "LOCAL_RANK": rank - groups.index(groups[rank]),
        "LOCAL_WORLD_SIZE": groups.count(groups[rank]),
        "GROUP_RANK": sorted(set(groups)).index(groups[rank]),
        "GROUP_WORLD_SIZE": len(set(groups)),
    }
    return {name: str(number) for name, number in numbers.items()}
