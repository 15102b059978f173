"""Passes rows that a package produces to the node. `features/data/src/python/query.rs` is its side."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from queue import Queue
from typing import Any

from .._process.actor import Actor
from .._text import readable
from .stage import Batch
from .tables import encode, pa

# An `Event` of the node, such as `"Done"` or `{"Rows": batch}`.
Event = str | Mapping[str, object]
Request = dict[str, Any]


class Producer(Actor):
    """Answers each call with one event. A subclass implements `columns` and `rows`."""

    def __init__(self) -> None:
        # The threads of the package wait here while the node is busy.
        self.events: Queue[tuple[Event, Future[Batch | None]]] = Queue(maxsize=1)
        self.last_answer: Future[Batch | None] = Future()

    def columns(self, request: Request) -> pa.Schema:
        raise NotImplementedError

    def rows(self, request: Request) -> Iterator[pa.Table]:
        raise NotImplementedError

    def failure(self, cause: str) -> Event:
        return {"Failed": cause}

    def plan(self, request: Request) -> Event:
        try:
            return rows_event(pa.Table.from_batches([], self.columns(request)))
        # The panic of a package in Rust is not an `Exception`.
        except BaseException as error:
            return self.failure(readable(str(error)))

    def run(self, request: Request) -> Event:
        threading.Thread(target=self.execute, args=[request], daemon=True).start()
        return self.resume(None)

    def resume(self, rows: Batch | None) -> Event:
        self.last_answer.set_result(rows)
        event, self.last_answer = self.events.get()
        return event

    def execute(self, request: Request) -> None:
        try:
            for table in self.rows(request):
                self.emit(rows_event(table))
            self.emit("Done")
        except BaseException as error:
            self.emit(self.failure(readable(str(error))))

    def emit(self, event: Event) -> Future[Batch | None]:
        """Queues an event, and returns the answer of the node."""
        answer: Future[Batch | None] = Future()
        self.events.put((event, answer))
        return answer


def rows_event(table: pa.Table) -> Event:
    return {"Rows": {"Arrow": encode(table)}}
