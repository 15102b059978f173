"""Crashes a workflow at every commit. `features/durable/src/python/crash_test.rs` is the other side.

The engine runs in a child process, in virtual time, and this process runs the code.
"""

from __future__ import annotations

import asyncio
import inspect
import subprocess
from collections.abc import Callable, Mapping
from functools import partial
from typing import IO, Any, Generic

from .._process.values import Unsendable
from .._runtime.driver import find_binary
from .._runtime.features import Serialized
from .._runtime.hints import T
from .._runtime.node import why_missing
from . import apps, maps, values
from .crash_maps import CrashMaps
from .entities import Entity, EntityMethod
from .errors import WorkflowCancelled, WorkflowError, WorkflowFailed
from .flow import UNSTATED
from .guards import install_guards
from .host import Host
from .steps import Body, Duration, Step, checked_amounts, milliseconds
from .workflows import Workflow

LENGTH_BYTES = 4


class CrashRun(Generic[T]):
    """One execution in a `CrashTest`."""

    def __init__(self, returns: Any, report: dict[str, Any]) -> None:
        #: The number of the crash point; None for an execution without a crash.
        self.crash: int | None = report["crash"]
        #: The names of the steps whose bodies have run, including repeats and the steps of children.
        self.steps: list[str] = report["steps"]
        #: What the workflow has spent or reserved in the end, by unit.
        self.used: dict[str, int] = report["used"]
        #: Why the workflow has no output, if it has none.
        self.error: WorkflowError | None = None
        if report["error"] is not None:
            self.error = (WorkflowCancelled if report["is_cancelled"] else WorkflowFailed)(report["error"])
        self._returns, self._output = returns, report["output"]
        self._states = {(it["kind"], it["name"]): bytes(state) for it, state in report["states"]}

    @property
    def result(self) -> T:
        """The output of the workflow. Raises `error` if there is none."""
        if self.error is not None:
            raise self.error
        output: T = values.decode(bytes(self._output), self._returns)
        return output

    def count(self, step: str) -> int:
        """How often the bodies of the steps with this name have run."""
        return self.steps.count(step)

    def entity(self, entity: Entity[Any], key: str) -> Any:
        """The state of an entity in the end, as an instance of its class."""
        state = self._states.get((entity.kind, key))
        return entity.cls() if state is None else values.decode(state, entity.cls)


