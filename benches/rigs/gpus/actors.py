"""Trials of actors whose state is on a GPU."""

from __future__ import annotations

import os
import signal
from typing import Any

import mobula
import torch

from .plain import POISON, assert_same, embed, error_of, matrix, most_of_the_memory, product


class Total:
    def __init__(self) -> None:
        self.total = matrix(0)

    @mobula.stored
    def add(self, seed: int) -> torch.Tensor:
        self.total += product(seed)
        return self.total

    def crash(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)

    def poison(self) -> None:
        embed([POISON])

    def exhaust_memory(self) -> None:
        torch.cat([most_of_the_memory(), most_of_the_memory()])


class Hoarder:
    def __init__(self) -> None:
        self.ones = most_of_the_memory()

    def last(self) -> int:
        return int(self.ones[-1])

    def crash(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


class Converter:
    def make(self) -> list[torch.Tensor]:
        return various_tensors()

    def double(self, tensors: list[torch.Tensor]) -> list[torch.Tensor]:
        return [tensor * 2 for tensor in tensors]


def various_tensors() -> list[torch.Tensor]:
    """Returns a large tensor, views of it, and other types of elements."""
    large = matrix(0, rows=1 << 16)
    return [large, large[7], large.T[::2], large[:0], matrix(1).bfloat16(), matrix(2).long()]


def start(cls: type, gpus: float) -> Any:
    return mobula.actor(cls).options(gpus=gpus, restarts=1).remote()


def assert_dies(call: mobula.ObjectRef[Any]) -> None:
    error = error_of(call)
    assert isinstance(error, mobula.ActorDiedError), error


def tensors_pass_between_actors() -> None:
    maker = start(Converter, gpus=0.5)
    user = start(Converter, gpus=0.5)
    found = mobula.get(user.double.remote(maker.make.remote()))
    assert_same(found, [tensor * 2 for tensor in various_tensors()])


def stored_state_survives_a_kill() -> None:
    total = start(Total, gpus=1)
    mobula.get(total.add.remote(1))
    assert_dies(total.crash.remote())
    assert_same(mobula.get(total.add.remote(2)), matrix(0) + product(1) + product(2))


def a_poisoned_actor_returns_and_its_neighbour_goes_on() -> None:
    poisoned = start(Total, gpus=0.5)
    neighbour = start(Total, gpus=0.5)
    mobula.get([poisoned.add.remote(1), neighbour.add.remote(1)])
    assert_dies(poisoned.poison.remote())
    found = mobula.get([poisoned.add.remote(2), neighbour.add.remote(2)])
    assert_same(found, [matrix(0) + product(1) + product(2)] * 2)


def running_out_of_memory_fails_only_the_call() -> None:
    total = start(Total, gpus=1)
    error = error_of(total.exhaust_memory.remote())
    assert isinstance(error, torch.cuda.OutOfMemoryError), error
    assert_same(mobula.get(total.add.remote(1)), matrix(0) + product(1))


def the_next_run_gets_the_memory_of_a_killed_actor() -> None:
    hoarder = start(Hoarder, gpus=1)
    assert_same(mobula.get(hoarder.last.remote()), 1)
    assert_dies(hoarder.crash.remote())
    assert_same(mobula.get(hoarder.last.remote()), 1)


TRIALS = [
    tensors_pass_between_actors,
    stored_state_survives_a_kill,
    a_poisoned_actor_returns_and_its_neighbour_goes_on,
    running_out_of_memory_fails_only_the_call,
    the_next_run_gets_the_memory_of_a_killed_actor,
]
