"""The process that runs the code of workflows. Its messages are in `durable/src/workflow/foreign`."""

from __future__ import annotations

import importlib
import os
import resource
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from types import ModuleType
from typing import Any

from .._process.actor import Actor
from .._process.run import serve
from .._process.values import Unsendable
from .._tasks.sources import import_file
from . import apps, limits, locations, values
from .attempts import attempt as run_attempt
from .execution import Execution, Stopped
from .flow import Flow
from .loop import make_asyncio_repeatable
from .readers import reader_of
from .steps import Options
from .workflows import Workflow

# Attempts may take long, and no turn must wait behind them.
MESSAGES_AT_ONCE = 1 << 20


class Worker(Actor):
    def __init__(self, sources: list[str], folders: list[str]) -> None:
        self.executions: dict[int, Execution] = {}
        self.running: Execution | None = None
        make_asyncio_repeatable()
        _import(sources, folders)
        signal.signal(signal.SIGALRM, self._interrupt)
        # Each step may have connections of its own.
        with suppress(ValueError, OSError):
            most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    def describe(self) -> list[dict[str, Any]]:
        return [{"kind": kind, "keep_ms": it.keep_ms} for kind, it in apps.declared.items()]

    def turn(self, execution: int, begin: dict[str, Any] | None, events: list[Any]) -> Any:
        if begin is not None:
            self.executions[execution] = self._begin(**begin)
        found = self.executions.get(execution)
        if found is None:
            return _unloaded()
        for event in events:
            with self._watched(found):
                found.tell(event)
        return found.report()

    def check(self, execution: int, step: int, value: bytes) -> Any:
        found = self.executions.get(execution)
        return _unloaded() if found is None else found.refusal_of(step, bytes(value))

    def attempt(self, execution: int, step: int, key: str, attempt: int) -> Any:
        found = self.executions.get(execution)
        if found is None or step not in found.bodies:
            return _unloaded()
        return run_attempt(found.id, found.bodies[step], key, attempt)

    def unload(self, execution: int) -> None:
        if (found := self.executions.pop(execution, None)) is not None:
            with self._watched(found):
                found.unload()

    def _begin(self, kind: str, id: str, input: bytes, recorded: int, patches: list[str]) -> Execution:
        execution = Execution(id, recorded, patches)
        if (workflow := apps.declared.get(kind)) is None:
            execution.get_stuck(f"its code no longer declares {kind!r}", "deploy the code that began it")
            return execution
        try:
            arguments = [] if workflow.parameter is None else [values.decode(bytes(input), workflow.takes)]
        except Exception as error:
            reason = f"its input is {values.problem_of(error, workflow.takes)}"
            execution.get_stuck(reason, "deploy the code that began it")
            return execution
        with self._watched(execution):
            execution.begin(partial(_run, workflow, Flow(execution, Options()), arguments), workflow.fails_on)
        return execution

    @contextmanager
    def _watched(self, execution: Execution) -> Iterator[None]:
        try:
            self.running = execution
            # It repeats for code that catches everything.
            signal.setitimer(signal.ITIMER_REAL, limits.TURN_S_MAX, 1)
            yield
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


async def _run(workflow: Workflow[Any, Any], flow: Flow, arguments: list[Any]) -> bytes:
    assert workflow.function is not None
    return values.encode(await workflow.function(flow, *arguments), workflow.returns, "its result")


def _import(sources: list[str], folders: list[str]) -> None:
    sys.path[:] = dict.fromkeys([*(folders or [os.getcwd()]), *sys.path])
    apps.is_importing = True
    for source in sources:
        if not source.endswith(".py") and not os.path.isfile(source):
            importlib.import_module(source)
        # An earlier source may have imported it.
        elif os.path.realpath(source) not in _imported_files():
            import_file(source)
    apps.is_importing = False
    if not apps.declared:
        raise LookupError(f"{', '.join(sources)} has no function with `@mobula.workflow`")
    for workflow in apps.declared.values():
        # A type without a stored form is refused before any workflow starts.
        reader_of(workflow.takes), reader_of(workflow.returns)


def _imported_files() -> set[str]:
    files = (vars(it).get("__file__") for it in list(sys.modules.values()) if type(it) is ModuleType)
    return {os.path.realpath(file) for file in files if file}


def _unloaded() -> Unsendable:
    """The answer to a message that `Unload` has overtaken, for which nobody waits."""
    return Unsendable("the workflow has been unloaded")


if __name__ == "__main__":
    serve(Worker, at_once=MESSAGES_AT_ONCE)
