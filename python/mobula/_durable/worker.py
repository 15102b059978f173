"""The process in which a node runs the code of workflows and entities."""

from __future__ import annotations

import asyncio
import json
import resource
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from .._process.actor import Actor
from .._process.owner import mark_output
from .._process.rights import Reply
from .._process.run import serve
from .._runtime.sources import snapshot as current_snapshot
from . import apps, limits, locations, values
from .execution import Execution, Stopped
from .guards import install_guards, is_replaying
from .host import Host
from .loading import load_app
from .loop import log

# Attempts may take long, and no turn must wait behind them.
MESSAGES_AT_ONCE = 1 << 20
SNAPSHOT_BYTES_MAX = 15 << 20


class Worker(Host, Actor):
    def __init__(self, sources: list[str], folders: list[str], snapshot: bytes | None) -> None:
        super().__init__()
        self.running: Execution | None = None
        install_guards()
        mark_output(is_replaying)
        load_app(sources, folders, snapshot)
        self.declared()
        apps.is_worker, self.context = True, copy_context()
        signal.signal(signal.SIGALRM, self._interrupt)
        # Each step may have connections of its own.
        with suppress(ValueError, OSError):
            most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        # All steps share this, also through `asyncio.to_thread`, and the default has only a few threads.
        loop = asyncio.new_event_loop()
        loop.set_default_executor(ThreadPoolExecutor(limits.THREADS_MAX, "mobula-step"))
        self._mobula_loop = loop, True

    def describe(self) -> dict[str, Any]:
        kept = values.packed({name: list(source) for name, source in current_snapshot().items()})
        if len(kept) > SNAPSHOT_BYTES_MAX:
            log.warning(
                "the app is too large to be kept, so edits of its files reach the processes of this node"
            )
        return {
            "declared": self.declared(),
            "streams": [json.dumps(it.description) for it in apps.streams.values()],
            "snapshot": kept if len(kept) <= SNAPSHOT_BYTES_MAX else None,
        }

    # As coroutines, these two would cost another task, and a pass of the loop between any two messages.
    def attempt(self, execution: int, step: int, key: str, attempt: int, reply: Reply) -> None:
        self.begin_attempt(partial(self._send, reply), execution, step, key, attempt)

    def follow(self, execution: int, step: int, attempt: int, reply: Reply) -> None:
        self.follow_attempt(partial(self._send, reply), execution, step, attempt)

    def _send(self, reply: Reply, value: Any) -> None:
        reply.send(value)
        # All answers of a pass of the loop leave together. Later messages must not get this step's context.
        self.context.run(reply._node.messages_wait)

    def _watch(self, execution: Execution, run: Callable[..., None], *args: Any) -> None:
        try:
            self.running = execution
            # It repeats for code that catches everything.
            signal.setitimer(signal.ITIMER_REAL, limits.TURN_S_MAX, 1)
            run(*args)
        except Stopped:
            pass
        finally:
            self.running = None
            signal.setitimer(signal.ITIMER_REAL, 0)

    def _interrupt(self, *_: object) -> None:
        if self.running is not None:
            seconds, place = limits.TURN_S_MAX, locations.here()
            reason = f"its code has run for {seconds:g} s without awaiting a step ({place})"
            self.running.get_stuck(reason, "move what computes or waits into a step, and deploy")
            raise Stopped(reason)


if __name__ == "__main__":
    serve(Worker, at_once=MESSAGES_AT_ONCE)
