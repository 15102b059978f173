"""Conditions that end trials, for `RunConfig(stop=...)`."""

from __future__ import annotations

from typing import Any

from .._missing import getattr_of

__getattr__ = getattr_of(__name__)


class Stopper:
    """The base of a condition that can also end the whole experiment. It runs in the driver."""

    def __call__(self, trial_id: str, result: dict[str, Any]) -> bool:
        """Returns whether the trial ends with this result."""
        return False

    def stop_all(self) -> bool:
        """Returns whether to start no more trials, and to end the others at their next results."""
        return False