class CrashTest(Generic[T]):
    """Runs a workflow once without a crash, and then once with a crash before and after each commit.

    Time is virtual, so days pass at once. The code runs in this process and without a node, so mocks work.
    A `once` step that a crash leaves in doubt is settled with what has really happened. `seed` chooses the
    orders in which concurrent steps end.

        def check(run):
            assert run.result == 500 and run.count("pay") == 1

        mobula.CrashTest(refund, 500).signal(timedelta(days=1), "approved", True).run(check)
    """

    def __init__(
        self,
        workflow: Workflow[Any, T],
        input: Any = UNSTATED,
        *,
        budget: Mapping[str, int] | None = None,
        seed: int = 0,
    ) -> None:
        if not isinstance(workflow, Workflow) or workflow.function is None:
            raise TypeError(f"a crash test needs a function with `@mobula.workflow`, not {workflow!r}")
        self._workflow, self._mocks = workflow, dict[str, Callable[..., Any]]()
        self._script: list[tuple[int, Serialized]] = []
        self._test = {
            "kind": workflow.kind,
            "input": workflow.encode_input(input),
            "budget": checked_amounts(budget or {}, "budget"),
            "script": self._script,
            "seed": seed % 2**64,
        }

    def mock(self, step: Callable[..., Any] | str, replacement: Callable[..., Any]) -> CrashTest[T]:
        """Runs `replacement`, with the same arguments, for the steps of this function or this name."""
        self._mocks[step if isinstance(step, str) else step.__name__] = replacement
        return self

    def signal(self, after: Duration, name: str, value: Any = None) -> CrashTest[T]:
        """Sends a signal at this time after the start."""
        data = values.encode_signal(name, value)
        return self._add(after, {"Signal": {"name": name, "value": data}})

    def cancel(self, after: Duration) -> CrashTest[T]:
        """Cancels the workflow at this time after the start."""
        return self._add(after, "Cancel")

    def send(self, after: Duration, method: EntityMethod, /, *args: Any, **kwargs: Any) -> CrashTest[T]:
        """Calls a method of an entity at this time after the start, exactly once."""
        return self._add(after, {"Send": method.addressed(args, kwargs)})

    def wait(self, until: Duration) -> CrashTest[T]:
        """Keeps each execution going until this time after the start, so that the timers of entities fire."""
        return self._add(until, "Wait")

    def run(self, check: Callable[[CrashRun[T]], object]) -> int:
        """Passes each execution to `check`, and returns the number of crash points.

        Raises `AssertionError` if the workflow gets stuck, if a replay gives a step other arguments, if the
        workflow never ends, or if no step has used a mock. Call this outside an event loop.
        """
        if asyncio._get_running_loop() is not None:
            raise RuntimeError("a crash test has an event loop of its own: run it in a plain function")
        if why := why_missing("crash-test"):
            raise WorkflowError(why)
        install_guards()
        host = _TestHost(self._mocks)
        test = {**self._test, "declared": host.declared()}
        command = [find_binary(), "crash-test"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
            assert engine.stdin is not None and engine.stdout is not None
            try:
                apps.is_crash_test, maps.in_test = True, host.maps
                host.pass_point = partial(_pass_point, engine.stdout, engine.stdin)
                _send(engine.stdin, test)
                points = self._serve(host, engine.stdout, engine.stdin, check)
            finally:
                apps.is_crash_test, maps.in_test = False, None
                engine.kill()
                host.close()
        for name in self._mocks.keys() - host.mocked:
            raise AssertionError(f"no step with the name {name!r} has run, so its mock was not used")
        return points

    def _add(self, after: Duration, action: Serialized) -> CrashTest[T]:
        self._script.append((milliseconds(after, "after"), action))
        return self

    def _serve(
        self, host: _TestHost, messages: IO[bytes], answers: IO[bytes], check: Callable[[CrashRun[T]], object]
    ) -> int:
        while True:
            ((name, fields),) = _receive(messages).items()
            if name == "Passed":
                return int(fields["points"])
            if name == "Failed":
                raise AssertionError(fields["why"])
            if name == "Execution":
                _check(check, CrashRun(self._workflow.returns, fields))
                host.maps.maps.clear()
                _send(answers, None)
            else:
                _send(answers, host.answer(name, fields))


class _TestHost(Host):
    def __init__(self, mocks: dict[str, Callable[..., Any]]) -> None:
        super().__init__()
        self.mocks, self.mocked, self.loop = mocks, set[str](), asyncio.new_event_loop()
        self.pass_point: Callable[[], bool] = lambda: True
        self.maps = CrashMaps(self._survives)
        self.maps.lock.acquire()

    def answer(self, message: str, fields: dict[str, Any]) -> Any:
        fields.pop("reply", None)
        answer = getattr(self, message.lower())(**fields)
        if inspect.isawaitable(answer):
            self.maps.lock.release()
            try:
                answer = self.loop.run_until_complete(answer)
            finally:
                self.maps.lock.acquire()
        return None if isinstance(answer, Unsendable) else answer

    async def attempt(self, **fields: Any) -> Any:
        progress = self.loop.create_future()
        self.begin_attempt(progress.set_result, **fields)
        return await progress

    async def follow(self, **fields: Any) -> Any:
        progress = self.loop.create_future()
        self.follow_attempt(progress.set_result, **fields)
        return await progress

    def close(self) -> None:
        for execution in list(self.executions):
            self.unload(execution)
        self._end_attempts()
        self.maps.lock.release()
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        self.loop.close()

    def _survives(self) -> bool:
        if not (survives := self.pass_point()):
            self._end_attempts()
        return survives

    def _end_attempts(self) -> None:
        for attempt in list(self.attempts.values()):
            attempt.run._room = None

    def _body(self, step: Step) -> Body:
        body = super()._body(step)
        if step.name not in self.mocks:
            return body
        self.mocked.add(step.name)
        return body._replace(function=self.mocks[step.name])


def _check(check: Callable[[CrashRun[T]], object], run: CrashRun[T]) -> None:
    place = "without a crash" if run.crash is None else f"after a crash at point {run.crash}"
    try:
        has_passed = check(run) is not False
    except AssertionError as error:
        raise AssertionError(f"{place}, with the steps {run.steps}: {error}") from error
    if not has_passed:
        raise AssertionError(f"{place}, with the steps {run.steps}: the check has returned False")


def _pass_point(messages: IO[bytes], answers: IO[bytes]) -> bool:
    """Returns whether the simulated process is still alive after a crash point within a step."""
    answers.write(bytes(LENGTH_BYTES))
    answers.flush()
    return bool(_receive(messages))


def _send(pipe: IO[bytes], message: Any) -> None:
    data = values.packed(message)
    pipe.write(len(data).to_bytes(LENGTH_BYTES, "little") + data)
    pipe.flush()


def _receive(pipe: IO[bytes]) -> Any:
    length = pipe.read(LENGTH_BYTES)
    if len(length) < LENGTH_BYTES:
        raise WorkflowError("the engine of the crash test has ended; its standard error says why")
    return values.unpacked(pipe.read(int.from_bytes(length, "little")))
