"""Tells a process that its node is about to leave, and gives it time to react."""

from __future__ import annotations

from collections.abc import Callable

from . import features
from .driver import current
from .frames import Notice, Request


class DrainNotice:
    """Calls `callback` with the seconds that are left once the node of this process drains.

    The callback runs on any thread, and must not block. The node keeps this process until `close()` is
    called, the process ends, or the time is up. An actor that can restart is moved all the same.
    """

    def __init__(self, callback: Callable[[float], object]) -> None:
        self._callback = callback
        self._request = current().ask(Request.DRAIN)
        self._request.when_settled(self._tell)

    def close(self) -> None:
        """Lets the drain go on. A second call does nothing."""
        self._request.forget(self._tell)
        features.release(self._request)

    def _tell(self) -> None:
        assert self._request.outcome is not None
        kind, values = self._request.outcome
        # Otherwise the session has ended.
        if kind == Notice.VALUE:
            self._callback(float(bytes(values[0][0])))
