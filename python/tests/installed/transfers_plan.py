"""What a seed gives: the changes of a cluster, the transfers between them, and their right results."""

import random
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Union

from transfers_app import FEE_PERCENT, Approve, Halve, Order, Reject

NODES = 3
PAYERS = 2
OPENING_CENTS = 1_000_000
CASES_PER_CHANGE = 4
#: Within a round, the change and each request begin up to this much later.
DELAY_S_MAX = 0.4


class Change(NamedTuple):
    """The oldest node of the other version gives way to one of this version."""

    version: str
    #: `drain` and `kill` end the node before its successor starts, and `join` drains it afterwards.
    way: str
    delay_s: float


@dataclass
class Case:
    id: str
    order: Order
    #: The names and values of its signals in their order. The first wins.
    signals: list[tuple[str, Union[Approve, Reject, Halve, str]]]
    #: The numbers of the changes during which it is started and gets its signals.
    start_round: int
    signal_round: int
    delay_s: float

    def expected(self):
        """Returns the text of its outcome, what the bank pays, and the fee."""
        (_, first), cents = self.signals[0], self.order.cents
        if cents > OPENING_CENTS:
            return "not covered", 0, 0
        if isinstance(first, str):
            return f"withdrawn by {first}", 0, 0
        if isinstance(first, Reject):
            return f"rejected by {first.by}", 0, 0
        cents //= 2 if isinstance(first, Halve) else 1
        if self.order.bank == "declines":
            return f"the bank has declined {cents}", 0, 0
        return f"{first.by} has paid {cents}", cents, cents * FEE_PERCENT // 100


class Plan:
    """Rolls some or all nodes back, and deploys the new version again, with which each plan also begins.

    The seed decides the steps, but not how they interleave with the work of the nodes.
    """

    def __init__(self, seed: int, ledgers: Path):
        self._random, self._ledgers = random.Random(seed), ledgers
        self.payers = [f"{seed}-payer-{number}" for number in range(PAYERS)]
        self.fee_account = f"{seed}-fees"
        rolled_back = self._random.choice([1, 2, NODES, NODES])
        self.changes = [self._change(version) for version in ("old", "new") for _ in range(rolled_back)]
        count = CASES_PER_CHANGE * len(self.changes)
        self.cases = [self._case(f"{seed}-{number}", number // CASES_PER_CHANGE) for number in range(count)]

    def _change(self, version):
        way = self._random.choice(["drain", "join", "kill"])
        return Change(version, way, self._random.uniform(0, DELAY_S_MAX))

    def _case(self, id, start_round):
        draw = self._random
        order = Order(
            ledger=self._ledgers / id,
            payer=draw.choice(self.payers),
            fee_account=self.fee_account,
            cents=OPENING_CENTS + 1 if draw.random() < 0.05 else draw.randrange(100, 10_000),
            bank=draw.choice([*["pays"] * 5, "declines", "loses the request", "loses the answer"]),
            has_fax=draw.random() < 0.3,
            is_screened=draw.random() < 0.3,
        )
        decision = draw.choice([Approve, Approve, Approve, Reject, Halve])(draw.choice(["anna", "ben"]))
        signals = [("decision", decision)]
        # The old version passes over a decision that it does not know, so a later signal would win there.
        if draw.random() < 0.4 and not isinstance(decision, Halve):
            signals.insert(draw.randrange(2), ("withdrawal", "carl"))
        signal_round = draw.randrange(start_round, len(self.changes))
        return Case(id, order, signals, start_round, signal_round, draw.uniform(0, DELAY_S_MAX))
