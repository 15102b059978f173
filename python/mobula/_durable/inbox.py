"""Lists workflows with what they wait for and what they have published.

`features/durable/src/inbox` answers these requests from the journal, so no workflow wakes up for them.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

from .limits import checked_name
from .requests import Request
from .steps import moment

if TYPE_CHECKING:
    from .workflows import Workflow

#: The end of a kind that the node takes for its version.
VERSION = re.compile(r"/v?[0-9]+(\.[0-9]+)*$")
STATUSES = ("running", "waiting", "failing", "stuck", "completed", "failed", "cancelled")


@dataclass(frozen=True)
class WorkflowWait:
    """Something that a workflow waits for."""

    #: The number of the step.
    step: int
    #: `signal`, `timer`, `child` or `step`.
    on: str
    #: The name of the signal or the step, or the kind of the child. It is empty for a timer.
    name: str
    since: datetime


@dataclass(frozen=True)
class WorkflowInfo:
    """One workflow as its callers see it, from `WorkflowHandle.info` or `list_workflows`."""

    #: Its kind, with the version under which it was started.
    kind: str
    id: str
    #: One of the states of `WorkflowStatus`, its reason, and the time at which it was set.
    status: str
    reason: str
    since: datetime
    #: Its first 100 steps that have no result yet.
    waits: list[WorkflowWait]
    #: What it has published, as JSON would have it. `WorkflowHandle.published` returns a value with its type.
    published: dict[str, Any]
    #: What may be wrong although it has gone on, such as a replay that has differed.
    warnings: list[str]
    #: Its budget, and what is spent or reserved of it, by unit.
    budget: dict[str, int]
    used: dict[str, int]


def list_workflows(
    kind: Workflow[Any, Any] | str | None = None, *, status: str | None = None, waits_for: str | None = None
) -> Iterator[WorkflowInfo]:
    """Yields the workflows of the journal, oldest first, including those that have ended and are still kept.

    `kind` is a workflow, which stands for all its versions, or a kind such as "shop.refund" or
    "shop.refund/2". `waits_for` is the name of a signal. It reads 100 at a time. Raises `WorkflowError` if no
    node with a journal answers.

        for run in mobula.list_workflows(refund, waits_for="approved"):
            print(run.id, run.published["question"])
    """
    return _Pages(kind, status, waits_for).read()


def list_workflows_async(
    kind: Workflow[Any, Any] | str | None = None, *, status: str | None = None, waits_for: str | None = None
) -> AsyncIterator[WorkflowInfo]:
    """Like `list_workflows`, for coroutines."""
    return _Pages(kind, status, waits_for).read_async()


def info_of(answer: dict[str, Any]) -> WorkflowInfo:
    waits = [WorkflowWait(it["step"], it["on"], it["name"], moment(it["since_ms"])) for it in answer["waits"]]
    same = ("kind", "id", "status", "reason", "published", "warnings", "budget", "used")
    return WorkflowInfo(
        since=moment(answer["since_ms"]), waits=waits, **{name: answer[name] for name in same}
    )


class _Pages:
    def __init__(
        self, kind: Workflow[Any, Any] | str | None, status: str | None, waits_for: str | None
    ) -> None:
        if status is not None and status not in STATUSES:
            raise ValueError(f"`status` must be one of {', '.join(STATUSES)}, not {status!r}")
        if kind is not None and not isinstance(kind, str):
            kind = VERSION.sub("", kind.kind)
        self.next: int | None = 0
        self.filter = {
            "kind": None if kind is None else checked_name(kind, "`kind`"),
            "status": status,
            "waits_for": None if waits_for is None else checked_name(waits_for, "`waits_for`"),
        }

    def read(self) -> Iterator[WorkflowInfo]:
        while self.next is not None:
            yield from self._take(self._ask().wait())

    async def read_async(self) -> AsyncIterator[WorkflowInfo]:
        while self.next is not None:
            for info in self._take(await self._ask()):
                yield info

    def _ask(self) -> Request:
        return Request("workflows", "list", {"list": {"filter": self.filter, "from": self.next}})

    def _take(self, page: dict[str, Any]) -> list[WorkflowInfo]:
        self.next = page["next"]
        return [info_of(it) for it in page["workflows"]]
