"""The entities of the tests, and workflows with streams, queues and continuations."""

import asyncio
import dataclasses
import os
import time
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Union

import mobula
from shop_app import note

DAY = timedelta(days=1)
COUNTER = mobula.Queue("counter", concurrency=2)


class NotCovered(mobula.Fatal):
    def __init__(self, missing: int):
        super().__init__("not covered")
        self.missing = missing


@dataclasses.dataclass
class Booking:
    text: str
    amount: Decimal


@mobula.entity("bank.account")
class Account:
    LIMIT = 1_000

    cents: int = 0
    bookings: list[Booking] = []  # noqa: RUF012 (Each entity gets a copy.)

    def deposit(self, cents: int, text: str = "cash") -> int:
        self.bookings.append(Booking(text, Decimal(cents) / 100))
        self.cents += cents
        if self.cents < 0:
            raise mobula.Fatal("not covered")
        if self.cents > Account.LIMIT:
            raise ValueError("too much")
        return self.cents

    def withdraw(self, cents: int) -> None:
        if cents > self.cents:
            raise NotCovered(cents - self.cents)
        self.cents -= cents

    def book(self, booking: Booking) -> int:
        self.bookings.append(booking)
        return len(self.bookings)

    async def statement(self) -> list[Booking]:
        return self.bookings

    def transfer(self, to: str, cents: int) -> None:
        mobula.tx().send(Account.at(to).deposit, cents, text=f"from {mobula.tx().key}")
        self.deposit(-cents)

    def promise(self, name: str, delay: timedelta, cents: int) -> None:
        mobula.tx().remind(name, delay, self.deposit, cents)

    def retract(self, name: str) -> None:
        mobula.tx().forget(name)

    def close(self) -> None:
        mobula.tx().start(tally, mobula.tx().key, self.cents)
        mobula.tx().signal(tally.at(mobula.tx().key), "add", 0)

    def misbehave(self, how: str) -> None:
        self.cents += 1
        if how == "exit":
            os._exit(1)
        if how == "attribute":
            self.cache = 1
        if how == "itself":
            Account.at(mobula.tx().key).statement()


def say(*words: object) -> None:
    for word in words:
        mobula.current_step().write(word)


@mobula.workflow("bank.tally/1", keep=float("inf"))
async def tally(flow: mobula.Flow, total: int) -> int:
    """Adds up signals until one is 0."""
    if not (added := await flow.signal("add", int)):
        return total
    await flow.options(reserve={"tokens": 1}).step(say, added)
    return await flow.continue_as_new(total + added)


@mobula.workflow("bank.careless/1")
async def careless(flow: mobula.Flow) -> None:
    background = asyncio.ensure_future(flow.step(asyncio.sleep, 600))
    await asyncio.sleep(0)
    await flow.continue_as_new()
    await background


def send_mail(text: str) -> str:
    raise mobula.Fatal("tests send no mail")


@mobula.workflow("bank.payday/1", keep=float("inf"))
async def payday(flow: mobula.Flow, cents: int) -> list[int]:
    pay = flow.options(queue=COUNTER, reserve={"tokens": 10})
    balances = await asyncio.gather(*(pay.step(Account.at(it).deposit, cents) for it in ("anna", "ben")))
    if await flow.signal("mail", bool, timeout=3 * DAY):
        await flow.options(once=True).step(send_mail, f"you have got {cents}")
    return list(balances)


def speak(folder: Path) -> str:
    say("one", {"then": b"\x02"})
    note(folder, "speak")
    say("three")
    return "said"


@mobula.workflow("bank.speech/1")
async def speech(flow: mobula.Flow, folder: Path) -> str:
    return await flow.step(speak, folder)


@mobula.workflow("bank.visit/1", keep=float("inf"))
async def visit(flow: mobula.Flow, folder: Path) -> str:
    return await flow.options(queue=COUNTER).step(note, folder, flow.id)


@mobula.workflow("bank.bulk/1")
async def bulk(flow: mobula.Flow, seed: bytes) -> bytes:
    parts = await asyncio.gather(*(flow.step(lambda: seed * 40) for _ in range(2)))
    await flow.step(end_process_once)
    return parts[0][1:] + parts[1][:1]


def end_process_once() -> None:
    if mobula.current_step().attempt == 1:
        os._exit(1)


@mobula.workflow("bank.crowd/1")
async def crowd(flow: mobula.Flow, folder: Path) -> int:
    async def wait(number: int) -> None:
        await asyncio.to_thread(note, folder, "crowd")

    return len(await asyncio.gather(*(flow.step(wait, number) for number in range(50))))


def doubt() -> None:
    raise TimeoutError


