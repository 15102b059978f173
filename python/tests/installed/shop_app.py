"""The workflows of the tests. Each notes what its steps do in a folder, whose files also control them."""

import asyncio
import dataclasses
import datetime as dt
import os
import time
from decimal import Decimal
from pathlib import Path
from typing import Optional
from uuid import UUID

import mobula


@dataclasses.dataclass
class Claim:
    folder: Path
    cents: int = 500


@dataclasses.dataclass
class Receipt:
    id: UUID
    amount: Decimal
    at: dt.datetime
    valid_for: dt.timedelta
    lines: dict[int, tuple[bytes, Optional[float]]]


RECEIPT = Receipt(
    UUID(int=7),
    Decimal("1.10"),
    dt.datetime(2026, 1, 2, 3, 4, 5, 6, dt.timezone.utc),
    dt.timedelta(days=1, microseconds=1),
    {1: (b"\0\xff", 0.5), 2: (b"", None)},
)


def note(folder: Path, name: str) -> str:
    """Runs until no file `hold NAME` exists."""
    with open(folder / "notes", "a") as notes:
        notes.write(f"{name} {mobula.current_step().key} {os.getpid()}\n")
    while (folder / f"hold {name}").exists():
        time.sleep(0.01)
    return name


def notes(folder, column=0):
    lines = (folder / "notes").read_text().splitlines() if (folder / "notes").exists() else []
    return [line.split()[column] for line in lines]


async def judge(claim: Claim, name: str) -> Claim:
    await asyncio.to_thread(note, claim.folder, name)
    mobula.current_step().spent("tokens", 10)
    claim.cents -= len(name)
    return claim


@mobula.workflow("shop.refund/1")
async def refund(flow: mobula.Flow, claim: Claim) -> tuple[int, list[str]]:
    """The branch that is judged first also reports first, so a replay must keep the order of results."""
    order = []

    async def branch(name):
        judged = await flow.options(reserve={"tokens": 100}).step(judge, claim, name)
        order.append(await flow.step(note, claim.folder, f"report-{name}"))
        return judged.cents

    cents = await asyncio.gather(branch("slow"), branch("fastest"))
    if not await flow.signal("clerk", bool, timeout=dt.timedelta(days=3)):
        return 0, order
    await flow.options(once=True).step(note, claim.folder, "pay")
    return min(cents), order


@mobula.workflow("shop.receipt/1")
async def receipt(flow: mobula.Flow, given: Receipt) -> list[Receipt]:
    made, _ = await asyncio.gather(
        asyncio.wait_for(flow.options(returns=Receipt).step(lambda: given), 600), flow.now()
    )
    return [given, made, await flow.signal("last", Receipt)]


@mobula.workflow("shop.case/1", fails_on=ZeroDivisionError)
async def case(flow: mobula.Flow, which: tuple[str, Path]):
    return await globals()[which[0]](flow, which[1])


@mobula.workflow("shop.nap/1")
async def nap(flow: mobula.Flow, folder: Path) -> None:
    try:
        await flow.step(note, folder, "asleep")
        await asyncio.sleep(10**6)
    finally:
        await flow.options(despite_cancel=True).step(note, folder, "woken")


@mobula.workflow("shop.square/1")
async def square(flow: mobula.Flow, number: int = 3) -> int:
    return await flow.step(lambda: number * number)


@mobula.task
def cube(number):
    return number**3


def flaky(attempts: list[int]) -> list[int]:
    attempts.append(mobula.current_step().attempt)
    if attempts != [3]:
        raise KeyError("not yet")
    return attempts


def refuse():
    raise mobula.Fatal(f"declined at attempt {mobula.current_step().attempt}")


async def failures(flow, folder):
    attempts = [
        flow.step(flaky, []),
        flow.options(retries=1).step(flaky, []),
        flow.step(refuse),
        flow.options(once=True).step(refuse),
        flow.options(retries=0, timeout=0.01).step(asyncio.sleep, 600),
        flow.step(dt.date.today),
        flow.options(reserve={"tokens": 11}).step(note, folder, "dear"),
    ]
    results = await asyncio.gather(*attempts, return_exceptions=True)
    return [results[0], *([type(it).__name__, it.is_unknown, str(it)] for it in results[1:])]


async def failed_step(flow, folder):
    await flow.step(refuse)


async def listed_failure(flow, folder):
    return 1 / 0


async def mistake(flow, folder):
    return [][0]


async def doubt(flow, folder):
    return await flow.options(once=True, returns=int).step(int, "after the payment")


async def ineffective(flow, folder):
    await flow.options(retries=3).sleep(1)


async def nested_handle(flow, folder):
    square.start("inner")


async def family(flow, folder):
    return await asyncio.gather(*(flow.child(square, n) for n in range(3)), flow.child(square))


async def parent(flow, folder):
    try:
        await flow.child(nap, folder)
    finally:
        await flow.options(despite_cancel=True).step(note, folder, "parent")


async def impatient(flow, folder):
    child = asyncio.ensure_future(flow.child(nap, folder))
    await flow.signal("enough")
    child.cancel()
    return "done"


async def nested_doubt(flow, folder):
    return await flow.child(case, ("doubt", folder))


async def payment(flow, folder):
    return await flow.options(once=True).step(note, folder, "pay")


async def give_up(flow, folder, name):
    """Gives its child no more time once it gets a signal."""
    child = asyncio.ensure_future(flow.child(case, (name, folder)))
    await flow.signal("enough")
    try:
        return await asyncio.wait_for(child, 0.01)
    except asyncio.TimeoutError:
        await flow.step(note, folder, "page")
        return flow.unknown_outcomes


async def gives_up_doubt(flow, folder):
    return await give_up(flow, folder, "doubt")


async def gives_up_nested_doubt(flow, folder):
    return await give_up(flow, folder, "nested_doubt")


async def gives_up_payment(flow, folder):
    return await give_up(flow, folder, "payment")


async def timeouts(flow, folder):
    began = await flow.now()
    try:
        await asyncio.wait_for(flow.signal("late", int), 0.05)
    except asyncio.TimeoutError:
        waited = await flow.now() - began
    missing = await flow.signal("never", timeout=0)
    await flow.step(note, folder, "listening")
    return [waited >= dt.timedelta(seconds=0.05), missing, [await flow.signal("late", int) for _ in range(2)]]


async def neighbours(flow, folder):
    async def inner():
        return await (await square.start_async("from a step", 5))

    return [await flow.step(lambda: mobula.get(cube.remote(3))), await flow.step(inner)]


async def large(flow, folder):
    parts = await asyncio.gather(*(flow.step(bytes, 500_000) for _ in range(40)))
    await flow.step(end_process_once, folder)
    return sum(map(len, parts))


def end_process_once(folder):
    if not (folder / "ended").exists():
        (folder / "ended").touch()
        os._exit(1)


async def killer(flow, folder):
    await flow.step(os._exit, 1)


async def patient(flow, folder):
    return await flow.step(note, folder, "patient")
