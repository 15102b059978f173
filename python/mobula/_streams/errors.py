"""Why a stream does not run or answer."""

from __future__ import annotations

from .._durable import locations
from .._durable.errors import described
from .._errors import MobulaError


class StreamError(MobulaError):
    """A definition or a request has a mistake, or a stream does not answer. The message has the cause."""


class StreamStuck(StreamError):
    """A stream cannot continue without a person. What it has delivered so far remains."""


def explained(error: Exception) -> str:
    """Describes an exception of the user's code, with its place there."""
    # It would not recur in a repeated round, so it must not decide about an event.
    if isinstance(error, MemoryError):
        raise error
    place = locations.of_error(error)
    return f"{described(error)} ({place})" if ":" in place else described(error)
