"""Transfers to an outside bank, in two versions. A copy of this file in a folder `old` is the older one.

The new version has the field `Booking.stamp`, the decision `Halve`, the step `screen` and the kind `quote`,
and has retired the step `send_fax`.
"""

import asyncio
import dataclasses
import fcntl
import time
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Union
from uuid import UUID, uuid4

import mobula

IS_NEW = Path(__file__).parent.name != "old"
#: The time before and after the effect of a payment, in which a change of the cluster can interrupt it.
BANK_DELAY_S = 0.15
FEE_PERCENT = 2


@dataclass
class Order:
    #: The file in which the bank notes each payment for this order.
    ledger: Path
    payer: str
    fee_account: str
    cents: int
    bank: Literal["pays", "declines", "loses the request", "loses the answer"]
    has_fax: bool
    is_screened: bool


@dataclass
class Question:
    reference: UUID
    cents: int


@dataclass
class Approve:
    by: str


@dataclass
class Reject:
    by: str


@dataclass
class Halve:
    by: str


Decision = Union[Approve, Reject, Halve] if IS_NEW else Union[Approve, Reject]


@dataclass
class Receipt:
    reference: UUID
    cents: int


@dataclass
class Outcome:
    reference: UUID
    text: str
    #: Whether the new version has made the booking.
    is_stamped: bool = False


@dataclass
class Booking:
    reference: UUID
    cents: int
    is_open: bool = True
    if IS_NEW:
        stamp: str = ""


class Declined(mobula.Fatal):
    def __init__(self, cents: int) -> None:
        super().__init__("the bank declines")
        self.cents = cents


@mobula.entity("transfers.account")
class Account:
    cents: int = 0
    bookings: list[Booking] = []  # noqa: RUF012 (Each entity gets a copy.)

    def deposit(self, cents: int) -> None:
        self.cents += cents

    def hold(self, reference: UUID, cents: int) -> bool:
        if cents > self.cents:
            raise mobula.Fatal("not covered")
        self.cents -= cents
        self.bookings.append(Booking(reference, cents))
        if IS_NEW:
            self.bookings[-1].stamp = reference.hex
        return IS_NEW

    def close(self, reference: UUID, paid: int, fee: int, fee_account: str) -> None:
        """Replaces and moves the booking, which the old version does without knowing all its fields."""
        (held,) = (it for it in self.bookings if it.reference == reference)
        self.bookings.remove(held)
        self.bookings.append(dataclasses.replace(held, cents=paid + fee, is_open=False))
        self.cents += held.cents - paid - fee
        mobula.tx().send(Account.at(fee_account).deposit, fee)

    def statement(self) -> tuple[int, list[Booking]]:
        return self.cents, self.bookings


@mobula.workflow("transfers.transfer/1")
async def transfer(flow: mobula.Flow, order: Order) -> Outcome:
    reference, account = uuid4(), Account.at(order.payer)
    flow.publish("question", Question(reference, order.cents))
    try:
        is_stamped = await flow.step(account.hold, reference, order.cents)
    except mobula.Fatal:
        return Outcome(reference, "not covered")
    if order.has_fax:
        await (flow.retired("send_fax") if IS_NEW else flow.step(send_fax, reference))
    text, paid = await decide_and_pay(flow, order, reference)
    fee = paid * FEE_PERCENT // 100
    if IS_NEW and order.is_screened and flow.patched("quotes"):
        fee = await flow.child(quote, paid)
    await flow.step(account.close, reference, paid, fee, order.fee_account)
    flow.publish("paid", paid)
    return Outcome(reference, text, is_stamped)


if IS_NEW:

    @mobula.workflow("transfers.quote/1")
    async def quote(flow: mobula.Flow, cents: int) -> int:
        await flow.sleep(BANK_DELAY_S)
        return cents * FEE_PERCENT // 100


async def decide_and_pay(flow: mobula.Flow, order: Order, reference: UUID) -> tuple[str, int]:
    if IS_NEW and order.is_screened and flow.patched("screening"):
        await flow.step(screen, reference)
    waits = flow.signal("decision", Decision), flow.signal("withdrawal", str)
    deciding, withdrawing = map(asyncio.ensure_future, waits)
    done, (loser,) = await asyncio.wait([deciding, withdrawing], return_when=asyncio.FIRST_COMPLETED)
    loser.cancel()
    if withdrawing in done:
        return f"withdrawn by {withdrawing.result()}", 0
    decision = deciding.result()
    if isinstance(decision, Reject):
        return f"rejected by {decision.by}", 0
    cents = order.cents // 2 if isinstance(decision, Halve) else order.cents
    try:
        receipt = await flow.options(once=True).step(pay, order, Receipt(reference, cents))
    except Declined as error:
        return f"the bank has declined {error.cents}", 0
    return f"{decision.by} has paid {receipt.cents}", receipt.cents


async def send_fax(reference: UUID) -> None:
    await asyncio.sleep(BANK_DELAY_S)


async def screen(reference: UUID) -> None:
    await asyncio.sleep(BANK_DELAY_S)


def pay(order: Order, receipt: Receipt) -> Receipt:
    """The bank does not detect repeats."""
    if order.bank == "declines":
        raise Declined(receipt.cents)
    if order.bank == "loses the request" and mobula.current_step().attempt == 1:
        raise TimeoutError
    with locked(order.ledger) as ledger:
        time.sleep(BANK_DELAY_S)
        print(receipt.reference, receipt.cents, file=ledger, flush=True)
        time.sleep(BANK_DELAY_S)
    if order.bank == "loses the answer":
        raise TimeoutError
    return receipt


def payments(path: Path) -> list[Receipt]:
    """Waits for a payment that is under way."""
    with locked(path):
        return [Receipt(UUID(it), int(cents)) for it, cents in map(str.split, path.read_text().splitlines())]


@contextmanager
def locked(path: Path):
    with open(path, "a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield file
