"""For a trainable function that calls the `fit` of a trainer itself."""

from __future__ import annotations

from typing import Any

from ...train import Checkpoint, UserCallback, report

CHECKPOINT_PATH_KEY = "checkpoint_path"


class TuneReportCallback(UserCallback):
    """Reports the metrics of rank 0 as results of the trial, with the path of their checkpoint among them."""

    def after_report(
        self, run_context: Any, metrics: list[dict[str, Any]], checkpoint: Checkpoint | None
    ) -> None:
        report({**metrics[0], CHECKPOINT_PATH_KEY: checkpoint.path} if checkpoint else metrics[0])
