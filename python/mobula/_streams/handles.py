"""Requests to a running stream, from any Python process of its cluster."""

from __future__ import annotations

import json
import operator
import re
from contextlib import ExitStack
from dataclasses import dataclass, field, fields
from datetime import datetime
from time import monotonic, sleep, time
from typing import Any, Generic, Literal, TypeVar

from .._durable.readers import Mismatch
from .._errors import MobulaError
from .._runtime import features
from .._runtime.driver import current
from .._runtime.errors import GetTimeoutError
from .._runtime.notes import note
from .actors import kind_of
from .errors import StreamError, StreamStuck
from .events import encode_event
from .states import codec_of

State = TypeVar("State")

POLL_INTERVAL_S = 0.05
#: How a warning ends whose causes are counted.
COUNT = re.compile(r" \((once|\d+ times)\)$")


@dataclass(frozen=True)
class StreamStatus:
    """The state and the figures of a stream. Its counts begin with its first record, and survive restarts."""

    name: str
    state: Literal["starting", "running", "waiting", "stuck", "finished"]
    #: Why it waits or is stuck, with the remedy.
    reason: str | None
    nodes: int
    #: The records that it has read, and about how many it has yet to read.
    records: int
    lag: int
    late: int
    bad: int
    #: The `source`, `position`, `reason` and `record` of up to 100.
    latest_bad: list[dict[str, str]]
    #: The event time up to which all results have been delivered, and the partition for which that waits.
    watermark: int | None
    held_back_by: str | None
    checkpoint_at: int | None
    #: Each has `name`, `lag`, `newest` and `is_idle`.
    partitions: list[dict[str, Any]]
    #: Each has `name`, `busy`, `keys` and `bytes`. The slowest comes first.
    stages: list[dict[str, Any]]
    #: The events that a window has left out, because it could no longer be revised.
    left_out: int = 0
    #: What may make the results differ from what was meant, with the remedy.
    warnings: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Reading(Generic[State]):
    """A copy of the state of a key, and the event time at which its windows should be read."""

    state: State
    time: int

    @property
    def age(self) -> float:
        """By how many seconds `time` is behind the clock. This grows while the stream is stuck."""
        return max(time() - self.time / 1000, 0.0)


