"""Calls to the methods of a service, without HTTP. `features/serve/src/python/calls.rs` is the other side."""

from __future__ import annotations

import base64
import json
import threading
from collections import deque
from collections.abc import Generator, Sequence
from contextvars import copy_context
from functools import partial
from math import inf
from time import monotonic
from typing import Any, Callable

from .._errors import MobulaError
from .._runtime import features
from .._runtime.driver import current
from .._runtime.frames import Notice
from .._runtime.objects import ObjectRef, get
from .._runtime.session import Handle, Outcome
from .._runtime.waiting import Deadline, settled
from .answers import encode
from .deployment import ServiceError
from .internal import pack_value, unpack_error, unpack_value
from .marks import HttpError
from .methods import BYTES
from .watchdog import DEADLINE

# Larger arguments travel through the object store.
INLINE_CHARS_MAX = 16 << 10
CANCELLED: Outcome = Notice.ERROR, [(b"TaskCancelledError the call was cancelled", ())]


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
        if not any(isinstance(it, (ServiceCall, ObjectRef)) for it in (*args, *kwargs.values())):
            return ServiceCall(self, self._request(method, args, kwargs))

        def request() -> Handle:
            named = {name: _resolved(value) for name, value in kwargs.items()}
            return self._request(method, list(map(_resolved, args)), named)

        call = ServiceCall(self, Handle(current()))
        threading.Thread(target=copy_context().run, args=[call._follow, request], daemon=True).start()
        return call

    def _request(self, method: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Handle:
        if self._is_internal:
            arguments = encode(pack_value((args, kwargs), f"the arguments of `{method}`"))
        else:
            arguments = encode([list(map(_plain, args)), {name: _plain(it) for name, it in kwargs.items()}])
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

    def __init__(self, callee: ServiceHandle, request: Handle) -> None:
        self._name, self._request = callee._name, request
        self._value = partial(_value, is_nested=DEADLINE.get() < inf, is_internal=callee._is_internal)
        self._stream: ServiceStream | None = None
        #: Why the call was never sent.
        self._error: Exception | None = None

    def result(self, timeout: float | None = None) -> Any:
        """Waits for the answer. Raises `GetTimeoutError` after `timeout` seconds, and the call continues."""
        Deadline(timeout).wait_for_actor(self._request, f"a call to {self._name}")
        if self._error is not None:
            raise self._error
        outcome = _answer(self._request)
        if "Stream" not in outcome:
            return self._value(outcome)
        self._stream = self._stream or ServiceStream(self._name, outcome["Stream"], self._value)
        return self._stream

    def cancel(self) -> None:
        """Cancels the call unless it has been answered. Its result is then a `TaskCancelledError`."""
        _cancel(self._request)

    def __await__(self) -> Generator[Any, None, Any]:
        yield from _arrival(self._request).__await__()
        return self.result()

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

    def __init__(self, name: str, number: int, value: Callable[[dict[str, Any]], Any]) -> None:
        self._name, self._number, self._value = name, number, value
        self._session = current()
        self._outcomes: deque[dict[str, Any]] = deque()

    def __iter__(self) -> ServiceStream:
        return self

    def __next__(self) -> Any:
        if not self._outcomes:
            self._outcomes += _answer(_send(self._name, {"Next": self._number}))
        return self._take(StopIteration)

    def __aiter__(self) -> ServiceStream:
        return self

    async def __anext__(self) -> Any:
        if not self._outcomes:
            self._outcomes += _answer(await _arrival(_send(self._name, {"Next": self._number})))
        return self._take(StopAsyncIteration)

    def close(self) -> None:
        """Cancels the request."""
        if not self._session.ended:
            _send(self._name, {"Close": self._number})

    __del__ = close

    def _take(self, end: type[Exception]) -> Any:
        if not self._outcomes:
            raise end
        return self._value(self._outcomes.popleft())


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


def _value(outcome: dict[str, Any], is_nested: bool, is_internal: bool) -> Any:
    if "Ok" in outcome:
        return unpack_value(outcome["Ok"]) if is_internal else outcome["Ok"]
    status, error = outcome["status"], outcome["Err"]["error"]
    if is_internal and (raised := unpack_error(error["param"])) is not None:
        raise raised
    raise HttpError(502 if status == 503 and is_nested else status, error["message"], error["param"])


def _plain(value: Any) -> Any:
    is_bytes = isinstance(value, (bytes, bytearray, memoryview))
    return {BYTES: base64.b64encode(value).decode()} if is_bytes else value
