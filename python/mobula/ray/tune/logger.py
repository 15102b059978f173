"""The base of callbacks that record results."""

from __future__ import annotations

from typing import Any

from .._missing import getattr_of
from .callback import Callback
from .experiment import Trial

__getattr__ = getattr_of(__name__)
#: In Ray this is a package, so its modules are looked for, and `_extras` has the modules that exist.
__path__: list[str] = []


class LoggerCallback(Callback):
    """A `Callback` whose methods get only the trial that they concern."""

    def log_trial_start(self, trial: Trial) -> None:
        """Runs before the first result."""

    def log_trial_result(self, iteration: int, trial: Trial, result: dict[str, Any]) -> None:
        """Runs for each result."""

    def log_trial_save(self, trial: Trial) -> None:
        """Runs for each checkpoint."""

    def log_trial_end(self, trial: Trial, failed: bool = False) -> None:
        """Runs after the last result."""

    def on_trial_start(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        self.log_trial_start(trial)

    def on_trial_result(
        self, iteration: int, trials: list[Trial], trial: Trial, result: dict[str, Any], **info: Any
    ) -> None:
        self.log_trial_result(iteration, trial, result)

    def on_trial_save(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        self.log_trial_save(trial)

    def on_trial_complete(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        self.log_trial_end(trial, failed=False)

    def on_trial_error(self, iteration: int, trials: list[Trial], trial: Trial, **info: Any) -> None:
        self.log_trial_end(trial, failed=True)
