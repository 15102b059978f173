"""A workflow that waits for a signal, and a stream that counts visits."""

from dataclasses import dataclass
from typing import Any

import mobula
from mobula import streams


@mobula.workflow("order/1")
async def order(flow: mobula.Flow) -> str:
    return await flow.signal("paid", str)


@dataclass
class Visitor:
    visits: int = 0

    def handle(self, event: Any, ctx: Any) -> None:
        self.visits += 1


def ignore(effects: Any) -> None:
    pass


counted = streams.json_lines("visits.jsonl").follow().by("visitor", Visitor).write(streams.call(ignore))
visits = counted.workers(1).declare("visits")
