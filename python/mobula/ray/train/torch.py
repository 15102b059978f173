"""Training with PyTorch: the trainer, and what a training function calls to prepare its model and data."""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from importlib import import_module
from typing import Any

import torch
from torch.utils.data import DataLoader, DistributedSampler, IterableDataset, RandomSampler, SequentialSampler

from ... import api
from ..._runtime.notes import note
from ...train.agent import ON_CPU
from .._missing import getattr_of, lacks
from . import _session
from .data_parallel_trainer import DataParallelTrainer

__getattr__ = getattr_of(__name__)

# The settings that a `DataLoader` keeps when it gets another sampler.
OF_LOADERS = (
    "batch_size collate_fn drop_last generator multiprocessing_context num_workers persistent_workers "
    "pin_memory prefetch_factor timeout worker_init_fn".split()
)


@dataclass
class TorchConfig:
    """The settings of the process group. The default backend is NCCL with GPUs, and Gloo without."""

    backend: str | None = None
    init_method: str = "env"
    timeout_s: float = 1800

    def __post_init__(self) -> None:
        if self.init_method != "env":
            raise NotImplementedError(lacks(f"TorchConfig(init_method={self.init_method!r})"))


class TorchTrainer(DataParallelTrainer):
    """A `DataParallelTrainer` whose workers have PyTorch's default process group."""

    def __init__(
        self,
        train_loop_per_worker: Callable[..., Any],
        *,
        torch_config: TorchConfig | None = None,
        **options: Any,
    ) -> None:
        super().__init__(train_loop_per_worker, **options)
        self.torch_config = torch_config or TorchConfig()

    def _wrap(self, function: Callable[[], Any]) -> Callable[[], Any]:
        return partial(_in_process_group, function, self.torch_config, self.scaling_config.use_gpu)


def get_device() -> Any:
    """Returns the first of `get_devices()`."""
    return get_devices()[0]


def get_devices() -> list[Any]:
    """Returns the GPUs of this worker or task, or the CPU if it has none that PyTorch can use."""
    if not torch.cuda.is_available():
        return [torch.device("cpu")]
    me = getattr(_session.current, "me", None)
    names = me.devices if me else [f"cuda:{number}" for number in range(len(api.gpus()))]
    return [torch.device(name) for name in names or ["cpu"]]


def prepare_model(
    model: Any,
    move_to_device: Any = True,
    parallel_strategy: str | None = "ddp",
    parallel_strategy_kwargs: Mapping[str, Any] | None = None,
) -> Any:
    """Moves a model to this worker's device, and with several workers wraps it for "ddp" or "fsdp"."""
    if parallel_strategy not in ("ddp", "fsdp", None):
        raise ValueError(f'`parallel_strategy` is "ddp", "fsdp" or None, not {parallel_strategy!r}')
    device = move_to_device if isinstance(move_to_device, torch.device) else get_device()
    model, options = model.to(device) if move_to_device else model, parallel_strategy_kwargs or {}
    if parallel_strategy is None or _world_size() == 1:
        return model
    if parallel_strategy == "fsdp":
        from torch.distributed.fsdp import FullyShardedDataParallel

        return FullyShardedDataParallel(model, **options)
    placed = {"device_ids": [device], "output_device": device} if device.type == "cuda" else {}
    return torch.nn.parallel.DistributedDataParallel(model, **{**placed, **options})


def prepare_data_loader(
    data_loader: Any, add_dist_sampler: bool = True, move_to_device: bool = True, auto_transfer: bool = True
) -> Any:
    """Gives each worker its part of the data with a `DistributedSampler`, and moves batches to its device.

    With `auto_transfer`, the host does not wait for a copy from pinned memory. Raises `ValueError` for a
    loader with a `batch_sampler`.
    """
    is_divided = isinstance(data_loader.sampler, DistributedSampler)
    is_stream = isinstance(data_loader.dataset, IterableDataset)
    if add_dist_sampler and _world_size() > 1 and not is_divided and not is_stream:
        data_loader = _divided(data_loader)
    return _MovingLoader(data_loader, get_device(), auto_transfer) if move_to_device else data_loader


def enable_reproducibility(seed: int = 0) -> None:
    """Seeds PyTorch, `random` and NumPy, and permits only deterministic algorithms."""
    os.environ["CUBLAS_WORKSPACE_CONFIG"] = ":4096:8"
    torch.backends.cudnn.benchmark = False
    torch.use_deterministic_algorithms(True)
    for set_seed in (torch.manual_seed, random.seed, import_module("numpy.random").seed):
        set_seed(seed)


class _MovingLoader(DataLoader):  # type: ignore[misc]
    """Has the attributes of another loader, and yields its batches on a device."""

    def __init__(self, loader: Any, device: Any, non_blocking: bool) -> None:
        self.__dict__.update(vars(loader), _loader=loader, _device=device, _non_blocking=non_blocking)

    def __len__(self) -> int:
        return len(self._loader)

    def __iter__(self) -> Iterator[Any]:
        return (_moved(batch, self._device, self._non_blocking) for batch in self._loader)


def _in_process_group(function: Callable[[], Any], config: TorchConfig, use_gpu: bool) -> None:
    has_gpu = get_device().type == "cuda"
    if use_gpu and not has_gpu:
        note("`use_gpu` is set, but PyTorch finds no GPU here, so this worker trains on the CPU")
        os.environ.setdefault(ON_CPU, "true")
    backend = config.backend or ("nccl" if has_gpu else "gloo")
    torch.distributed.init_process_group(backend, timeout=timedelta(seconds=config.timeout_s))
    function()
    if torch.distributed.is_initialized():
        torch.distributed.destroy_process_group()


def _world_size() -> int:
    """A trial of Tune has no process group."""
    return int(torch.distributed.get_world_size()) if torch.distributed.is_initialized() else 1


def _divided(loader: Any) -> Any:
    remedy = "to keep it, divide the data among the workers yourself and pass `add_dist_sampler=False`"
    if loader.batch_size is None and loader.batch_sampler is not None:
        raise ValueError(f"a `DistributedSampler` cannot replace a `batch_sampler`: {remedy}")
    if not isinstance(loader.sampler, (RandomSampler, SequentialSampler)):
        note(f"a `DistributedSampler` replaces the {type(loader.sampler).__name__} of a loader: {remedy}")
    sampler = DistributedSampler(loader.dataset, shuffle=not isinstance(loader.sampler, SequentialSampler))
    return DataLoader(loader.dataset, sampler=sampler, **{name: getattr(loader, name) for name in OF_LOADERS})


def _moved(batch: Any, device: Any, non_blocking: bool = False) -> Any:
    move = partial(_moved, device=device, non_blocking=non_blocking)
    if isinstance(batch, torch.Tensor):
        return batch.to(device, non_blocking=non_blocking)
    if isinstance(batch, Mapping):
        return {name: move(value) for name, value in batch.items()}
    if isinstance(batch, (list, tuple)):
        return getattr(batch, "_make", type(batch))([move(value) for value in batch])
    return batch