class StreamHandle:
    """A handle of a stream. Requests wait while it restarts, and raise `StreamError` after 30 s."""

    def __init__(self, name: str, url: str | None = None, running: ExitStack | None = None) -> None:
        self.name = name
        #: Where it answers over HTTP, if `start` has been given `listen`.
        self.url = url
        self._running = running
        self._noted: set[str] = set()

    def read(self, cls: type[State], key: str | int | tuple[str | int, ...]) -> Reading[State] | None:
        """Returns the state of a key, or None. It includes all events whose results have been delivered.

        While the stream is stuck or waits for a model, it is the state of the last checkpoint.
        """
        text = _key_text(key)
        found = ask({"read": {"stream": self.name, "kind": kind_of(cls), "key": text, "form": "State"}})
        try:
            return None if found is None else Reading(codec_of(cls).load(json.loads(found[1])), found[0])
        except (Mismatch, TypeError, ValueError) as error:
            raise StreamError(f"the state of {key!r} does not fit {cls.__name__}: {error}") from None

    def read_window(
        self, kind: str, key: str | int | tuple[str | int, ...]
    ) -> Reading[dict[str, Any]] | None:
        """Returns the result so far of the window of a key that ends next, or None if it has no events.

        For hopping windows of a day, that is the last 24 hours. Raises `StreamError` if the stage `kind` is
        no `aggregate` or has sessions, and if it has seen only a part of that window.

            last_day = stream.read_window("by-card", "4711").state["amount"]
        """
        request = {"stream": self.name, "kind": f"{kind}?window=now", "key": _key_text(key), "form": "View"}
        found = ask({"read": request})
        return None if found is None else Reading(json.loads(found[1]), found[0])

    def status(self) -> StreamStatus:
        """Returns the state and the figures of the stream."""
        status = status_of(ask({"status": self.name}))
        if self._running is not None:
            self._note_warnings(status)
        return status

    def finished(self, timeout: float | None = None) -> StreamStatus:
        """Waits until the input has ended and all results are delivered, and says what blocks that.

        Raises `StreamStuck` if the stream gets stuck, and `GetTimeoutError` after `timeout` seconds.
        """
        began, reason = monotonic(), None
        while (status := self.status()).state != "finished":
            if status.state == "stuck":
                raise StreamStuck(self._advised(status.reason or ""))
            if status.reason not in (None, reason):
                note(f"the stream {self.name} waits: {(reason := status.reason)}")
            if timeout is not None and monotonic() - began >= timeout:
                raise GetTimeoutError(f"the stream {self.name} has not finished within {timeout:g} s")
            sleep(POLL_INTERVAL_S)
        self._note_warnings(status)
        note_losses(status)
        return status

    def retry(self) -> None:
        """Starts a stuck stream again from its checkpoint, after the cause was corrected."""
        ask({"repair": [self.name, "Retry"]})

    def skip(self) -> None:
        """Sets aside the event that the status names, or the bad records of which there are too many."""
        ask({"repair": [self.name, "Skip"]})

    def accept(self) -> None:
        """Accepts the consequence that the status of a stuck stream names, such as repeated output."""
        ask({"repair": [self.name, "Accept"]})

    def rewind(self, to: float | str | datetime, *, quiet: bool = False) -> None:
        """Deletes the state of all keys, and reads the brokers again from a time on.

        A number is in milliseconds since 1970. With `quiet`, the sinks get nothing until the stream is back
        at its watermark, which fills a window that a deploy has added. Raises `StreamError` for files.
        """
        ask({"rewind": [self.name, encode_event(to), "Quiet" if quiet else "Repeat"]})

    def reset(self, source: str, to: float | str | datetime | None = None) -> None:
        """Moves one source to a time of its broker, or by default to its start, and keeps the state.

        `source` is a name as the status has it, such as `"kafka:payments"`. Records that it reads again are
        handled again, as late events. Raises `StreamError` for an unknown source, or for a time in a file.
        """
        ask({"reset": [self.name, source, None if to is None else encode_event(to)]})

    def stop(self) -> None:
        """Takes a checkpoint, and ends a stream that `start` has returned. So does its `with` block."""
        if self._running is None:
            raise StreamError(f"this handle has not started {self.name}: a declared one ends with its nodes")
        self._running.close()

    def __enter__(self) -> StreamHandle:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"StreamHandle({self.name!r})"

    def _note_warnings(self, status: StreamStatus) -> None:
        warnings = {COUNT.sub("", it): it for it in status.warnings}
        note_warnings([counted for text, counted in warnings.items() if text not in self._noted])
        self._noted.update(warnings)

    def _advised(self, reason: str) -> str:
        """No command can reach the stream of a script."""
        for action in ("retry", "skip", "accept") if self._running else ():
            reason = reason.replace(
                f"`mobula streams {action} {self.name}`", f"`{action}()` on the handle from `start`"
            )
        return reason


def find(name: str) -> StreamHandle:
    """Returns a handle of a stream that the nodes of this program's cluster run."""
    return StreamHandle(name)


def ask(request: features.Serialized, *code: bytes) -> Any:
    try:
        answer = features.ask(current(), "streams", request, code)
    except MobulaError as error:
        raise (StreamError(str(error)) if type(error) is MobulaError else error) from None
    if "Ok" in answer:
        return answer["Ok"]
    ((kind, reason),) = answer["Err"].items()
    raise (StreamStuck if kind == "Stuck" else StreamError)(reason)


def status_of(answer: dict[str, Any]) -> StreamStatus:
    return StreamStatus(**{it.name: answer[it.name] for it in fields(StreamStatus) if it.name in answer})


def note_warnings(warnings: list[str]) -> None:
    for warning in warnings:
        note(warning)


def note_losses(status: StreamStatus) -> None:
    """The node of a script has no log in which its user would see this."""
    if status.latest_bad:
        source, position, reason = (status.latest_bad[-1][it] for it in ("source", "position", "reason"))
        # The position in a file begins with its path.
        is_named = position.startswith(source.removeprefix("file:"))
        latest = f"{position}: {reason}" if is_named else f"{source}, {position}: {reason}"
        note(f"{status.bad} of {status.records} records were set aside; the latest is {latest}")
    if status.late:
        note(f"{status.late} of {status.records} events were late; a longer `disorder` would wait for them")
    if status.left_out:
        note(f"{status.left_out} events were left out of their windows")


def _key_text(key: str | int | tuple[str | int, ...]) -> str:
    if isinstance(key, tuple):
        return "/".join(_key_text(it).replace("%", "%25").replace("/", "%2F") for it in key)
    return key if isinstance(key, str) else str(operator.index(key))
