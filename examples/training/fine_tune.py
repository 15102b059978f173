"""Fine-tunes a network that knows the digits 0 to 4 on all ten, with PyTorch on four workers."""

import itertools
import os
import signal
import sys
import time
from typing import Any

import mobula
import torch
from mobula.train import Worker, run
from sklearn.datasets import load_digits

STEPS = 20


def descend(model: Any, optimizer: Any, images: Any, labels: Any) -> float:
    optimizer.zero_grad()
    loss = torch.nn.functional.cross_entropy(model(images), labels)
    loss.backward()
    if torch.distributed.is_initialized():
        for parameter in model.parameters():
            torch.distributed.all_reduce(parameter.grad)
            parameter.grad /= torch.distributed.get_world_size()
    optimizer.step()
    return float(loss.item())


def pretrain(images: Any, labels: Any) -> Any:
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(64, 32), torch.nn.ReLU(), torch.nn.Linear(32, 10))
    optimizer = torch.optim.Adam(model.parameters(), 0.02)
    for _ in range(STEPS):
        descend(model, optimizer, images, labels)
    return model


def train(me: Worker, model: Any, images: Any, labels: Any, kill_at: int) -> float:
    torch.distributed.init_process_group("gloo")
    model, optimizer = me.restored or (model, torch.optim.Adam(model.parameters(), 0.02))
    for step in range(me.first_step, STEPS):
        if (step, me.rank, me.restarts) == (kill_at, 2, 0):
            os.kill(os.getpid(), signal.SIGKILL)
        loss = descend(model, optimizer, images[me.rank :: me.size], labels[me.rank :: me.size])
        if me.rank == 0:
            me.report(step, loss=loss, time=time.monotonic(), state=(model, optimizer))
    return loss


def main() -> None:
    mobula.init(cpus=4)
    torch.set_num_threads(1)
    digits = load_digits()
    images, labels = torch.tensor(digits.data.tolist()) / 16, torch.tensor(digits.target.tolist())
    model = pretrain(images[labels < 5], labels[labels < 5])
    calm, killed = (run(train, args=[model, images, labels, at], workers=4) for at in (-1, STEPS // 2))
    times = [report.metrics["time"] for report in killed.reports]
    print(f"loss {calm.reports[0].metrics['loss']:.6f} at first, {calm.values[0]:.6f} at the end")
    pause = max(later - earlier for earlier, later in itertools.pairwise(times))
    print(f"with a kill: {killed.values[0]:.6f}, after a pause of {pause:.2f} s")
    sys.exit(calm.values != killed.values or not killed.failures)


if __name__ == "__main__":
    main()
