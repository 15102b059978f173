"""Starts and controls workflows from any Python process. `durable/src/python.rs` is the other side."""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode, b64encode
from collections.abc import Generator
from threading import TIMEOUT_MAX
from typing import Any, Generic, NamedTuple

from .._tasks import features
from .._tasks.driver import current
from .._tasks.errors import GetTimeoutError
from .._tasks.hints import T
from .._tasks.waiting import settled
from . import values
from .attempts import is_in_async_step
from .errors import WorkflowCancelled, WorkflowError, WorkflowFailed, WorkflowStuck
from .loop import Loop
from .readers import Mismatch, name_of
from .steps import Duration, checked_name, milliseconds

ERRORS = {"failed": WorkflowFailed, "cancelled": WorkflowCancelled, "stuck": WorkflowStuck}


class WorkflowStatus(NamedTuple):
    """Where a workflow stands."""

    #: `running`, `waiting`, `failing`, `stuck`, `completed`, `failed` or `cancelled`.
    status: str
    #: What it waits for, or what went wrong.
    reason: str
    #: Its output, if it has completed.
    output: Any


class WorkflowHandle(Generic[T]):
    """One workflow, from `Workflow.start` or `Workflow.at`. Awaiting the handle gives its result.

    Requests are repeated for up to 30 s while nodes fail. All of them raise `WorkflowError` if no workflow
    has the id, or if no host answers.
    """

    def __init__(self, kind: str, id: str, returns: Any) -> None:
        self.kind, self.id, self._returns = kind, id, returns

    def result(self, timeout: Duration | None = None) -> T:
        """Waits for the output, by default without a limit.

        Raises `WorkflowFailed`, `WorkflowCancelled` or `WorkflowStuck`, and `GetTimeoutError` after the
        `timeout`, when the workflow goes on.
        """
        if is_in_async_step():
            raise RuntimeError("`result()` would block the workflows of this process: use `await handle`")
        seconds = None if timeout is None else milliseconds(timeout, "timeout") / 1_000
        return self._output(_Request(self, "result").wait(seconds))

    def signal(self, name: str, value: Any = None, *, key: str | None = None) -> None:
        """Stores a signal, which the workflow receives when it next waits for one with this name.

        However often this is called with the same `key`, it gets one signal. Raises `WorkflowError` if the
        workflow has ended.
        """
        self._signal(name, value, key).wait()

    def cancel(self) -> None:
        """Cancels the workflow and its children. Its code gets `asyncio.CancelledError`."""
        _Request(self, "cancel").wait()

    def status(self) -> WorkflowStatus:
        """Returns where the workflow stands, without waiting for its end."""
        return self._status(_Request(self, "status").wait())

    async def result_async(self) -> T:
        """Like `result`, for coroutines."""
        return self._output(await _Request(self, "result"))

    async def signal_async(self, name: str, value: Any = None, *, key: str | None = None) -> None:
        """Like `signal`, for coroutines."""
        await self._signal(name, value, key)

    async def cancel_async(self) -> None:
        """Like `cancel`, for coroutines."""
        await _Request(self, "cancel")

    async def status_async(self) -> WorkflowStatus:
        """Like `status`, for coroutines."""
        return self._status(await _Request(self, "status"))

    def __await__(self) -> Generator[Any, None, T]:
        return self.result_async().__await__()

    def __repr__(self) -> str:
        return f"WorkflowHandle({self.kind!r}, {self.id!r})"

    def _start(self, input: bytes, budget: dict[str, int]) -> _Request:
        return _Request(self, {"start": {"input": b64encode(input).decode(), "budget": budget}})

    def _signal(self, name: str, value: Any, key: str | None) -> _Request:
        data = values.encode_untyped(value, f"the signal {checked_name(name, 'the name of a signal')!r}")
        key = None if key is None else checked_name(key, "`key`")
        return _Request(self, {"signal": {"name": name, "value": b64encode(data).decode(), "key": key}})

    def _status(self, answer: list[Any]) -> WorkflowStatus:
        status, reason, output = answer
        return WorkflowStatus(status, reason, None if output is None else self._output(output))

    def _output(self, text: str) -> T:
        try:
            output: T = values.decode(b64decode(text), self._returns)
        except Mismatch as error:
            raise WorkflowError(
                f"the output of {self.id!r} is no {name_of(self._returns)}: {error}"
            ) from None
        return output


class _Request:
    """A request that has been sent to the node. Either `wait` for its answer or await it."""

    def __init__(self, handle: WorkflowHandle[Any], action: Any) -> None:
        if isinstance(loop := asyncio._get_running_loop(), Loop):
            loop.owner.refuse("the handle of a workflow")
        request = {"kind": handle.kind, "id": handle.id, "action": action}
        self.id, self.sent = handle.id, features.send(current(), "workflows", request)

    def wait(self, seconds: float | None = None) -> Any:
        try:
            if not self.sent.wait(None if seconds is None else min(seconds, TIMEOUT_MAX)):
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
            raise ERRORS.get(answer["status"], WorkflowError)(answer["error"])
        return answer["value"]
