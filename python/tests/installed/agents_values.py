"""The values that each adapter must keep whole, or report when they are written."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
from mobula._durable import values


class Plan(str, Enum):
    GOLD = "gold"


class Pair(NamedTuple):
    order: int
    amount: Decimal


@dataclass
class Customer:
    iban: str
    limit: Decimal


@dataclass
class Envelope:
    content: Any


class Change(pydantic.BaseModel):
    email: str = ""
    iban: str = ""
    _source: str = ""

    def __repr__(self):
        return f"Change({self.model_dump(exclude_unset=True)}, {self._source!r})"


def _change():
    change = Change(email="anna@example.com")
    change._source = "form"
    return change


WHOLE = [
    Decimal("1.10"),
    Customer("DE02", Decimal(5)),
    Change(email="anna@example.com", iban="DE02"),
    {("order", 7)},
    {(1, 2): [Plan.GOLD, UUID(int=7)], "wait": timedelta(days=1)},
    (Pair(7, Decimal(5)), b"bytes", frozenset([1])),
    Envelope([Customer("DE02", Decimal(5)), (1, 2)]),
    {"plain": [1, 1.0, True, None, "text"]},
]
# These come back as they would from any step.
SUBTLE = [datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("America/Lima")), _change()]
# Each framework has some form for this, which is another value.
LOST = Envelope(type("Cents", (int,), {"__module__": "nowhere"})(5))
VALUES = [*WHOLE, *SUBTLE, LOST]


def check(test, seen, warnings):
    """Takes the `repr` of each of the `VALUES`, as the code of a workflow has got it."""
    from_steps = [values.decode(values.encode(it, type(it), "it"), type(it)) for it in SUBTLE]
    test.assertEqual(seen[:-1], [repr(it) for it in (*WHOLE, *from_steps)])
    test.assertRegex("\n".join(warnings), r"\A(.*a value of type Cents has no stored form.*\n?)+\Z")
