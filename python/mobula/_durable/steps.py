"""A step that the code of a workflow has reached."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextvars import Context
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, NamedTuple

from . import locations
from .fingerprints import Fingerprint
from .loop import Timer
from .queues import Queue

Duration = float | timedelta

# The largest time that a journal holds, which stands for none.
FOREVER_MS = 2**63 - 1
AMOUNT_MAX = 2**64 - 1
EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class Options(NamedTuple):
    """See `Flow.options`."""

    retries: int | None = None
    timeout_ms: int | None = None
    once: bool = False
    reserve: Mapping[str, int] = {}
    despite_cancel: bool = False
    queue: Queue | None = None
    name: str | None = None
    #: The stated type of the result, as a tuple so that it can be None.
    returns: tuple[Any] | None = None
    pauses_ms: tuple[int, int] | None = None
    waits_for_budget: bool = False
    #: Turns the output that an operator has stated into what the body would have returned.
    settled_by: Callable[[Any], Any] | None = None
    #: What is compared in place of the arguments.
    depends_on: tuple[Any, ...] | None = None
    #: The key of the earlier call about which this step only asks.
    sent_key: str | None = None

    def for_node(self) -> dict[str, Any]:
        """Only the options that are set, since encoding them is a good part of what a step costs."""
        if self is NO_OPTIONS:
            return {}
        options = {
            "retries": self.retries,
            "timeout": None if self.timeout_ms is None else _duration(self.timeout_ms),
            "pauses": self.pauses_ms and [_duration(it) for it in self.pauses_ms],
            "wait_for_budget": (self.waits_for_budget and bool(self.reserve)) or None,
            "once": self.once or None,
            "reserve": self.reserve or None,
            "despite_cancel": self.despite_cancel or None,
            "queue": self.queue and self.queue._for_node(),
            "sent_key": self.sent_key,
        }
        return {name: value for name, value in options.items() if value is not None}


NO_OPTIONS = Options()


class Body(NamedTuple):
    function: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    context: Context


@dataclass(eq=False)
class Step:
    name: str
    #: The variant of `Action` in the node's protocol, with its fields.
    action: str
    fields: dict[str, Any] | None
    options: Options
    returns: Any = Any
    body: Body | None = None
    #: The hashes of its arguments.
    arguments: Fingerprint | None = None
    location: str = field(default_factory=locations.here)
    number: int = 0
    #: What gets its result.
    waiter: asyncio.Future[Any] | Timer | None = None
    #: Whether its task was cancelled, and still waits to learn whether it has run.
    is_withdrawn: bool = False
    #: The task that awaits it.
    task: asyncio.Task[Any] | None = None
    #: The arguments of a `once` step as text, for the case that it is in doubt.
    shown_arguments: str | None = None
    #: Whether its output is anything but None.
    has_value: bool = False
    #: Further classes that its failure has.
    also_raises: tuple[type, ...] = ()

    def for_node(self, patches: list[str]) -> dict[str, Any]:
        options = self.options.for_node()
        if self.arguments is not None:
            options["arguments"] = self.arguments.values
        if self.shown_arguments is not None:
            options["shown_arguments"] = self.shown_arguments
        return {
            "name": self.name,
            "location": self.location,
            "action": self.action if self.fields is None else {self.action: self.fields},
            "options": options,
            "patches": patches,
        }

    def size(self) -> int:
        """About how many bytes `for_node` takes."""
        fields = self.fields or {}
        value = fields.get("input") or fields.get("invocation", {}).get("arguments", b"")
        return 200 + len(self.name) + len(value) + len(self.shown_arguments or "")

    def does_work(self) -> bool:
        return self.action in ("Run", "Call", "Child")

    def runs_once(self) -> bool:
        return self.options.once and self.action in ("Run", "Call")

    def reports_outcome(self) -> bool:
        """Whether the code learns how it has ended once it has begun, whatever is cancelled."""
        return self.runs_once() or self.action in ("Call", "Child")

    def is_tool(self) -> bool:
        """Whether an agent framework gets its output, which drops that when it is cancelled."""
        return self.options.settled_by is not None

    def cleans_up(self) -> bool:
        return self.options.despite_cancel and not isinstance(self.waiter, Timer)


def milliseconds(duration: Duration, name: str) -> int:
    """A time that has already passed counts as none."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or seconds != seconds:
        raise TypeError(f"`{name}` must be a number of seconds or a `timedelta`, not {duration!r}")
    return FOREVER_MS if seconds * 1_000 >= FOREVER_MS else round(max(seconds, 0) * 1_000)


def moment(unix_ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=unix_ms)


def unix_ms(time: datetime) -> int:
    if not isinstance(time, datetime) or time.utcoffset() is None:
        raise TypeError(f"a time must be a `datetime` with a time zone, unlike {time!r}")
    return (time - EPOCH) // timedelta(milliseconds=1)


def checked_pauses(pauses: tuple[Duration, Duration]) -> tuple[int, int]:
    if not isinstance(pauses, (tuple, list)) or len(pauses) != 2:
        raise TypeError(f"`pauses` must be the first pause and the longest, such as (1, 60), not {pauses!r}")
    first, longest = (milliseconds(it, "pauses") for it in pauses)
    if first > longest:
        raise ValueError(f"the first of the `pauses` must not be the longer one, as it is in {pauses!r}")
    return first, longest


def checked_amounts(amounts: Mapping[str, int], name: str) -> dict[str, int]:
    """Returns the amounts of a budget as the node takes them."""
    if not isinstance(amounts, Mapping) or not all(isinstance(unit, str) for unit in amounts):
        raise TypeError(f"`{name}` must be a dict such as {{'tokens': 1000}}, not {amounts!r}")
    for unit, amount in amounts.items():
        if not hasattr(amount, "__index__") or not 0 <= amount <= AMOUNT_MAX:
            raise ValueError(f"`{name}` needs a whole number from 0 on for {unit!r}, not {amount!r}")
    return {unit: int(amount) for unit, amount in amounts.items()}


def _duration(milliseconds: int) -> dict[str, int]:
    seconds, rest = divmod(milliseconds, 1_000)
    return {"secs": seconds, "nanos": rest * 1_000_000}
