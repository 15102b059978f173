"""Controls workflows from any Python process."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import AsyncIterator, Generator, Iterator, Mapping
from typing import Any, Generic, NamedTuple

from .._runtime.features import Serialized
from .._runtime.hints import T
from . import values
from .errors import WorkflowError
from .inbox import WorkflowInfo, info_of
from .limits import checked_name
from .readers import Mismatch, name_of
from .requests import Request, check_may_block, text_of
from .steps import Duration, checked_amounts, milliseconds
from .streams import Reader, StreamEvent, server_sent, server_sent_async


class WorkflowStatus(NamedTuple):
    """Where a workflow stands."""

    #: `running`, `waiting`, `failing`, `stuck`, `completed`, `failed` or `cancelled`.
    status: str
    #: What it waits for or what went wrong, and its first warning.
    reason: str
    #: Its output, if it has completed.
    output: Any


class WorkflowHandle(Generic[T]):
    """One workflow, from `Workflow.start` or `Workflow.at`. Awaiting the handle gives its result.

    Requests are repeated for up to 30 s while nodes fail. All of them raise `WorkflowNotFound` if no workflow
    has the id, and `WorkflowError` if no host answers.
    """

    def __init__(self, kind: str, id: str, returns: Any) -> None:
        self.kind, self.id, self._returns = kind, id, returns

    def result(self, timeout: Duration | None = None) -> T:
        """Waits for the output, by default without a limit.

        Raises `WorkflowFailed`, `WorkflowCancelled` or `WorkflowStuck`, and `GetTimeoutError` after the
        `timeout`, when the workflow goes on.
        """
        check_may_block("result()", "await handle")
        seconds = None if timeout is None else milliseconds(timeout, "timeout") / 1_000
        return self._output(self._request("result").wait(seconds))

    def signal(self, name: str, value: Any = None, *, key: str | None = None) -> None:
        """Stores a signal, which the workflow receives when it next waits for one with this name.

        However often this is called with the same `key`, it gets one signal. Raises `WorkflowEnded` if the
        workflow has ended.
        """
        self._signal(name, value, key).wait()

    def cancel(self) -> None:
        """Cancels the workflow and its children. Its code gets `asyncio.CancelledError`."""
        self._request("cancel").wait()

    def status(self) -> WorkflowStatus:
        """Returns where the workflow stands, without waiting for its end."""
        return self._status(self._request("status").wait())

    def info(self) -> WorkflowInfo:
        """Returns what the workflow waits for, what it has published, its budget and its warnings."""
        return info_of(self._request("info").wait())

    def published(self, name: str, kind: Any = Any) -> Any:
        """Returns the latest value that the workflow has published under this name as a `kind`, or None."""
        return self._published(name, kind, self._ask_for(name).wait())

    def signal_outcome(self, key: str) -> str:
        """Returns what has become of the signal that was sent with this `key`.

        It is `taken`; `pending` until the code asks for it; `refused` if the code waits for another type;
        `dropped` if the workflow has ended without it; or `unknown` if no signal had this key.
        """
        return str(self._request({"signal_outcome": checked_name(key, "`key`")}).wait())

    def add_budget(self, amounts: Mapping[str, int], *, key: str | None = None) -> None:
        """Stores an addition to the budget, with which steps that wait for one go on.

        Calls with the same `key` and amounts count once. Raises `WorkflowEnded` if the workflow has ended,
        and `WorkflowError` if its budget does not have one of these units.
        """
        self._add_budget(amounts, key).wait()

    def read(self, after: int = 0, kind: Any = Any) -> Iterator[StreamEvent]:
        """Yields what the steps write, as values of this `kind`, from the position `after` to the end.

        It goes on when nodes fail. A reader that begins after the last position that it has seen misses and
        repeats nothing. Raises `WorkflowStuck` if the workflow gets stuck.

            for event in run.read():
                if event.type == "item":
                    print(event.value, end="")
        """
        return (event for page in Reader(self._request, after, kind).pages() for event in page)

    def sse(self, last_event_id: str | None = None) -> Iterator[bytes]:
        """Yields the events of `read` as the body of a `text/event-stream`, for any web framework.

        Pass the header `Last-Event-ID`, with which a browser resumes. Errors are sent as events too.
        """
        return server_sent(self._request, last_event_id)

    async def read_async(self, after: int = 0, kind: Any = Any) -> AsyncIterator[StreamEvent]:
        """Like `read`, for coroutines."""
        async for page in Reader(self._request, after, kind).pages_async():
            for event in page:
                yield event

    def sse_async(self, last_event_id: str | None = None) -> AsyncIterator[bytes]:
        """Like `sse`, for coroutines."""
        return server_sent_async(self._request, last_event_id)

    async def result_async(self) -> T:
        """Like `result`, for coroutines."""
        return self._output(await self._request("result"))

    async def signal_async(self, name: str, value: Any = None, *, key: str | None = None) -> None:
        """Like `signal`, for coroutines."""
        await self._signal(name, value, key)

    async def cancel_async(self) -> None:
        """Like `cancel`, for coroutines."""
        await self._request("cancel")

    async def status_async(self) -> WorkflowStatus:
        """Like `status`, for coroutines."""
        return self._status(await self._request("status"))

    async def info_async(self) -> WorkflowInfo:
        """Like `info`, for coroutines."""
        return info_of(await self._request("info"))

    async def published_async(self, name: str, kind: Any = Any) -> Any:
        """Like `published`, for coroutines."""
        return self._published(name, kind, await self._ask_for(name))

    async def signal_outcome_async(self, key: str) -> str:
        """Like `signal_outcome`, for coroutines."""
        return str(await self._request({"signal_outcome": checked_name(key, "`key`")}))

    async def add_budget_async(self, amounts: Mapping[str, int], *, key: str | None = None) -> None:
        """Like `add_budget`, for coroutines."""
        await self._add_budget(amounts, key)

    def __await__(self) -> Generator[Any, None, T]:
        return self.result_async().__await__()

    def __repr__(self) -> str:
        return f"WorkflowHandle({self.kind!r}, {self.id!r})"

    def _request(self, action: Serialized) -> Request:
        return Request(self.kind, self.id, action)

    def _start(self, input: bytes, budget: dict[str, int]) -> Request:
        return self._request({"start": {"input": text_of(input), "budget": budget}})

    def _signal(self, name: str, value: Any, key: str | None) -> Request:
        data = values.encode_signal(name, value)
        key = None if key is None else checked_name(key, "`key`")
        return self._request({"signal": {"name": name, "value": text_of(data), "key": key}})

    def _add_budget(self, amounts: Mapping[str, int], key: str | None) -> Request:
        key = None if key is None else checked_name(key, "`key`")
        return self._request({"add_budget": {"amounts": checked_amounts(amounts, "amounts"), "key": key}})

    def _ask_for(self, name: str) -> Request:
        return self._request({"published": checked_name(name, "the name of a published value")})

    def _published(self, name: str, kind: Any, text: str | None) -> Any:
        try:
            return (
                None
                if text is None
                else values.decode_sent(b64decode(text), kind, is_new=True, is_output=True)
            )
        except Mismatch as error:
            raise WorkflowError(f"the published value {name!r} is no {name_of(kind)}: {error}") from None

    def _status(self, answer: list[Any]) -> WorkflowStatus:
        status, reason, output = answer
        return WorkflowStatus(status, reason, None if output is None else self._output(output))

    def _output(self, text: str) -> T:
        try:
            output: T = values.decode(b64decode(text), self._returns, is_output=True)
        except Mismatch as error:
            raise WorkflowError(
                f"the output of {self.id!r} is no {name_of(self._returns)}: {error}"
            ) from None
        return output
