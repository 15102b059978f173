"""Why a stream does not run or answer."""

from __future__ import annotations

import socket

from .._durable import locations
from .._durable.errors import causes, described
from .._errors import MobulaError


class StreamError(MobulaError):
    """A definition or a request has a mistake, or a stream does not answer. The message has the cause."""


class StreamStuck(StreamError):
    """A stream cannot continue without a person. What it has delivered so far remains."""


class TryAgain(MobulaError):
    """A function of `decode` or `encode` raises this if it cannot decide now, for example because a schema
    registry is down. The stream waits with this reason, and calls it again.

    An error of a connection or a timeout has the same effect, also as the cause of another exception.
    """


def is_passing(error: BaseException | None) -> bool:
    """Whether an exception says nothing about its record."""
    for cause in causes(error):
        if isinstance(cause, (TryAgain, ConnectionError, TimeoutError, socket.timeout, socket.gaierror)):
            return True
        # A server that drops the connection leaves httpx without an error of the socket.
        if any(kind.__name__ == "TransportError" for kind in type(cause).__mro__):
            return True
    return False


def explained(error: Exception) -> str:
    """Describes an exception of the user's code, with its place there."""
    # It would not recur in a repeated round, so it must not decide about an event.
    if isinstance(error, MemoryError):
        raise error
    place = locations.of_error(error)
    return f"{described(error)} ({place})" if ":" in place else described(error)
