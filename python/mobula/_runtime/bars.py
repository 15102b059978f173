"""Keeps the progress bars of several workers from overwriting each other in the output of their driver."""

from __future__ import annotations

from math import inf
from time import monotonic
from typing import NamedTuple

# How often each of several bars gets a line.
INTERVAL_S = 1.0
# A bar that has not changed for this long no longer counts. Its process may have died.
STALE_S = 60.0


class _Bar(NamedTuple):
    changed: float
    shown: float
    #: Its latest state, if that was left out.
    unshown: str


class Bars:
    """A line that ends in a carriage return is a bar. One alone is drawn in place, and several get lines."""

    def __init__(self) -> None:
        #: The unfinished bars, by the prefix of their lines.
        self.open: dict[str, _Bar] = {}

    def arranged(self, line: str) -> str:
        """Takes a line of a worker, which begins with the name of its task, and returns what to write."""
        if not self.open and not line.endswith("\r"):
            return line
        (prefix, _, text), now = line.partition("] "), monotonic()
        bar = self.open.pop(prefix, _Bar(now, -inf, ""))
        if not line.endswith("\r"):
            return bar.unshown if bar.unshown and not text.strip() else line
        self.open = {name: it for name, it in self.open.items() if now - it.changed < STALE_S}
        is_alone = not self.open
        # A bar begins with an empty line, and a bar that is cleared ends with it.
        if not text.strip():
            return line if is_alone else ""
        whole, is_due = f"{line[:-1]}\n", now - bar.shown >= INTERVAL_S
        if is_alone:
            self.open[prefix] = _Bar(now, bar.shown, "")
            return line
        self.open[prefix] = _Bar(now, now, "") if is_due else _Bar(now, bar.shown, whole)
        return whole if is_due else ""
