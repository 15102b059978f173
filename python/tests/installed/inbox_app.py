"""Workflows that wait for people, for `test_workflow_inbox`."""

import asyncio
import errno
import time
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import mobula


@dataclass
class Question:
    text: str
    cents: Decimal


@dataclass
class Remark:
    text: str
    cents: Decimal


class Declined(Exception):
    def __init__(self, code, *, missing):
        super().__init__(code)
        self.missing, self.client = missing, object()


def wait_for_file(file: str) -> str:
    Path(f"{file} has begun").touch()
    while not Path(file).exists():
        time.sleep(0.01)
    return "paid"


@mobula.workflow("inbox.refund/1")
async def refund(flow: mobula.Flow, cents: int) -> bool:
    flow.publish("question", Question("Refund?", Decimal(cents)))
    flow.publish("stage", "asking")
    is_approved = await flow.signal("approved", bool)
    flow.publish("stage", "decided")
    return is_approved


@mobula.workflow("inbox.refund/2")
async def later_refund(flow: mobula.Flow, tags: set[str]) -> None:
    await flow.signal("screened", timeout=3600)


@mobula.workflow("inbox.thrifty/1", over_budget="wait")
async def thrifty(flow: mobula.Flow) -> int:
    return sum([await flow.options(reserve={"tokens": 60}).step(abs, -1) for _ in range(3)])


@mobula.workflow("inbox.race/1")
async def race(flow: mobula.Flow, gate: str) -> list[str]:
    await flow.step(wait_for_file, gate)
    waits = [flow.signal(name, str) for name in ("a", "b", "a", "c")]
    return [await it for it in asyncio.as_completed(waits)]


@mobula.workflow("inbox.impatient/1")
async def impatient(flow: mobula.Flow, gate: str) -> list[str]:
    """The signal cancels the payment, as a timeout would."""

    async def pay_and_mail():
        log.append(await flow.options(once=True).step(wait_for_file, gate))
        log.append(await flow.step(str, "mailed"))

    log = []
    payment = asyncio.create_task(pay_and_mail())
    await flow.signal("enough")
    payment.cancel()
    await asyncio.wait([payment])
    return [*log, "cancelled" if payment.cancelled() else "ended"]


@mobula.workflow("inbox.careless/1")
async def careless(flow: mobula.Flow, gate: str) -> str:
    payment = asyncio.create_task(flow.options(once=True).step(wait_for_file, gate))
    await flow.signal("enough")
    return "paid" if payment.done() else "not paid"


def fail(how: str) -> None:
    class Local(KeyError):
        pass

    raise {
        "declined": Declined("no funds", missing=Decimal("2.50")),
        "fatal": mobula.Fatal("never"),
        "file": FileNotFoundError(errno.ENOENT, "gone", "a.txt"),
        "local": Local("key"),
    }[how]


@mobula.workflow("inbox.errors/1")
async def errors(flow: mobula.Flow) -> list[str]:
    caught, step = [], flow.options(retries=0).step
    try:
        await step(fail, "declined")
    except Declined as error:
        caught += [repr((error.args, error.missing, error.client, error.step)), str(error)]
    try:
        await step(fail, "fatal")
    except mobula.Fatal as error:
        caught.append(repr(isinstance(error, mobula.StepFailed)))
    try:
        await step(fail, "file")
    except FileNotFoundError as error:
        caught.append(f"{errno.errorcode[error.errno]} {error.filename}")
    try:
        await step(fail, "local")
    except KeyError as error:
        caught.append(error.args[0])
    return caught


def busy() -> None:
    mobula.current_step().retry_after(7200)
    raise RuntimeError("busy")


@mobula.workflow("inbox.pauses/1")
async def pauses(flow: mobula.Flow) -> list[float]:
    """Returns the hours that the loop's clock shows after each way to pause."""
    hours, clock = [], asyncio.get_running_loop().time
    for step in (
        lambda: flow.options(retries=3, pauses=(3600, 7200)).step(fail, "local"),
        lambda: flow.options(retries=1).step(busy),
        lambda: flow.sleep(3600),
    ):
        await asyncio.gather(step(), return_exceptions=True)
        hours.append(round(clock() / 3600))
    return hours
