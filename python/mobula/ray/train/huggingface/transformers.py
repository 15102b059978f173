"""Training with the `Trainer` of Transformers, which understands the variables of torchrun."""

from __future__ import annotations

import os
import tempfile
from typing import Any

from transformers import TrainerCallback

from ..._missing import getattr_of
from .._checkpoint import Checkpoint
from .._datasets import Batches
from .._session import report

__getattr__ = getattr_of(__name__)


class RayTrainReportCallback(TrainerCallback):  # type: ignore[misc]
    """Reports the logged metrics with each checkpoint of the trainer, as the folder `CHECKPOINT_NAME`."""

    CHECKPOINT_NAME = "checkpoint"

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        metrics = {name: value for entry in state.log_history for name, value in entry.items()}
        saved = os.path.abspath(os.path.join(args.output_dir, f"checkpoint-{state.global_step}"))
        # The workers of a host write into one folder, so one of them copies it once all have written.
        args.distributed_state.wait_for_everyone()
        if args.local_process_index or not os.path.isdir(saved):
            return report(metrics)
        with tempfile.TemporaryDirectory() as folder:
            os.symlink(saved, os.path.join(folder, self.CHECKPOINT_NAME))
            report(metrics, Checkpoint(folder))


def prepare_trainer(trainer: Any) -> Any:
    """Returns the trainer. Raises `NotImplementedError` if its data comes from `get_dataset_shard`."""
    if any(isinstance(it, Batches) for it in (trainer.train_dataset, trainer.eval_dataset)):
        raise NotImplementedError(
            "this trainer cannot read `get_dataset_shard`: give it a dataset of PyTorch"
        )
    return trainer
