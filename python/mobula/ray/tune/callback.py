"""Code that follows an experiment in the driver, for `RunConfig(callbacks=...)`."""

from __future__ import annotations

from typing import Any

from .._missing import getattr_of
from ..train import Checkpoint
from .experiment import Trial

__getattr__ = getattr_of(__name__)


class Callback:
    """The base of a callback. `iteration` counts the events, and `trials` are the trials that have begun."""

    def setup(self, **info: Any) -> None:
        """Runs first, and gets `stop`, `num_samples` and `total_num_samples`."""

    def on_trial_start(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        """Runs when a trial is submitted, and not again if it restarts after a failure."""

    def on_trial_result(
        self, iteration: int, trials: list[Trial], trial: Trial, result: dict[str, Any], **info: Any
    ) -> None:
        """Runs for each result, while the trial waits."""

    def on_checkpoint(
        self, iteration: int, trials: list[Trial], trial: Trial, checkpoint: Checkpoint, **info: Any
    ) -> None:
        """Runs after `on_trial_result` if the result has come with a checkpoint."""

    def on_trial_save(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        """Runs after `on_checkpoint`."""

    def on_trial_complete(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        """Runs when a trial has ended or has been stopped."""

    def on_trial_error(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        """Runs when a trial has failed for good."""

    def on_experiment_end(self, trials: list[Trial], **info: Any) -> None:
        """Runs last, unless the experiment raises an exception."""
