"""Calls to the methods of a service, without HTTP. `features/serve/src/python/calls.rs` is the other side."""

from __future__ import annotations

import base64
import json
import threading
from collections import deque
from collections.abc import Generator, Sequence
from contextvars import copy_context
from functools import cache, cached_property, partial
from math import inf
from time import monotonic
from typing import Any, Callable

from .._errors import MobulaError
from .._runtime import features, pickling
from .._runtime.driver import current
from .._runtime.frames import Notice
from .._runtime.objects import ObjectRef, get
from .._runtime.session import Handle, Outcome
from .._runtime.waiting import Deadline, settled
from .answers import encode
from .deployment import Running, ServiceError
from .internal import WRONG_TOKEN, pack_pickle, unpack_error, unpack_value
from .marks import HttpError
from .methods import BYTES
from .watchdog import DEADLINE

# Larger arguments travel through the object store.
INLINE_CHARS_MAX = 16 << 10
CANCELLED: Outcome = Notice.ERROR, [(b"TaskCancelledError the call was cancelled", ())]
# The tokens of the internal services that this process has called, by their names.
_tokens: dict[str, str] = {}


def service(name: str, *, timeout: float | None = None, internal: bool = False) -> ServiceHandle:
    """Returns a handle to a served class of this cluster, whose methods are those of the class.

    Arguments and results are what JSON can hold, and arguments can also be bytes. With `internal`, for a
    service that was started so, they are any values that can be pickled, and exceptions keep their class. An
    argument that is another call or an `ObjectRef` is replaced by its result, without blocking the caller.

    A call has at most `timeout` seconds, and inside a replica at most the time that remains of its own
    request. The handle can be pickled, and the service need not run before the first call.

        vector = await mobula.service("embedder").embed(text="hello")
        vector = mobula.service("embedder").embed("hello").result()
    """
    return ServiceHandle(name, timeout, internal)


class ServiceHandle:
    """What `mobula.service` returns."""

    # The pickles of earlier releases lack it.
    _is_internal = False

    def __init__(self, name: str, timeout: float | None, is_internal: bool = False) -> None:
        self._name, self._timeout = name, inf if timeout is None else timeout
        self._is_internal = is_internal

    def __getattr__(self, method: str) -> Callable[..., ServiceCall]:
        if method.startswith("_"):
            raise AttributeError(method)
        return lambda *args, **kwargs: self._call(method, args, kwargs)

    def __call__(self, /, *args: Any, **kwargs: Any) -> ServiceCall:
        return self._call("__call__", args, kwargs)

    def __repr__(self) -> str:
        return f"mobula.service({self._name!r})"

    def _call(self, method: str, args: Sequence[Any], kwargs: dict[str, Any]) -> ServiceCall:
        is_ready = not any(isinstance(it, (ServiceCall, ObjectRef)) for it in (*args, *kwargs.values()))
        if is_ready and not self._is_internal:
            request = self._request(method, _as_json(args, kwargs))
            return ServiceCall(self._name, request, _Reader(self._name, is_internal=False).value)

        @cache
        def arguments() -> bytes:
            values, named = list(map(_resolved, args)), {name: _resolved(it) for name, it in kwargs.items()}
            if self._is_internal:
                return pickling.standalone((values, named), f"the arguments of `{method}`")
            return _as_json(values, named).encode()

        if is_ready:
            arguments()
        call = self._start(method, arguments, is_ready)
        if self._is_internal:
            call._again = partial(self._start_with_new_token, method, arguments)
        return call

    def _start(self, method: str, arguments: Callable[[], bytes], is_ready: bool) -> ServiceCall:
        """Waits on another thread for what the call still needs: its arguments, or the service's token."""
        reader = _Reader(self._name, self._is_internal)

        def request() -> Handle:
            data = arguments()
            if not self._is_internal:
                return self._request(method, data.decode())
            reader.token = reader.token or _ask_for_token(self._name)
            return self._request(method, encode(pack_pickle(data, reader.token)))

        if is_ready and reader.token:
            return ServiceCall(self._name, request(), reader.value)
        call = ServiceCall(self._name, Handle(current()), reader.value)
        threading.Thread(target=copy_context().run, args=[call._follow, request], daemon=True).start()
        return call

    def _start_with_new_token(self, method: str, arguments: Callable[[], bytes]) -> ServiceCall:
        _tokens.pop(self._name, None)
        return self._start(method, arguments, is_ready=True)

    def _request(self, method: str, arguments: str) -> Handle:
        timeout = min(self._timeout, DEADLINE.get() - monotonic())
        call = {"method": method, "timeout_s": None if timeout == inf else timeout}
        if len(arguments) > INLINE_CHARS_MAX:
            return _send(self._name, {"Method": call}, arguments.encode())
        return _send(self._name, {"Method": {**call, "arguments": arguments}})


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
        return dict(_answer(self._request))

    def _result(self) -> Any:
        if self._error is not None:
            raise self._error
        if "Stream" not in self._outcome:
            return self._value(self._outcome)
        if self._stream is None:
            self._stream = ServiceStream(self._name, self._outcome["Stream"], self._value, self._again)
        return self._stream

    def _follow(self, send: Callable[[], Handle]) -> None:
        """Sends a call whose arguments have to be waited for, and takes over its outcome."""
        own = self._request
        try:
            request = send()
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
            self._outcomes += _answer(_send(self._name, {"Next": self._number}))
        if repeated := self._repetition():
            return next(self._continue_as(repeated.result()))
        return self._take(StopIteration)

    def __aiter__(self) -> ServiceStream:
        return self

    async def __anext__(self) -> Any:
        if not self._outcomes:
            self._outcomes += _answer(await _arrival(_send(self._name, {"Next": self._number})))
        if repeated := self._repetition():
            return await self._continue_as(await repeated).__anext__()
        return self._take(StopAsyncIteration)

    def close(self) -> None:
        """Cancels the request."""
        if not self._session.ended:
            _send(self._name, {"Close": self._number})

    __del__ = close

    def _repetition(self) -> ServiceCall | None:
        """Only the first item can say that the request has not run."""
        again, self._again = self._again, None
        return again() if again and self._outcomes and _has_wrong_token(self._outcomes[0]) else None

    def _continue_as(self, other: ServiceStream) -> ServiceStream:
        # The other one closes the refused stream when it is dropped.
        self._number, other._number, self._value = other._number, self._number, other._value
        self._outcomes.clear()
        return self

    def _take(self, end: type[Exception]) -> Any:
        if not self._outcomes:
            raise end
        return self._value(self._outcomes.popleft())


