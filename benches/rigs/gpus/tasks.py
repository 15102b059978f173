"""Trials of detection, tasks and reservations."""

from __future__ import annotations

import subprocess
import sys

import mobula
import torch
from mobula._runtime.node import find_binary

from .plain import POISON, assert_same, embed, error_of, product


def the_check_of_gpus_passes() -> None:
    command = [find_binary(), "check", "--gpus", f"--python={sys.executable}"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "ok: a poisoned worker is replaced" in done.stdout, done.stdout


def the_node_offers_the_gpus_that_pytorch_sees() -> None:
    [node] = mobula.status()["nodes"]
    assert node["gpus"] == torch.cuda.device_count(), node


def tasks_return_tensors() -> None:
    multiply = mobula.task(product).options(gpus=0.5)
    found = mobula.get([multiply.remote(seed) for seed in range(8)])
    assert_same(found, [product(seed) for seed in range(8)])


def a_poisoned_task_fails_alone() -> None:
    look_up = mobula.task(embed).options(gpus=1)
    error = error_of(look_up.remote([POISON]))
    assert "device-side assert" in str(error), error
    assert_same(mobula.get(look_up.remote([3])), embed([3]))


def a_task_runs_within_a_reservation() -> None:
    reservation = mobula.reserve([{"gpus": 1, "cpus": 1}])
    multiply = mobula.task(product).options(gpus=0.5, within=reservation)
    assert_same(mobula.get(multiply.remote(1)), product(1))


TRIALS = [
    the_check_of_gpus_passes,
    the_node_offers_the_gpus_that_pytorch_sees,
    tasks_return_tensors,
    a_poisoned_task_fails_alone,
    a_task_runs_within_a_reservation,
]
