"""Measures `mobula check` over open workflows, of which an edit breaks some. The argument is their number."""

import asyncio
import hashlib
import json
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import mobula
from mobula._runtime.driver import find_binary

RUNS_DEFAULT = 10_000
WAVE = 250
TIMEOUT_SECONDS = 600
#: The edit removes a step that each 97th order has, and changes the price of each 41st.
FAXED, DISCOUNTED = 97, 41
#: This is true in the copy of this file that is checked.
IS_EDITED = False


async def look_up(number: int) -> int:
    return 1_000 + number


async def reserve(number: int, cents: int) -> str:
    return f"{cents} cents for order {number}"


async def notify(text: str) -> None:
    pass


async def send_fax(text: str) -> None:
    pass


@mobula.workflow("rivals.order/1")
async def order(flow: mobula.Flow, number: int) -> bool:
    cents = await flow.step(look_up, number)
    if IS_EDITED and number % DISCOUNTED == 0:
        cents -= 1
    reservation = await flow.step(reserve, number, cents)
    await asyncio.gather(flow.step(notify, "the shop"), flow.step(notify, reservation))
    if not IS_EDITED and number % FAXED == 0:
        await flow.step(send_fax, reservation)
    return await flow.signal("approved", bool)


async def begin(number: int) -> None:
    handle = await order.start_async(str(number), number)
    while (state := await handle.status_async()).status != "waiting":
        if state.status != "running":
            raise RuntimeError(f"order {number} is {state.status}: {state.reason}")
        await asyncio.sleep(0.2)


async def fill(count: int) -> None:
    for first in range(0, count, WAVE):
        wave = map(begin, range(first, min(first + WAVE, count)))
        await asyncio.wait_for(asyncio.gather(*wave), TIMEOUT_SECONDS)


def check(journal: Path, app: Path) -> list[tuple[int, str]]:
    """Returns the number of each order that the command names, with `be stuck` or `differ`."""
    command = [find_binary(), "check", f"--journal={journal}", f"--app={app}", "--json"]
    command += [f"--python={sys.executable}", f"--timeout={TIMEOUT_SECONDS}"]
    printed = subprocess.run(command, stdout=subprocess.PIPE).stdout
    named = []
    for finding in json.loads(printed)["findings"]:
        line = f"{finding['subject']}: {finding['text']}"
        if not (parts := re.match(r'workflow "(\d+)" of \S+ it would (be stuck|differ):', line)):
            raise RuntimeError(f"unexpected finding: {line}")
        named.append((int(parts[1]), parts[2]))
    return sorted(named)


def digest_of(journal: Path) -> str:
    """Covers SQLite's log too, which a reader may create empty."""
    files = journal, journal.with_name(f"{journal.name}-wal")
    return hashlib.sha256(b"".join(it.read_bytes() for it in files if it.exists())).hexdigest()


def measure(folder: Path, count: int) -> None:
    journal, edited = folder / "orders.db", folder / "orders.py"
    mobula.init(journal=journal, cpus=2)
    asyncio.run(fill(count))
    mobula.shutdown()
    edited.write_text(Path(__file__).read_text().replace("IS_EDITED = False", "IS_EDITED = True", 1))

    before, began = digest_of(journal), time.monotonic()
    named = check(journal, edited)
    seconds = time.monotonic() - began

    stuck = set(range(0, count, FAXED))
    differing = set(range(0, count, DISCOUNTED)) - stuck
    broken = sorted([*((it, "be stuck") for it in stuck), *((it, "differ") for it in differing)])
    if named != broken:
        raise RuntimeError(f"the check is wrong about these orders: {sorted({*named} ^ {*broken})}")
    if digest_of(journal) != before:
        raise RuntimeError("the check has changed the journal")
    print(f"{count} open workflows in {seconds:.1f} s: {len(stuck)} stuck, {len(differing)} differ")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        measure(Path(temporary), int(sys.argv[1]) if sys.argv[1:] else RUNS_DEFAULT)
