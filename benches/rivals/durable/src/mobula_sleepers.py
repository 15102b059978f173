"""Measures workflows that sleep on Mobula. The arguments are the journal and the number of workflows."""

import asyncio
import json
import os
import statistics
import sys
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import mobula

WAVE = 1_000
WAVE_SECONDS = 1
# A waiting workflow leaves memory after at most 10 s.
REST_SECONDS = 15
WOKEN = 200
TIMEOUT_SECONDS = 120


async def greet(number: int) -> str:
    return f"Hello, visitor {number}."


async def note_times(entered: float) -> tuple[float, float]:
    # All processes of a machine share this clock.
    return entered, time.monotonic()


@mobula.workflow("rivals.conversation/1")
async def conversation(flow: mobula.Flow, number: int) -> tuple[float, float]:
    # This differs in each replay on purpose: it proves that the workflow had left memory.
    entered = time.monotonic()
    await flow.step(greet, number)
    await flow.signal("reply", bool, timeout=timedelta(days=3))
    return await flow.step(note_times, entered)


async def put_to_sleep(number: int) -> None:
    handle = await conversation.start_async(str(number), number)
    while (state := await handle.status_async()).status != "waiting":
        if state.status != "running":
            raise RuntimeError(f"conversation {number} is {state.status}: {state.reason}")
        await asyncio.sleep(0.1)


async def memory_after(numbers: range) -> int:
    """Starts these conversations, lets them leave memory, and returns the resident bytes that remain."""
    for first in range(0, len(numbers), WAVE):
        # The even pace bounds how many are in memory at a time, and so the allocators' high-water marks.
        wave = map(put_to_sleep, numbers[first : first + WAVE])
        await asyncio.wait_for(asyncio.gather(asyncio.sleep(WAVE_SECONDS), *wave), TIMEOUT_SECONDS)
    await asyncio.sleep(REST_SECONDS)
    sizes = resident_sizes_below(os.getpid())
    megabytes = " + ".join(f"{size / 1e6:.1f}" for size in sizes)
    print(
        f"{numbers.stop} sleepers: the node and its workers have {megabytes} MB",
        file=sys.stderr,
    )
    return sum(sizes)


def resident_sizes_below(ancestor: int) -> list[int]:
    """Returns the resident bytes of each descendant of a process, parents first."""
    sizes = []
    for status in Path("/proc").glob("[0-9]*/status"):
        # Any process of the machine may end meanwhile.
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = status.read_text(errors="replace").splitlines()
            fields = dict(line.partition(":")[::2] for line in lines)
            if int(fields["PPid"]) == ancestor and "VmRSS" in fields:
                sizes += [
                    int(fields["VmRSS"].split()[0]) * 1024,
                    *resident_sizes_below(int(fields["Pid"])),
                ]
    return sizes


async def seconds_to_wake(number: int) -> float:
    handle = conversation.at(str(number))
    sent = time.monotonic()
    await handle.signal_async("reply", True)
    entered, stepped = await asyncio.wait_for(handle.result_async(), TIMEOUT_SECONDS)
    if entered < sent:
        raise RuntimeError(f"conversation {number} was still in memory")
    return stepped - sent


async def measure(count: int) -> None:
    # The first fifth pays for what does not grow: processes, caches and the allocators' free memory.
    first = count // 5
    before = await memory_after(range(first))
    after = await memory_after(range(first, count))
    woken = min(WOKEN, count)
    delays = [await seconds_to_wake(index * count // woken) for index in range(woken)]
    samples = [
        {"value": (after - before) / (count - first), "unit": "B"},
        {"value": statistics.median(delays) * 1e6, "unit": "us"},
        {"value": max(delays) * 1e3, "unit": "ms"},
    ]
    print(json.dumps(samples))


if __name__ == "__main__":
    mobula.init(journal=sys.argv[1], cpus=2)
    asyncio.run(measure(int(sys.argv[2])))
