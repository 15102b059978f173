"""The progress bar of `experimental.tqdm_ray`."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sized
from math import inf
from time import monotonic
from typing import Any

PRINT_INTERVAL_S = 1.0


class tqdm:
    """Prints whole lines, which workers can pass on to their driver. Options of the layout have no effect."""

    def __init__(
        self, iterable: Iterable[Any] = (), desc: str | None = None, total: int | None = None, **layout: Any
    ) -> None:
        self.iterable, self.desc, self.n = iterable, desc or "", 0
        self.total = total or (len(iterable) if isinstance(iterable, Sized) else None)
        self._printed, self._line = -inf, ""

    def set_description(self, desc: str) -> None:
        self.desc = desc

    def update(self, n: int = 1) -> None:
        self.n += n
        self.refresh()

    def refresh(self) -> None:
        if monotonic() - self._printed >= PRINT_INTERVAL_S:
            self._print()

    def close(self) -> None:
        self._print()

    def __iter__(self) -> Iterator[Any]:
        for item in self.iterable:
            yield item
            self.update()
        self.close()

    def _print(self) -> None:
        line = f"{self.desc}: " * bool(self.desc) + str(self.n) + f"/{self.total}" * bool(self.total)
        if line != self._line:
            self._printed, self._line = monotonic(), line
            print(line, file=sys.stderr)
