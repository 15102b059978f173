"""The workflow and the stream that `fixtures/release-0.4.0` and later ones have in the middle of their work.

With the package and the program of each release, `python stored_app.py` has written them in an empty folder.
What must not be computed again contains the version that has computed it.
"""

import re
from collections import deque
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from math import inf
from typing import Any, Union

import mobula
from mobula import streams
from streams_app import append

from support import eventually


@dataclass
class Approve:
    by: str


@dataclass
class Reject:
    by: str


Decision = Union[Approve, Reject]


def review() -> deque[Decision]:
    return deque([Reject(mobula.__version__), Approve("anna")], 3)


def price() -> tuple[Decimal, date]:
    mobula.current_step().spent("tokens", 30)
    return Decimal("1.50"), date(2026, 1, 2)


def refuse() -> None:
    raise KeyError(mobula.__version__)


@mobula.workflow("stored.claim/1", over_budget="wait")
async def claim(flow: mobula.Flow, first: Decision) -> list[str]:
    seen = [first, await flow.step(review)]
    try:
        await flow.options(retries=0).step(refuse)
    except KeyError as error:
        seen.append(re.search(r"\d+\.\d+\.\d+", str(error))[0])
    flow.publish("decision", first)
    seen.append(await flow.options(reserve={"tokens": 40}).step(price))
    seen += [await flow.signal("last", Decision), await flow.signal("go")]
    # The budget has enough for this only with what was added to it.
    await flow.options(reserve={"tokens": 80}).step(price)
    return [repr(it) for it in seen]


@dataclass
class Shop:
    recent: streams.Sliding = streams.sliding(seconds=60)
    sales: streams.Tumbling = streams.tumbling(seconds=10)
    visit: streams.Session = streams.session(seconds=30)
    decisions: list[Decision] = field(default_factory=list)

    def handle(self, payment: dict[str, Any], ctx: streams.Context) -> None:
        self.decisions.append(Reject(mobula.__version__))
        self.recent.add(ctx.time, payment["cents"])
        ctx.wake_at(self.sales.add(ctx.time, payment["cents"]))
        ctx.wake_at(self.visit.add(ctx.time, payment["cents"]))
        ctx.emit(["recent", self.recent.at(ctx.time).sum, repr(self.decisions[0])])

    def wake(self, ctx: streams.Context) -> None:
        for name, windows in ("sales", self.sales), ("visit", self.visit):
            if window := windows.close(ctx.time):
                ctx.emit([name, window.start, window.value.sum, ctx.revision])


def start_stream() -> streams.StreamHandle:
    source = streams.json_lines("payments.jsonl").follow().time("time").disorder(0).idle_after(inf)
    stream = source.lateness(3_600).by("shop", Shop).workers(1).checkpoint_interval(0.05)
    return stream.write(streams.json_lines("sales")).start("sales", journal="stream.sqlite")


def pay(*payments: tuple[int, int]) -> None:
    """Each payment is a time in seconds and an amount."""
    append(
        "payments.jsonl", [{"time": 1_000 * at, "shop": "bakery", "cents": cents} for at, cents in payments]
    )


def waits_for(run: mobula.WorkflowHandle[Any], signal: str) -> bool:
    return [(it.on, it.name) for it in run.info().waits] == [("signal", signal)]


if __name__ == "__main__":
    mobula.init(journal="workflow.sqlite", cpus=1)
    run = claim.start("claim-1", Reject("ben"), budget={"tokens": 10})
    run.add_budget({"tokens": 100}, key="more")
    run.signal("last", Reject("cleo"))
    eventually(lambda: waits_for(run, "go"))
    mobula.shutdown()

    mobula.init(cpus=1)
    pay((1, 5), (12, 7), (13, 1))
    with start_stream() as stream:
        eventually(lambda: stream.status().records == 3)
