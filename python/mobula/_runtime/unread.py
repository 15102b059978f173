"""Reports the failures of tasks and calls whose result nobody reads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from . import raised
from .frames import Notice
from .handle import Value
from .notes import note

# What follows from the program's own `cancel` or `shutdown`.
INTENDED = (b"TaskCancelledError", b"MobulaError")


class Unread:
    """The failures that have not been read yet, by the number of their handle."""

    def __init__(self) -> None:
        self.failures: dict[int, tuple[str, int, bytes]] = {}
        #: The handles of the actors that this process has killed.
        self.killed: set[int] = set()
        # Only the first failure of a name and a class is printed.
        self.counts: Counter[tuple[str, str]] = Counter()

    def add(self, number: int, name: str, callee: int, kind: int, values: Sequence[Value]) -> None:
        data = bytes(values[0][0])
        if kind == Notice.RAISED or not (data.startswith(INTENDED) or callee in self.killed):
            self.failures[number] = name, kind, data

    def report(self, number: int) -> None:
        """Reports a failure if it has not been read, because its last reference is gone."""
        failure = self.failures.pop(number, None)
        if failure is None:
            return
        name, kind, data = failure
        if kind == Notice.RAISED:
            summary, text = raised.texts(data)
        else:
            summary = text = data.decode(errors="replace").replace(" ", ": ", 1)
        key = name, summary.partition(":")[0]
        self.counts[key] += 1
        if self.counts[key] == 1:
            note(f"{name} failed, and its result was never read: {text}")

    def report_all(self) -> None:
        for number in list(self.failures):
            self.report(number)
        for (name, error), count in self.counts.items():
            if count > 1:
                note(f"{name} failed {count} times with {error} without being read")
        self.counts.clear()
