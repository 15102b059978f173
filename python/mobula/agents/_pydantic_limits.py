"""The limiters of Pydantic AI, such as that of `max_concurrency`, in the code of workflows.

A workflow can wait only for its own steps, and not for a slot that another one holds. So each has a copy of
a shared limiter for its own runs, and the calls of all workflows take turns in a queue with the same limit.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any
from weakref import WeakKeyDictionary

from pydantic_ai import ConcurrencyLimiter, UserError, concurrency

from .._durable.flow import Flow, current_flow
from .._durable.limits import COUNT_MAX
from .._durable.queues import Queue

_current_queue: ContextVar[Queue | None] = ContextVar("mobula.limiter", default=None)
#: For each workflow in memory, what it uses in place of each limiter. A limiter that it has made stands for
#: itself.
_copies: WeakKeyDictionary[Any, dict[Any, Any]] = WeakKeyDictionary()


def install_limits() -> None:
    """A run takes its slot before any hook of a capability is called."""
    make, limited = ConcurrencyLimiter.__init__, concurrency._limiter_context

    @wraps(make)
    def make_limiter(limiter: Any, *args: Any, **options: Any) -> None:
        make(limiter, *args, **options)
        if (flow := current_flow()) is not None:
            _copies.setdefault(flow._execution, {})[limiter] = limiter

    @asynccontextmanager
    async def hold_slot(limiter: Any, source: str) -> AsyncIterator[None]:
        flow, outer = current_flow(), _current_queue.get()
        own = limiter if flow is None else _own(flow, limiter)
        async with limited(own, source):
            if own is not limiter:
                name = f"limiter {limiter.name or source}"
                _current_queue.set(Queue(name, min(limiter.max_running, COUNT_MAX)))
            try:
                yield
            finally:
                _current_queue.set(outer)

    ConcurrencyLimiter.__init__, concurrency._limiter_context = make_limiter, hold_slot


def queued(options: dict[str, Any]) -> dict[str, Any]:
    """Gives a step without a queue that of the limiter around it."""
    return {**options, "queue": options.get("queue") or _current_queue.get()}


def _own(flow: Flow, limiter: Any) -> Any:
    if not isinstance(limiter, ConcurrencyLimiter):
        if not flow.patched("mobula.limiters"):
            return limiter
        raise UserError(
            f"a workflow cannot wait for a `{type(limiter).__name__}`: "
            "pass a number as the limit, or a `mobula.Queue` to `MobulaDurability`"
        )
    copies = _copies.setdefault(flow._execution, {})
    if limiter not in copies:
        copies[limiter] = ConcurrencyLimiter(limiter.max_running, max_queued=limiter._max_queued)
    return copies[limiter]
