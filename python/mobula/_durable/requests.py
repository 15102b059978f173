"""Requests to the node from any Python process.

`features/durable/src/python/requests.rs` is the other side.
"""

from __future__ import annotations

import asyncio
import json
import threading
from base64 import b64encode
from collections.abc import Generator, Mapping
from typing import Any

from .._runtime import features
from .._runtime.driver import current
from .._runtime.errors import GetTimeoutError
from .._runtime.waiting import settled
from . import apps
from .errors import (
    WorkflowCancelled,
    WorkflowEnded,
    WorkflowError,
    WorkflowFailed,
    WorkflowNotFound,
    WorkflowStuck,
)
from .loop import Loop

#: The exceptions for the statuses in the node's answers. The empty status stands for all others.
Errors = Mapping[str, type[Exception]]

OF_WORKFLOWS: Errors = {
    "failed": WorkflowFailed,
    "cancelled": WorkflowCancelled,
    "stuck": WorkflowStuck,
    "not found": WorkflowNotFound,
    "ended": WorkflowEnded,
    "": WorkflowError,
}


class Request:
    """A request that has been sent to the node. Either `wait` for its answer or await it."""

    def __init__(
        self, kind: str, id: str, action: features.Serialized, errors: Errors = OF_WORKFLOWS
    ) -> None:
        if isinstance(loop := asyncio._get_running_loop(), Loop):
            loop.owner.refuse(f"a handle of {kind!r}")
        if apps.is_crash_test:
            raise RuntimeError(
                f"a crash test has no node for a handle of {kind!r}: mock the step that uses it"
            )
        self.id, self.errors = id, errors
        self.sent = features.send(current(), "workflows", {"kind": kind, "id": id, "action": action})

    def wait(self, seconds: float | None = None) -> Any:
        try:
            if not self.sent.wait(None if seconds is None else min(seconds, threading.TIMEOUT_MAX)):
                raise GetTimeoutError(f"the workflow {self.id!r} has not ended within {seconds:g} s")
        finally:
            features.release(self.sent)
        return self._answer()

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            yield from settled(self.sent).__await__()
        finally:
            features.release(self.sent)
        return self._answer()

    def _answer(self) -> Any:
        answer = json.loads(bytes(self.sent.answer()[0]))
        if "error" in answer:
            raise self.errors.get(answer["status"], self.errors[""])(answer["error"])
        return answer["value"]


def check_may_block(call: str, instead: str) -> None:
    """The answer may depend on code that this very thread would have to run."""
    is_main = threading.current_thread() is threading.main_thread()
    if apps.is_worker and is_main and not isinstance(asyncio._get_running_loop(), Loop):
        raise RuntimeError(f"`{call}` would block the workflows of this process: use `{instead}`")


def text_of(data: bytes) -> str:
    return b64encode(data).decode()
