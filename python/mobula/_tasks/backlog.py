"""The calls that wait in a worker."""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any

from .._runtime.frames import Request, frame
from .._runtime.session import Session

# The number of a call, and its values. The actor's own calls, such as timers, have negative numbers.
Entry = tuple[int, Any]
# The number of the entry with which an actor leaves.
LEAVE = 0


class Backlog:
    """Any thread adds calls or gives them back, and the main thread takes them."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.queue: deque[Entry] = deque()
        self.arrivals: SimpleQueue[None] = SimpleQueue()
        self.own_numbers = itertools.count(-1, -1)
        self.is_closed = False

    def add(self, number: int, values: Any) -> None:
        with self.session.lock:
            if self.is_closed and number != LEAVE:
                return self.session.writer.send(frame(Request.RETURNED, number))
            self.queue.append((number, values))
        self.wake()

    def add_own(self, name: str, function: Callable[[], Any], is_urgent: bool) -> None:
        """Queues a call that the actor makes to itself."""
        with self.session.lock:
            if not self.is_closed:
                append = self.queue.appendleft if is_urgent else self.queue.append
                append((next(self.own_numbers), (name, function)))
                self.wake()
                self.session.inbox.wake_main()

    def first(self) -> Entry | None:
        # Other threads replace the queue instead of removing from it.
        queue = self.queue
        return queue[0] if queue else None

    def take(self, entry: Entry) -> bool:
        """Removes the entry if it is still the first."""
        with self.session.lock:
            is_first = bool(self.queue) and self.queue[0] is entry
            if is_first:
                self.queue.popleft()
        return is_first

    def give_back(self, is_wanted: Callable[[int], bool]) -> bool:
        """Returns calls to the node, and tells whether there were any."""
        with self.session.lock:
            returned = [number for number, _ in self.queue if is_wanted(number)]
            self.queue = deque(entry for entry in self.queue if not is_wanted(entry[0]))
            for number in returned:
                if number > 0:
                    self.session.writer.send(frame(Request.RETURNED, number))
        return bool(returned)

    def close(self) -> None:
        """Gives back all calls, also later calls."""
        with self.session.lock:
            self.is_closed = True
            self.give_back(lambda _: True)

    def clear(self) -> None:
        with self.session.lock:
            self.queue = deque()

    def wait(self) -> None:
        """Returns when there may be a call, or after `wake`."""
        if not self.queue:
            self.arrivals.get()

    def wake(self) -> None:
        if self.arrivals.empty():
            self.arrivals.put(None)
