"""The callers, which are the same for all sides in Python, and what it takes to run a rival's server."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple, TypeVar

WARM_UP_SECONDS = 2
MEASURE_SECONDS = 5
START_SECONDS = 60
TIMEOUT_SECONDS = 300

T = TypeVar("T")


class Load(NamedTuple):
    """Callers, each of which waits for its workflow before it starts the next one."""

    callers: int
    steps: int

    async def call(self, run: Callable[[str, int], Awaitable[int]], seconds: float) -> int:
        """Returns how many steps were done. `run` takes a new id and counts up to a number in steps."""
        end = time.monotonic() + seconds

        async def caller() -> int:
            done = 0
            while time.monotonic() < end:
                count = await run(uuid.uuid4().hex, self.steps)
                if count != self.steps:
                    raise RuntimeError(f"a workflow of {self.steps} steps has returned {count!r}")
                done += count
            return done

        return sum(await asyncio.gather(*(caller() for _ in range(self.callers))))


def arguments() -> tuple[str, Load]:
    """Returns where the side keeps its data, and its load."""
    location, callers, steps = sys.argv[1:4]
    return location, Load(int(callers), int(steps))


async def report(call_for: Callable[[float], Awaitable[int]]) -> None:
    """Warms up, and then prints the steps a second, counted until the last workflow has ended."""
    await asyncio.wait_for(call_for(WARM_UP_SECONDS), TIMEOUT_SECONDS)
    began = time.monotonic()
    steps = await asyncio.wait_for(call_for(MEASURE_SECONDS), TIMEOUT_SECONDS)
    print(json.dumps([{"value": steps / (time.monotonic() - began), "unit": "step/s"}]))


@contextmanager
def running(command: list[str], env: dict[str, str]) -> Iterator[None]:
    """Runs a server that sees no other variables than `env`, and kills it with its children afterwards."""
    # Standard output is reserved for the samples.
    with subprocess.Popen(command, env=env, stdout=sys.stderr, start_new_session=True) as server:
        try:
            yield
        finally:
            os.killpg(server.pid, signal.SIGKILL)


async def once_ready(request: Callable[[], Awaitable[T]]) -> T:
    """Repeats a request while its server starts."""
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end:
        with suppress(Exception):
            return await request()
        await asyncio.sleep(0.2)
    return await request()
