"""The stream that `fixtures/release-0.3.0` has in the middle of its work, in version 2 of its format.

With the package and the program of that release, `python stored_windows_app.py` has written it in a folder
that had only `payments.jsonl`.
"""

from dataclasses import dataclass
from typing import Any

import mobula
from mobula import streams

from support import eventually


@dataclass
class Shop:
    recent: streams.Sliding = streams.sliding(seconds=60)
    sales: streams.Tumbling = streams.tumbling(seconds=10)
    visit: streams.Session = streams.session(seconds=30)
    #: Shows that the state is not computed again. The package of 0.3.0 calls itself 0.1.0.
    begun_by: str = ""

    def handle(self, payment: dict[str, Any], ctx: streams.Context) -> None:
        self.begun_by = self.begun_by or mobula.__version__
        self.recent.add(ctx.time, payment["cents"])
        ctx.wake_at(self.sales.add(ctx.time, payment["cents"]))
        ctx.wake_at(self.visit.add(ctx.time, payment["cents"]))
        ctx.emit(["recent", self.recent.at(ctx.time).sum, self.begun_by])

    def wake(self, ctx: streams.Context) -> None:
        for name, windows in ("sales", self.sales), ("visit", self.visit):
            if window := windows.close(ctx.time):
                ctx.emit([name, window.start, window.value.sum])


def start_stream() -> streams.StreamHandle:
    source = streams.json_lines("payments.jsonl").follow().time("time").disorder(0).idle_after(3_600)
    stream = source.by("shop", Shop).workers(1).checkpoint_interval(0.05)
    return stream.write(streams.json_lines("sales")).start("sales", journal="stream.sqlite")


if __name__ == "__main__":
    mobula.init(cpus=1)
    with start_stream() as stream:
        eventually(lambda: stream.status().records == 3)
