"""What stands in messages and answers beside plain values, and how a call can fail."""

from __future__ import annotations

from typing import Any

from .._errors import MobulaError
from .._text import readable, shown

# The reasons for which a call can fail.
REJECTED: tuple[str, ...] = (
    "Full", "Stopped", "Expired", "NoRoute", "Unreachable", "Restarted", "Moving", "TooManyCalls", "NoCredit",
    "Incompatible", "Denied", "TooLarge",
)  # fmt: skip
UNKNOWN: tuple[str, ...] = ("Deadline", "Dropped", "Disconnected", "Undecodable")


class Ok:
    """Answers a `Reply<Result<T, E>>`: `return Ok(balance)`."""

    def __init__(self, value: Any = None) -> None:
        self.value = value


class Err(Exception):
    """Refuses with a value that the protocol knows: `raise Err("too much")`, or `return` it.

    It answers a `Reply<Result<T, E>>`, and ends a stream. The actor continues.
    """

    def __init__(self, value: Any = None) -> None:
        super().__init__(value)
        self.value = value


class CallError(MobulaError):
    """A call got no answer. `why` is the reason that the node gave."""

    def __init__(self, why: Any) -> None:
        super().__init__(why)
        self.why = why


class Rejected(CallError):
    """The message has certainly not run."""


class Unknown(CallError):
    """The message may have run."""


class Unsendable(Rejected, TypeError):
    """A value in a message or an answer has no form there. The call fails, and the actor continues."""

    def __init__(self, text: str) -> None:
        self.text = readable(text)
        super().__init__({"Incompatible": self.text})

    def __str__(self) -> str:
        return self.text


def body_of(error: CallError) -> dict[str, Any]:
    """The body of a `FAILED` frame for an error. A reason that nodes do not know becomes text."""
    kind, names, other = "Unknown", UNKNOWN, "Undecodable"
    if isinstance(error, Rejected):
        kind, names, other = "Rejected", REJECTED, "Incompatible"
    why = error.why
    if (next(iter(why), None) if isinstance(why, dict) else why) not in names:
        why = {other: readable(why) if isinstance(why, str) else shown(why)}
    return {kind: why}


def error_of(body: dict[str, Any]) -> CallError:
    """The exception for the body of a `FAILED` frame."""
    (kind, why), *_ = body.items()
    return Rejected(why) if kind == "Rejected" else Unknown(why)
