"""What the sides in Python share: the digest of `../src/job.rs`, and the window of the rivals."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

Event = dict[str, Any]


@dataclass
class Output:
    count: int = 0
    digest: int = 0

    def add(self, results: Iterable[Event]) -> None:
        for result in results:
            (a, b, c), (d, e, f) = result["of_card"], result["of_merchant"]
            mixed = a + 31 * d + 1_009 * (b + 31 * e) + 1_000_003 * (c + 31 * f)
            self.digest += (result["id"] + 1) * int(mixed)
            self.count += 1

    def report(self, seconds: float) -> None:
        print(json.dumps({"count": self.count, "digest": self.digest % 2**64, "seconds": seconds}))


def record(window: list[int], time: int, cents: int) -> list[int]:
    """Adds a payment, and returns the count, sum and maximum of the last hour.

    A window has these three, and then the minute, count, sum and maximum of each bucket that is not empty.
    A flat list is what the rivals copy and encode fastest.
    """
    minute = time // 60_000
    if not window:
        window += 0, 0, 0, minute, 1, cents, cents
    elif window[-4] == minute:
        window[-3] += 1
        window[-2] += cents
        if cents > window[-1]:
            window[-1] = cents
    else:
        window += minute, 1, cents, cents
        while window[3] <= minute - 60:
            window[0] -= window[4]
            window[1] -= window[5]
            if window[6] == window[2]:
                window[2] = max(window[10::4])
            del window[3:7]
    window[0] += 1
    window[1] += cents
    if cents > window[2]:
        window[2] = cents
    return window[:3]
