"""Calls to the methods of a service, without HTTP. `features/serve/src/python/calls.rs` is the other side."""

from __future__ import annotations

import base64
import threading
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import cache, partial
from math import inf
from time import monotonic
from typing import Any

from .._runtime import pickling
from .._runtime.driver import current
from .._runtime.objects import ObjectRef, get
from .._runtime.session import Handle
from .answers import encode
from .deployment import Running
from .internal import pack_pickle, unpack_error, unpack_value
from .marks import HttpError
from .methods import BYTES
from .pending import ServiceCall, answer_of, send
from .watchdog import DEADLINE

# Larger arguments travel through the object store.
INLINE_CHARS_MAX = 16 << 10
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
            return send(self._name, {"Method": call}, arguments.encode())
        return send(self._name, {"Method": {**call, "arguments": arguments}})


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
    return dict(answer_of(send(name, "Gateway")))


def _resolved(argument: Any) -> Any:
    if isinstance(argument, ServiceCall):
        return argument.result()
    return get(argument) if isinstance(argument, ObjectRef) else argument


def _ask_for_token(name: str) -> str:
    token = Running(name)._find()._token
    if not token:
        raise HttpError(415, "the service is not internal: call it without `internal=True`")
    _tokens[name] = token
    return token


def _as_json(args: Sequence[Any], kwargs: dict[str, Any]) -> str:
    return encode([list(map(_plain, args)), {name: _plain(it) for name, it in kwargs.items()}])


def _plain(value: Any) -> Any:
    is_bytes = isinstance(value, (bytes, bytearray, memoryview))
    return {BYTES: base64.b64encode(value).decode()} if is_bytes else value
