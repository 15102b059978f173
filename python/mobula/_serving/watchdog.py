"""Gives waiting requests back while a call keeps this process from doing anything else.

A fast replica is sent requests ahead, and a replica with `async` methods has many at a time. If a call hangs,
they would fail with it, although they have not begun. So a second thread refuses them, and their node sends
them to other replicas. This one gets no more until it has answered a health check.
"""

from __future__ import annotations

import logging
import sys
import threading
import traceback
from collections.abc import Generator
from contextvars import ContextVar
from math import inf
from time import monotonic, sleep
from types import FrameType, coroutine
from typing import Any

from .._process.node import Node
from .._process.run import refuse
from .._process.wire import CREDIT

INTERVAL_S = 0.05
# Requests are given back once a call has used this share of its time.
BLOCKED_SHARE_MAX = 0.25

#: That of the request on which the code works, for its calls to other services.
DEADLINE = ContextVar("deadline", default=inf)


class BlockingWatchdog:
    """Code that may block runs between `begin` and `end`. Only then may the second thread use the node."""

    def __init__(self, node: Node) -> None:
        self.node = node
        #: When the current call began, and its deadline.
        self.call: tuple[float, float] | None = None
        self.is_working = False
        self.lock = threading.Lock()
        threading.Thread(target=self._watch, name="mobula-relief", daemon=True).start()

    def begin(self, deadline: float) -> None:
        self.call = monotonic(), deadline
        self.token = DEADLINE.set(deadline)

    def end(self) -> None:
        # Each thread first writes its own mark and then reads the other's, so one of them always waits.
        self.call = None
        if self.is_working:
            with self.lock:
                pass
        DEADLINE.reset(self.token)

    @coroutine
    def watch(self, awaitable: Any, deadline: float) -> Generator[Any, Any, Any]:
        """Awaits a coroutine, any step of which may block."""
        step, given = awaitable.send, None
        while True:
            self.begin(deadline)
            try:
                waited_for = step(given)
            except StopIteration as end:
                return end.value
            finally:
                self.end()
            try:
                step, given = awaitable.send, (yield waited_for)
            except BaseException as error:
                step, given = awaitable.throw, error

    def _watch(self) -> None:
        reported = None
        while True:
            sleep(INTERVAL_S)
            call = self.call
            if call is None or monotonic() - call[0] < max(
                (call[1] - call[0]) * BLOCKED_SHARE_MAX, INTERVAL_S
            ):
                continue
            with self.lock:
                self.is_working = True
                try:
                    if self.call is call:
                        self._give_back()
                except (EOFError, OSError):
                    return
                finally:
                    self.is_working = False
            if monotonic() > call[1] and reported is not call and self.call is call:
                reported = call
                _report(monotonic() - call[0], sys._current_frames().get(self.node.thread))

    def _give_back(self) -> None:
        node = self.node
        while node.poll():
            pass
        messages = [node.inbox.popleft() for _ in range(len(node.inbox))]
        node.inbox.extend(message for message in messages if message[0] in (None, "Health"))
        requests = [fields for variant, fields, _ in messages if variant not in (None, "Health")]
        for fields in requests:
            refuse(fields, "Full")
        if requests:
            node.wire.push(CREDIT, len(requests))
        # This also sends the answers that were finished before the call.
        node.wire.flush()
        node.messages_wait()


def _report(seconds: float, frame: FrameType | None) -> None:
    stack = [it for it in traceback.extract_stack(frame) if "/mobula/_" not in it.filename]
    where = "".join(traceback.format_list(stack[-8:])).rstrip()
    logging.getLogger("mobula.serving").warning(
        "a call has passed its deadline, and has blocked this replica for %.1f s in:\n%s", seconds, where
    )
