"""Decides which trials are not worth continuing."""

from __future__ import annotations

import math


class Asha:
    """Asynchronous successive halving (Li et al., 2020).

    After `grace`, `grace * factor`, `grace * factor**2`, ... steps, a trial continues only if it is in the
    best `1 / factor` of the trials that have come that far.

    Several `brackets` make it asynchronous Hyperband, which also gives slow starters a chance. The trials
    take turns among the brackets and compete only within theirs, and each bracket has `factor` times the
    grace of the bracket before.
    """

    def __init__(self, grace: int = 1, factor: float = 3, brackets: int = 1) -> None:
        if grace < 1 or factor < 2 or brackets < 1:
            raise ValueError("`grace` and `brackets` must be at least 1, and `factor` at least 2")
        self.grace, self.factor, self.brackets = grace, factor, brackets
        #: The loss of each trial, by bracket and step.
        self.rungs: dict[tuple[int, int], dict[int, float]] = {}

    def is_rung(self, step: int, trial: int = 0) -> bool:
        powers = range(trial % self.brackets, step.bit_length())
        return any(math.ceil(self.grace * self.factor**power) == step for power in powers)

    def continues(self, trial: int, step: int, loss: float) -> bool:
        # A trial that is repeated after a crash replaces its own entry.
        rung = self.rungs.setdefault((trial % self.brackets, step), {})
        rung[trial] = loss
        return sum(other < loss for other in rung.values()) < math.ceil(len(rung) / self.factor)
