"""A worker's side of what the driver arranges among all workers: a gather, and a stop at an agreed step.

`_move.py` describes how they agree.
"""

from __future__ import annotations

import math
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from numbers import Real
from queue import SimpleQueue
from typing import Any

from ._move import PAUSE_MAX_S


class Orders:
    """`obey` runs on the thread that reads the socket, and the other methods in the training function."""

    def __init__(self, send: Callable[[str, object], None]) -> None:
        self.send = send
        #: The highest step that the function has named.
        self.latest: Any = -math.inf
        self.is_asked = False
        #: The function is to save its state at the first step after this step.
        self.agreed: Any = math.inf
        self.has_agreed = threading.Event()
        self.is_drained = False
        #: Whether the function knows that it is to stop, so that its return does not mean that it is done.
        self.is_warned = False
        self.is_released = threading.Event()
        self.unsent_signals = [signal.SIGTERM]
        self.gathered: SimpleQueue[list[bytes] | None] = SimpleQueue()

    def obey(self, kind: str, content: Any) -> None:
        if kind == "ask":
            # In this order, `is_due` either has its step counted or waits for the agreement.
            self.is_asked = True
            # Sending can block, which this thread must not.
            threading.Thread(target=self.send, args=("latest", self.latest), daemon=True).start()
        elif kind == "agreed":
            self.agreed = content
            self.has_agreed.set()
        elif kind == "drained":
            self.is_drained = True
            self._signal_handler()
        elif kind == "gathered":
            self.gathered.put(content)
        else:
            self.is_released.set()
            self.has_agreed.set()
            self.gathered.put(None)

    def is_due(self, step: Any) -> bool:
        """Whether the workers have agreed to stop at this step or an earlier one."""
        # A report without a state can have a step such as "final".
        if not isinstance(step, Real):
            return False
        self.latest = max(self.latest, step)
        if not self.is_asked:
            return False
        self.has_agreed.wait()
        self._signal_handler()
        return bool(step > self.agreed)

    def pause(self) -> None:
        """Keeps the function from beginning a step that would be repeated, and ends it with the attempt."""
        if threading.current_thread() is threading.main_thread() and not self.is_released.is_set():
            if self.is_released.wait(PAUSE_MAX_S):
                raise SystemExit

    def gather(self, value: bytes) -> list[bytes]:
        self.send("gather", value)
        values = None if self.is_released.is_set() else self.gathered.get()
        if values is None:
            raise SystemExit
        return values

    def _signal_handler(self) -> None:
        """Sends SIGTERM once in a drain, as soon as it would not simply end the process."""
        if self.is_drained and callable(signal.getsignal(signal.SIGTERM)):
            self.is_warned = True
            # Two threads can get here at once, and only one of them gets the signal to send.
            with suppress(IndexError):
                os.kill(os.getpid(), self.unsent_signals.pop())
