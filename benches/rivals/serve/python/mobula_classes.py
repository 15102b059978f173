"""The classes of the scenarios `node_kill` and `bad_neighbours`."""

import asyncio
import os
import threading
import time
from collections.abc import Iterator

import mobula


class Journaled:
    """Notes the process of its node and the number of each request that it begins."""

    def __init__(self, journal: str) -> None:
        self.journal = os.open(journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    async def __call__(self, number: int) -> None:
        os.write(self.journal, f"{os.getppid()} {number}\n".encode())
        await asyncio.sleep(0.1)


class Shared:
    def double(self, x: int) -> dict[str, int]:
        return {"y": 2 * x}

    @mobula.batched(max=8)
    def halve(self, x: list[int]) -> list[dict[str, int]]:
        # Long enough for good and bad rows to meet in a batch.
        time.sleep(0.01)
        if any(one % 2 for one in x):
            raise ValueError("a row is odd")
        return [{"y": one // 2} for one in x]

    def count(self, x: int) -> Iterator[dict[str, int]]:
        for y in range(x - 10, x + 1):
            yield {"y": y}

    def hang(self) -> None:
        threading.Event().wait()

    def flood(self) -> Iterator[str]:
        while True:
            yield "x" * 10_000
