"""Runs workflows on Mobula. The arguments are the database, the callers and the steps."""

import asyncio
from functools import partial

import mobula
from workflow_load import arguments, report


async def add(count: int) -> int:
    return count + 1


@mobula.workflow("rivals.count/1")
async def count_up(flow: mobula.Flow, steps: int) -> int:
    count = 0
    for _ in range(steps):
        count = await flow.step(add, count)
    return count


async def run(id: str, steps: int) -> int:
    handle = await count_up.start_async(id, steps)
    return await handle


if __name__ == "__main__":
    database, load = arguments()
    mobula.init(journal=database, cpus=2)
    asyncio.run(report(partial(load.call, run)))
