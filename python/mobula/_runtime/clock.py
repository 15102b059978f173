"""Calls functions at their time, on one thread for all of them."""

from __future__ import annotations

import heapq
import itertools
import threading
from collections.abc import Callable
from time import monotonic


class Clock:
    def __init__(self) -> None:
        self.due: list[tuple[float, int, Callable[[], object]]] = []
        self.numbers = itertools.count()
        self.changed = threading.Condition()
        self.is_started = False
        self.thread: threading.Thread | None = None

    def at(self, time: float, function: Callable[[], object]) -> None:
        """Calls `function`, which must not block, once `monotonic()` has reached `time`."""
        with self.changed:
            heapq.heappush(self.due, (time, next(self.numbers), function))
            self._wake()

    def start(self) -> None:
        """Nothing is called before this."""
        with self.changed:
            self.is_started = True
            self._wake()

    def _wake(self) -> None:
        if self.thread is None and self.is_started and self.due:
            self.thread = threading.Thread(target=self._run, name="mobula-clock", daemon=True)
            self.thread.start()
        self.changed.notify()

    def _run(self) -> None:
        while True:
            self._next()()

    def _next(self) -> Callable[[], object]:
        with self.changed:
            while not self.due or self.due[0][0] > monotonic():
                wait = self.due[0][0] - monotonic() if self.due else threading.TIMEOUT_MAX
                self.changed.wait(min(wait, threading.TIMEOUT_MAX))
            return heapq.heappop(self.due)[2]