@mobula.workflow("bank.backlog/1")
async def backlog(flow: mobula.Flow, folder: Path) -> None:
    """Only one of its steps is ever admitted in a minute."""
    slow = flow.options(queue=mobula.Queue(flow.id, per_minute=1))
    steps = asyncio.gather(*(slow.step(note, folder, "admitted") for _ in range(100)))
    await flow.signal("pay")
    await asyncio.gather(steps, flow.options(once=True).step(doubt))


@mobula.workflow("bank.moody/1")
async def moody(flow: mobula.Flow) -> None:
    for _ in range(2):
        await flow.options(name=str(time.monotonic_ns())).step(int)


@mobula.workflow("bank.chat/1")
async def chat(flow: mobula.Flow, request: tuple[str, str]) -> mobula.Completion:
    return await flow.options(retries=2).chat(*request, max_tokens=20)


@dataclasses.dataclass
class Approve:
    by: str


@dataclasses.dataclass
class Reject:
    by: str


@mobula.workflow("bank.review/1")
async def review(flow: mobula.Flow) -> list[Union[Approve, Reject]]:
    return [await flow.signal("decision", Union[Approve, Reject]) for _ in range(3)]


@mobula.workflow("bank.withdrawal/1")
async def withdrawal(flow: mobula.Flow, cents: int) -> None:
    await flow.step(Account.at(flow.id).withdraw, cents)


@mobula.workflow("bank.refusals/1")
async def refusals(flow: mobula.Flow) -> list[str]:
    account, caught = Account.at(flow.id), []
    for refused in (
        flow.step(account.withdraw, 5),
        flow.child(withdrawal, 7),
        flow.options(retries=0).step(account.deposit, Account.LIMIT + 1),
    ):
        try:
            await refused
        except NotCovered as error:
            caught.append(f"{error.missing} missing: {error}")
        except ValueError as error:
            caught.append(f"{error.args}: {error}")
    return caught


@mobula.workflow("bank.deposit/1")
async def late_deposit(flow: mobula.Flow) -> int:
    """The first attempt commits, and its answer is lost."""
    return await flow.options(timeout=0, pauses=(DAY, DAY)).step(Account.at(flow.id).deposit, 5)


def pay_card(cents: int, to: str) -> None:
    mobula.current_step().write(object())


@mobula.workflow("bank.card/1")
async def card(flow: mobula.Flow) -> None:
    await flow.options(once=True).step(pay_card, 500, to="anna")


def decline() -> None:
    raise mobula.Fatal("the confirmation timed out")


@mobula.workflow("bank.declined/1")
async def declined(flow: mobula.Flow) -> str:
    try:
        await flow.options(once=True).step(decline)
    except mobula.StepFailed as error:
        return f"{error}, unknown: {error.is_unknown}"
    return "paid"


@mobula.workflow("bank.wrapped/1")
async def wrapped_deposit(flow: mobula.Flow) -> list[Booking]:
    """Only a call of an entity has the types of its method, and stores its answer for a repeat."""
    account = Account.at(flow.id)
    await flow.step(partial(partial(account.deposit, 5), text="tea"))
    with suppress(mobula.EntityFailed):
        await flow.options(retries=0).step(partial(account.deposit, Account.LIMIT))
    return await flow.step(partial(account.statement))


@mobula.workflow("bank.reminder/1", keep=float("inf"))
async def reminder(flow: mobula.Flow) -> str:
    """In the fixture `notes-1.sqlite`, the sleep has begun with a duration of five seconds."""
    await flow.options(retries=0).step(refuse_first_attempt)
    await flow.sleep(36_500 * DAY)
    return "reminded"


def refuse_first_attempt() -> None:
    if mobula.current_step().attempt == 1:
        raise ConnectionError


@mobula.workflow("bank.shipment/1")
async def shipment(flow: mobula.Flow, folder: Path) -> str:
    """Fails while another task is about to reach a further step."""

    async def bill() -> None:
        await flow.options(once=True).step(note, folder, "bill")
        await flow.step(say, "billed")

    shipping = asyncio.wait_for(flow.options(retries=0).step(refuse_first_attempt), 1_000)
    await asyncio.gather(shipping, bill())
    return "shipped"


def pay_late(folder: Path) -> str:
    note(folder, "late")
    raise ConnectionError


@mobula.workflow("bank.pair/1")
async def pair(flow: mobula.Flow, folder: Path) -> list[str]:
    """Its second step is in doubt before its first."""
    once = flow.options(once=True, returns=str)
    return list(await asyncio.gather(once.step(pay_late, folder), once.step(pay_card, 5, to="ben")))


@mobula.workflow("bank.checkout/1")
async def checkout(flow: mobula.Flow) -> list[str]:
    """In the fixture `left-open-1.sqlite`, it has gone on without its child, and waits for the signal."""
    try:
        await asyncio.wait_for(flow.child(card), 1)
    except asyncio.TimeoutError:
        await flow.signal("checked")
    return flow.unknown_outcomes
