"""Training with Lightning. Its `Trainer` understands the variables of torchrun, so little is left to add."""

from __future__ import annotations

import os
import tempfile
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from .._missing import getattr_of
from ._checkpoint import Checkpoint
from ._session import report
from .torch import get_device

__getattr__ = getattr_of(__name__)

# The library is published under two names.
pl: Any = import_module("lightning.pytorch" if find_spec("lightning") else "pytorch_lightning")
_environments: Any = import_module(f"{pl.__name__}.plugins.environments")


class RayLightningEnvironment(_environments.TorchElasticEnvironment):  # type: ignore[misc]
    """Tells Lightning the ranks of the workers."""

    def validate_settings(self, num_devices: int, num_nodes: int) -> None:
        """The `ScalingConfig` decides on the number of workers, whatever the `Trainer` was told."""


class _OnOwnDevice:
    world_size: int
    global_rank: int

    @property
    def root_device(self) -> Any:
        return get_device()

    @property
    def distributed_sampler_kwargs(self) -> dict[str, int]:
        return {"num_replicas": self.world_size, "rank": self.global_rank}


class RayDDPStrategy(_OnOwnDevice, pl.strategies.DDPStrategy):  # type: ignore[misc]
    """Lightning's `DDPStrategy` for the workers of a `TorchTrainer`."""


class RayFSDPStrategy(_OnOwnDevice, pl.strategies.FSDPStrategy):  # type: ignore[misc]
    """Lightning's `FSDPStrategy` for the workers of a `TorchTrainer`."""


class RayTrainReportCallback(pl.Callback):  # type: ignore[misc]
    """Reports the logged metrics after each epoch, and a checkpoint that has the file `CHECKPOINT_NAME`."""

    CHECKPOINT_NAME = "checkpoint.ckpt"

    def on_train_epoch_end(self, trainer: Any, pl_module: Any) -> None:
        metrics = {name: value.item() for name, value in trainer.callback_metrics.items()}
        metrics.update(epoch=trainer.current_epoch, step=trainer.global_step)
        with tempfile.TemporaryDirectory() as folder:
            trainer.save_checkpoint(os.path.join(folder, self.CHECKPOINT_NAME), weights_only=False)
            report(metrics, Checkpoint(folder) if os.listdir(folder) else None)


def prepare_trainer(trainer: Any) -> Any:
    """Returns the trainer. Raises `RuntimeError` if its workers would not train together."""
    if not isinstance(trainer.strategy, _OnOwnDevice):
        given = type(trainer.strategy).__name__
        raise RuntimeError(f"the strategy must be a `RayDDPStrategy` or a `RayFSDPStrategy`, not {given}")
    return trainer
