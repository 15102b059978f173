"""The work that `additions.sqlite` and `columns` in `fixtures/release-0.6.0` have half done.

With the package and the program of that release, `python stored_additions_app.py` has written them in an
empty folder, and `mobula journal backup` has made one file of each journal. What must not be computed again
contains the version that has computed it.
"""

from dataclasses import dataclass, field
from datetime import timedelta
from math import inf
from pathlib import Path
from typing import Any, Generic, TypeVar

import mobula
from mobula import streams
from stored_app import waits_for
from streams_app import append

from support import eventually, get

Content = TypeVar("Content")

#: It is stored by value, like any class of a script. Having no code, it loads with every version of Python.
Receipt = type("Receipt", (), {"__module__": "__main__"})


def fetch() -> None:
    raise mobula.ObjectLostError(f"lost by {mobula.__version__}")


@mobula.workflow("stored.rescue/1")
async def rescue(flow: mobula.Flow) -> list[str]:
    """The recorded error names its class as `mobula._tasks.errors:ObjectLostError`."""
    try:
        await flow.options(retries=0).step(fetch)
    except mobula.ObjectLostError as error:
        return [*error.args, await flow.signal("go", str)]
    return []


class Till:
    """Its pickled state and its stored answer name classes and functions of `mobula._tasks.*`."""

    def __init__(self) -> None:
        self.cents, self.is_new = 0, True

    @mobula.stored
    def open(self, neighbour: Any) -> None:
        self.neighbour, self.itself = neighbour, self
        self.error = mobula.TaskCancelledError(f"cancelled by {mobula.__version__}")
        del self.is_new

    @mobula.stored
    def pay(self, cents: int) -> Any:
        self.cents += cents
        self.receipt = Receipt()
        self.receipt.text = f"{self.cents} by {mobula.__version__}"
        return self.receipt

    def show(self) -> dict[str, Any]:
        return {**vars(self), "itself": self.itself is self}


# With a decorator, the handle in a state would hold the class with its bytecode, instead of its name.
tills = mobula.actor(Till, journal=True)


@dataclass
class Item:
    __stored_attributes__ = ("received",)

    name: str
    cents: int = 100


@dataclass
class Gift(Item):
    pass


@dataclass
class Page(Generic[Content]):
    lines: list[Content]
    delay: timedelta


@dataclass
class Quote:
    prices: list[int]

    def __post_init__(self) -> None:
        self.total = sum(self.prices)


@dataclass
class Box:
    items: list[Item] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.packers: list[str] = []


@mobula.entity("stored.basket")
@dataclass
class Basket:
    box: Box = field(default_factory=Box)

    def put(self, item: Item) -> int:
        self.box.items.append(item)
        self.box.packers.append(mobula.__version__)
        return len(self.box.items)

    def show(self) -> tuple[list[Item], list[str]]:
        return self.box.items, self.box.packers


def browse() -> tuple[Page[Item], Quote]:
    return Page([Item(mobula.__version__), Gift("rose")], timedelta(seconds=-90)), Quote([5, 7])


@mobula.workflow("stored.order/1")
async def order(flow: mobula.Flow) -> list[str]:
    page, quote = await flow.step(browse)
    extras = [await flow.signal("extra", Item), await flow.signal("extra", Item)]
    return [repr(value) for value in (page, quote.total, extras)]


@mobula.workflow("stored.report/1")
async def report(flow: mobula.Flow) -> None:
    await flow.signal("go")


@mobula.workflow("stored.delivery/1")
async def delivery(flow: mobula.Flow) -> None:
    await flow.signal("arrived")


@mobula.workflow("stored.shipment/1")
async def shipment(flow: mobula.Flow) -> None:
    """Has failed, because its child was cancelled on request."""
    await flow.child(delivery)


def received(item: Item, time: int) -> Item:
    """Adds an attribute that changes the bytes of a request, but not its identity."""
    item.received = time
    return item


def count_sales(times: list[int], records: int, **columns: Any) -> None:
    """Deploys a stream with these columns, until it has read further sales. Each amount equals its time."""
    append("columns/sales.jsonl", [{"time": time, "shop": "bakery", "cents": time} for time in times])
    source = streams.json_lines("columns/sales.jsonl").follow().time("time").disorder(0).idle_after(inf)
    windows = source.group_by("shop").tumbling(0.01).aggregate(**columns).changes()
    stream = windows.workers(1).checkpoint_interval(0.05).write(streams.json_lines("columns/totals"))
    with stream.start("totals", journal="columns/stream.sqlite") as running:
        eventually(lambda: running.status().records == records)
        eventually(lambda: running.status().watermark == max(times) - 1)


def write() -> None:
    mobula.init(journal="additions.sqlite", cpus=1)
    rescuing = rescue.start("rescue-1")
    eventually(lambda: waits_for(rescuing, "go"))
    get(tills.keyed("back").pay.remote(2))
    get(tills.keyed("front").open.remote(tills.keyed("back")))
    tills.keyed("front").pay.call_once("first", 5)

    Basket.at("anna").put.call_once("first", received(Gift("tea"), 1))
    ordering = order.start("order-1")
    ordering.signal("extra", received(Item("jam"), 1), key="first")
    eventually(lambda: waits_for(ordering, "extra"))

    shipping = shipment.start("shipment-1")
    eventually(lambda: list(mobula.list_workflows(delivery, waits_for="arrived")))
    delivery.at(next(mobula.list_workflows(delivery)).id).cancel()
    eventually(lambda: shipping.status().status == "failed")

    report.schedule("reports", "* * * * * *", overlap="queue")
    eventually(lambda: list(mobula.list_workflows(report, waits_for="go")))
    mobula.shutdown()

    mobula.init(cpus=1)
    Path("columns").mkdir()
    count_sales([1, 11, 12], 3, low=streams.min_of("cents"), n=streams.count())
    count_sales([13, 21, 22], 6, n=streams.count(), cents=streams.sum_of("cents"))


if __name__ == "__main__":
    # The classes of a script would be pickled with their bytecode, which only one version of Python can run.
    import stored_additions_app

    stored_additions_app.write()
