"""The checks of `mobula check --gpus` that need PyTorch.

`features/operate/src/command/gpu_check.rs` runs them.
"""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import torch
import torch.distributed

import mobula

from . import train
from ._runtime.errors import ActorDiedError


class Skipped(Exception):
    """A check does not apply to this machine."""


class Failed(Exception):
    """A check has had the wrong result."""


def versions() -> None:
    print(f"Python {platform.python_version()}, PyTorch {torch.__version__} for CUDA {torch.version.cuda}")


def main() -> None:
    """The arguments are the seconds for each check, and `NUMBER=UUID` for each GPU."""
    uuids = {int(number): uuid for number, _, uuid in (it.partition("=") for it in sys.argv[2:])}
    machine = Machine(uuids, float(sys.argv[1]))
    checks: dict[str, Callable[[], None]] = {
        "each worker sees the GPU of its grant": lambda: machine.check_grants(1),
        "each worker sees the GPU of its half": lambda: machine.check_grants(2),
        "a sum over all GPUs": machine.check_sum,
        "a poisoned worker is replaced": machine.check_poison,
    }
    outcomes = [_has_passed(name, check) for name, check in checks.items()]
    sys.exit(0 if all(outcomes) else 1)


class Machine:
    def __init__(self, uuids: dict[int, str], timeout: float) -> None:
        self.uuids, self.timeout = uuids, timeout
        self.has_instances = any(uuid.startswith("MIG-") for uuid in uuids.values())

    def check_grants(self, shares: int) -> None:
        probes = [_probe(gpus=1 / shares) for _ in range(shares * len(self.uuids))]
        views = mobula.get([probe.view.remote() for probe in probes], timeout=self.timeout)
        granted = sorted(number for numbers, _ in views for number in numbers)
        if granted != sorted([*self.uuids] * shares):
            raise Failed(f"the workers were granted the GPUs {granted}")
        for [number], seen in views:
            if len(seen) != 1:
                raise Failed(f"a worker that was granted GPU {number} sees {len(seen)} GPUs")
            if seen == [None] or self.has_instances:
                raise Skipped("each worker sees one GPU, but PyTorch does not tell its UUID")
            if seen[0].removeprefix("GPU-") != self.uuids[number].removeprefix("GPU-"):
                raise Failed(f"a worker that was granted {self.uuids[number]} sees {seen[0]}")

    def check_sum(self) -> None:
        count = len(self.uuids)
        if self.has_instances:
            raise Skipped("NCCL does not connect instances in MIG mode")
        result = train.run(_add_ranks, args=[self.timeout], workers=count, cpus=0, gpus=1, restarts=0)
        totals = [report.metrics["total"] for report in result.reports]
        if totals != [count * (count + 1) / 2] * count:
            raise Failed(f"for the numbers from 1 to {count}, the workers have got {totals}")

    def check_poison(self) -> None:
        probe = _probe(gpus=1, restarts=1)
        first = mobula.get(probe.look_up.remote(0), timeout=self.timeout)
        try:
            mobula.get(probe.look_up.remote(1_000), timeout=self.timeout)
        except ActorDiedError:
            if mobula.get(probe.look_up.remote(0), timeout=self.timeout) != first:
                return
        raise Failed("the worker has kept its process after a device-side assert")


class Probe:
    def view(self) -> tuple[list[int], list[str | None]]:
        """Returns the grant, and the UUID of each GPU that PyTorch sees."""
        torch.ones(1).cuda()
        devices = map(torch.cuda.get_device_properties, range(torch.cuda.device_count()))
        return mobula.gpus(), [str(it.uuid) if hasattr(it, "uuid") else None for it in devices]

    def look_up(self, token: int) -> int:
        """Returns the id of its process. A token beyond the vocabulary causes a device-side assert."""
        torch.nn.functional.embedding(torch.tensor([token]).cuda(), torch.ones(2, 2).cuda())
        torch.cuda.synchronize()
        return os.getpid()


def _probe(**options: Any) -> Any:
    return mobula.actor(Probe).options(cpus=0, **options).remote()


def _add_ranks(me: train.Worker, timeout: float) -> None:
    backend = "nccl" if torch.distributed.is_nccl_available() else "gloo"
    torch.distributed.init_process_group(backend, timeout=timedelta(seconds=timeout))
    total = torch.tensor([me.rank + 1.0]).cuda()
    torch.distributed.all_reduce(total)
    me.report(0, total=total.item())
    torch.distributed.destroy_process_group()


def _has_passed(name: str, check: Callable[[], None]) -> bool:
    """Each check has a node of its own, so none inherits workers or a failure."""
    try:
        mobula.init("local")
        check()
        print(f"ok: {name}")
    except Skipped as reason:
        print(f"skipped: {name}: {reason}")
    except Exception as error:
        print(f"FAILED: {name}: {error if isinstance(error, Failed) else repr(error)}")
        return False
    finally:
        sys.stdout.flush()
        mobula.shutdown()
    return True
