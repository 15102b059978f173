"""Trials of pipelines, services and training."""

from __future__ import annotations

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from http.client import HTTPConnection
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

import mobula
import pyarrow as pa
import torch
import torch.distributed

from .plain import POISON, VOCABULARY, WIDTH, assert_same, embed, matrix

STEPS = 40
FATAL_STEP = 20


class Stage:
    def __call__(self, table: pa.Table) -> dict[str, Any]:
        vectors = torch.tensor(embed(table["token"].to_pylist())).cuda()
        return {"token": table["token"], "vector": vectors}


def a_pipeline_sets_a_poisonous_row_aside() -> None:
    tokens = list(range(VOCABULARY))
    rows = mobula.from_items([{"token": token} for token in [*tokens[:300], POISON, *tokens[300:]]])
    with TemporaryDirectory() as folder:
        # Each halving of the poisonous batch costs a process, so the batches are small.
        rows.ask(Stage, gpus=1, rows=4).write_parquet(f"{folder}/vectors")
        found = mobula.read_parquet(f"{folder}/vectors/*.parquet").to_arrow().sort_by("token")
    assert_same(found["token"].to_pylist(), tokens)
    assert_same(found["vector"].to_pylist(), embed(tokens))


class Embedder:
    @mobula.batched(max=16)
    def embed(self, token: list[int]) -> Any:
        return embed(token)


def a_service_replaces_a_poisoned_replica() -> None:
    tokens = list(range(200))
    with mobula.serving.start(Embedder, listen=0, gpus=0.5) as service:

        def ask(token: int) -> tuple[int, bytes]:
            connection = HTTPConnection(urlsplit(service.url).netloc)
            try:
                connection.request("POST", "/embed", json.dumps({"token": token}))
                response = connection.getresponse()
                return response.status, response.read()
            finally:
                connection.close()

        status, body = ask(POISON)
        assert status == HTTPStatus.BAD_GATEWAY, (status, body)
        with ThreadPoolExecutor(32) as clients:
            answers = list(clients.map(ask, tokens))
    failures = [(status, body) for status, body in answers if status != HTTPStatus.OK]
    assert not failures, failures[0]
    assert_same([json.loads(body) for _, body in answers], embed(tokens))


def new_model() -> tuple[torch.nn.Module, torch.optim.Optimizer]:
    torch.manual_seed(0)
    model = torch.nn.Linear(WIDTH, 1).cuda()
    return model, torch.optim.Adam(model.parameters(), lr=0.01)


def learn(model: torch.nn.Module, optimiser: torch.optim.Optimizer, step: int) -> None:
    """Every worker gets the same batch, so the result does not depend on their number."""
    inputs = matrix(step)
    optimiser.zero_grad()
    (model(inputs)[:, 0] - inputs.sum(1)).square().mean().backward()
    optimiser.step()


def train(me: mobula.train.Worker) -> tuple[int, torch.Tensor]:
    """Returns the step at which this run began, and the weights."""
    torch.cuda.set_device(me.device)
    torch.distributed.init_process_group("nccl")
    model, optimiser = new_model()
    if me.restored:
        model.load_state_dict(me.restored["model"])
        optimiser.load_state_dict(me.restored["optimiser"])
    parallel = torch.nn.parallel.DistributedDataParallel(model)
    for step in range(me.first_step, STEPS):
        learn(parallel, optimiser, step)
        if me.rank == 0:
            me.report(step, state={"model": model.state_dict(), "optimiser": optimiser.state_dict()})
            if step == FATAL_STEP and not me.restored:
                os.kill(os.getpid(), signal.SIGKILL)
    torch.distributed.destroy_process_group()
    return me.first_step, model.weight.detach().cpu()


def training_with_nccl_continues_after_a_kill() -> None:
    result = mobula.train.run(train, workers=torch.cuda.device_count(), gpus=1)
    model, optimiser = new_model()
    for step in range(STEPS):
        learn(model, optimiser, step)
    for first_step, weights in result.values:
        assert first_step > 0, "the gang did not continue from a state"
        # The mean of equal gradients may be rounded.
        torch.testing.assert_close(weights, model.weight.detach().cpu())


TRIALS = [
    a_pipeline_sets_a_poisonous_row_aside,
    a_service_replaces_a_poisoned_replica,
    training_with_nccl_continues_after_a_kill,
]