class _Reader:
    """Turns the outcomes of one call into values."""

    def __init__(self, name: str, is_internal: bool) -> None:
        self.is_nested = DEADLINE.get() < inf
        #: The token with which the call of an internal service is signed.
        self.token = _tokens.get(name, "") if is_internal else ""

    def value(self, outcome: dict[str, Any]) -> Any:
        if "Ok" in outcome:
            return unpack_value(outcome["Ok"], self.token) if self.token else outcome["Ok"]
        status, error = outcome["status"], outcome["Err"]["error"]
        if self.token and (raised := unpack_error(error["param"], self.token)) is not None:
            raise raised
        raise HttpError(502 if status == 503 and self.is_nested else status, error["message"], error["param"])


def gateway(name: str) -> dict[str, str]:
    """Returns the `url` and the `key` under which this process reaches a service of model servers."""
    return dict(_answer(_send(name, "Gateway")))


def _send(name: str, call: Any, *large: bytes) -> Handle:
    return features.send(current(), "services", {"name": name, "action": {"Call": call}}, large)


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


def _resolved(argument: Any) -> Any:
    if isinstance(argument, ServiceCall):
        return argument.result()
    return get(argument) if isinstance(argument, ObjectRef) else argument


def _answer(request: Handle) -> Any:
    try:
        return json.loads(bytes(request.answer()[0]))
    except MobulaError as error:
        raise (ServiceError(str(error)) if type(error) is MobulaError else error) from None
    finally:
        features.release(request)


def _ask_for_token(name: str) -> str:
    token = Running(name)._find()._token
    if not token:
        raise HttpError(415, "the service is not internal: call it without `internal=True`")
    _tokens[name] = token
    return token


def _has_wrong_token(outcome: dict[str, Any]) -> bool:
    return "Err" in outcome and outcome["Err"]["error"]["param"] == WRONG_TOKEN


def _as_json(args: Sequence[Any], kwargs: dict[str, Any]) -> str:
    return encode([list(map(_plain, args)), {name: _plain(it) for name, it in kwargs.items()}])


def _plain(value: Any) -> Any:
    is_bytes = isinstance(value, (bytes, bytearray, memoryview))
    return {BYTES: base64.b64encode(value).decode()} if is_bytes else value
