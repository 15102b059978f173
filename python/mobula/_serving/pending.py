"""The calls to a service that have been sent, and the streams that they return."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Generator
from functools import cached_property, partial
from typing import Any

from .._errors import MobulaError
from .._runtime import features
from .._runtime.driver import current
from .._runtime.frames import Notice
from .._runtime.session import Handle, Outcome
from .._runtime.waiting import Deadline, settled
from .deployment import ServiceError
from .internal import WRONG_TOKEN

CANCELLED: Outcome = Notice.ERROR, [(b"TaskCancelledError the call was cancelled", ())]


class ServiceCall:
    """A call that has been sent: `await` it in a coroutine, or take its `result()` elsewhere.

    The result of a generator is an iterator, for `for` and for `async for`. An error of the service is raised
    as `HttpError`, with the status that a client would get; inside a replica, 503 becomes 502, since the
    request of that replica has begun. Without such a service or method, it is `ServiceError`.
    """

    def __init__(self, name: str, request: Handle, value: Callable[[dict[str, Any]], Any]) -> None:
        self._name, self._request, self._value = name, request, value
        #: These two repeat a call that has not run, because its service was started anew with another token.
        self._again: Callable[[], ServiceCall] | None = None
        self._repeated: ServiceCall | None = None
        self._stream: ServiceStream | None = None
        #: Why the call was never sent.
        self._error: Exception | None = None

    def result(self, timeout: float | None = None) -> Any:
        """Waits for the answer. Raises `GetTimeoutError` after `timeout` seconds, and the call continues."""
        Deadline(timeout).wait_for_actor(self._request, f"a call to {self._name}")
        repeated = self._repetition()
        return repeated.result(timeout) if repeated else self._result()

    def cancel(self) -> None:
        """Cancels the call unless it has been answered. Its result is then a `TaskCancelledError`."""
        _cancel((self._repeated or self)._request)

    def __await__(self) -> Generator[Any, None, Any]:
        yield from _arrival(self._request).__await__()
        if repeated := self._repetition():
            return (yield from repeated.__await__())
        return self._result()

    def _repetition(self) -> ServiceCall | None:
        if self._again and self._error is None and _has_wrong_token(self._outcome):
            self._repeated, self._again = self._again(), None
        return self._repeated

    @cached_property
    def _outcome(self) -> dict[str, Any]:
        return dict(answer_of(self._request))

    def _result(self) -> Any:
        if self._error is not None:
            raise self._error
        if "Stream" not in self._outcome:
            return self._value(self._outcome)
        if self._stream is None:
            self._stream = ServiceStream(self._name, self._outcome["Stream"], self._value, self._again)
        return self._stream

    def _follow(self, start: Callable[[], Handle]) -> None:
        """Sends a call whose arguments have to be waited for, and takes over its outcome."""
        own = self._request
        try:
            request = start()
        except Exception as error:
            self._error = error
            return own.settle(features.DONE)

        def take_over() -> None:
            if own.outcome is None and request.outcome is not None:
                own.settle(request.outcome)

        own.when_settled(partial(_cancel, request))
        request.when_settled(take_over)


class ServiceStream:
    """The items of a generator of a service. Dropping it cancels the request."""

    def __init__(
        self,
        name: str,
        number: int,
        value: Callable[[dict[str, Any]], Any],
        again: Callable[[], ServiceCall] | None,
    ) -> None:
        self._name, self._number, self._value, self._again = name, number, value, again
        self._session = current()
        self._outcomes: deque[dict[str, Any]] = deque()

    def __iter__(self) -> ServiceStream:
        return self

    def __next__(self) -> Any:
        if not self._outcomes:
            self._outcomes += answer_of(send(self._name, {"Next": self._number}))
        if repeated := self._repetition():
            return next(self._continue_as(repeated.result()))
        return self._take(StopIteration)

    def __aiter__(self) -> ServiceStream:
        return self

    async def __anext__(self) -> Any:
        if not self._outcomes:
            self._outcomes += answer_of(await _arrival(send(self._name, {"Next": self._number})))
        if repeated := self._repetition():
            return await self._continue_as(await repeated).__anext__()
        return self._take(StopAsyncIteration)

    def close(self) -> None:
        """Cancels the request."""
        if not self._session.ended:
            send(self._name, {"Close": self._number})

    __del__ = close

    def _repetition(self) -> ServiceCall | None:
        """Only the first item can say that the request has not run."""
        again, self._again = self._again, None
        return again() if again and self._outcomes and _has_wrong_token(self._outcomes[0]) else None

    def _continue_as(self, other: ServiceStream) -> ServiceStream:
        # The other stream closes the refused stream when it is dropped.
        self._number, other._number, self._value = other._number, self._number, other._value
        self._outcomes.clear()
        return self

    def _take(self, end: type[Exception]) -> Any:
        if not self._outcomes:
            raise end
        return self._value(self._outcomes.popleft())


def send(name: str, call: features.Serialized, *large: bytes) -> Handle:
    return features.send(current(), "services", {"name": name, "action": {"Call": call}}, large)


def answer_of(request: Handle) -> Any:
    try:
        return json.loads(bytes(request.answer()[0]))
    except MobulaError as error:
        raise (ServiceError(str(error)) if type(error) is MobulaError else error) from None
    finally:
        features.release(request)


async def _arrival(request: Handle) -> Handle:
    try:
        return await settled(request)
    except BaseException:
        # The caller has been cancelled, and so is its call.
        _cancel(request)
        raise


def _cancel(request: Handle) -> None:
    if request.outcome is None:
        features.release(request)
        request.settle(CANCELLED)


def _has_wrong_token(outcome: dict[str, Any]) -> bool:
    return "Err" in outcome and outcome["Err"]["error"]["param"] == WRONG_TOKEN
