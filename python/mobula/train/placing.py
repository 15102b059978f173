"""Finds room for the members of a gang: for enough of them, or for none."""

from __future__ import annotations

import random
import sys
import time
from typing import Any, Callable, NamedTuple

from .._tasks.actors import ActorHandle, kill
from .._tasks.driver import status
from .._tasks.errors import ActorDiedError
from .._tasks.objects import ObjectRef, get, wait
from .agent import Agent

# How long the smallest gang may wait for room.
PLACE_TIMEOUT_S = 600
# How long members hold their room while others have none. This doubles with each round.
HOLD_MIN_S = 2.0
HOLD_MAX_S = 60.0
PAUSE_MAX_S = 10.0
# Agents that keep dying at their start, such as for lack of memory, are given up.
FAILED_ROUNDS_MAX = 3
POLL_S = 0.2


class Member(NamedTuple):
    agent: ActorHandle
    host: str
    port: int


def place(start: Callable[[int], list[ActorHandle]], members: list[Member], fewest: int) -> list[Member]:
    """Adds agents from `start(len(members))`. Returns at least `fewest` members, or none after a timeout."""
    deadline, hold_s = time.monotonic() + PLACE_TIMEOUT_S, HOLD_MIN_S
    failed_rounds = 0
    while time.monotonic() < deadline:
        started, deaths = reset(start(len(members)), hold_s)
        members = members + started
        if len(members) >= fewest:
            return members
        failed_rounds += bool(deaths)
        if failed_rounds == FAILED_ROUNDS_MAX:
            raise deaths[0]
        print(f"mobula: waiting for room for {fewest} workers at the same time", file=sys.stderr)
        # Two gangs that each kept a part of the room would wait for each other.
        while members:
            kill(members.pop().agent)
        # Programs often seed the global generator, and would then pause equally long.
        time.sleep(random.SystemRandom().uniform(0, min(hold_s, PAUSE_MAX_S)))
        hold_s = min(2 * hold_s, HOLD_MAX_S)
    return []


def reset(
    agents: list[ActorHandle], hold_s: float = PLACE_TIMEOUT_S
) -> tuple[list[Member], list[ActorDiedError]]:
    """Resets the agents. Returns those that are ready, and why others died; those without room are killed."""
    resets = {agent.reset.remote(): agent for agent in agents}
    members, deaths = [], []
    try:
        for answer in _answered(list(resets), hold_s):
            try:
                members.append(Member(resets.pop(answer), *get(answer)))
            except ActorDiedError as error:
                deaths.append(error)
    finally:
        for agent in resets.values():
            kill(agent)
    return members, deaths


def _answered(resets: list[ObjectRef[Any]], hold_s: float) -> list[ObjectRef[Any]]:
    """Waits `hold_s` for agents without room, and longer for those that are still importing modules."""
    deadline = time.monotonic() + PLACE_TIMEOUT_S
    done, rest = wait(resets, count=len(resets), timeout=hold_s)
    while rest and len(rest) > _without_room() and time.monotonic() < deadline:
        done, rest = wait(resets, count=len(resets), timeout=POLL_S)
    return done


def _without_room() -> int:
    agents = (task for task in status()["tasks"] if task["name"] == Agent.__name__)
    return sum(task["waiting_for_room"] for task in agents if task["missing"])
