"""What is known about a trial."""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class _Fields(NamedTuple):
    number: int
    params: dict[str, Any]
    #: The value after each step.
    values: list[float]
    #: Whether it was stopped early.
    pruned: bool = False
    error: Exception | None = None


class Trial(_Fields):
    """One run of the objective of a sweep, with one choice of parameters.

    It is a tuple of `number`, `params`, `values`, `pruned` and `error`, and also has `reports` and `state()`.
    """

    #: The metrics of each step, among which `"value"` is the value.
    reports: Sequence[dict[str, Any]] = ()
    _state: bytes | None = None

    def state(self) -> Any:
        """Returns the newest state that the trial has reported, or None."""
        return self._state and pickle.loads(self._state)


@dataclass
class Record:
    """A trial as the driver keeps it, in memory and in the folder of the sweep."""

    number: int
    params: dict[str, Any]
    #: What lets the search choose these parameters again.
    memo: Any = None
    reports: list[dict[str, Any]] = field(default_factory=list)
    state: bytes | None = None
    #: The number of reports up to the report with the state.
    saved_steps: int = 0
    is_finished: bool = False
    pruned: bool = False
    error: Exception | None = None
    #: The texts of the bounds of its parameters. Earlier releases have stored none.
    bounds: dict[str, str] | None = None
    #: The digests of the code with which it was read from a folder, if that has them.
    code: dict[str, str] | None = None

    def trial(self) -> Trial:
        values = [report["value"] for report in self.reports if "value" in report]
        trial = Trial(self.number, self.params, values, self.pruned, self.error)
        trial.reports, trial._state = list(self.reports), self.state
        return trial

    def roll_back(self) -> None:
        """Forgets what has happened since the newest state."""
        del self.reports[self.saved_steps :]
        self.is_finished, self.pruned, self.error = False, False, None
