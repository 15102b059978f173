"""Answers the messages of the engine, which are in `features/durable/src/workflow/python/protocol.rs`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from .._process.owner import owner
from .._process.values import Unsendable
from . import apps, transactions, values
from .attempts import Answer, Attempt, settled_output
from .execution import Execution
from .flow import Flow
from .limits import RESULT_BYTES_MAX
from .readers import reader_of
from .steps import Body, Step
from .workflows import Workflow

# Begins a stored reason or warning, for which `mobula check` looks; see `workflow/native.rs`.
ITS_INPUT = "its input"


class Host:
    def __init__(self) -> None:
        self.executions: dict[int, Execution] = {}
        #: The attempts whose outcome the engine has not got, by execution, step and number.
        self.attempts: dict[tuple[int, int, int], Attempt] = {}

    def declared(self) -> list[dict[str, Any]]:
        """A type without a stored form is refused before anything starts."""
        declared: list[dict[str, Any]] = []
        for kind, workflow in apps.workflows.items():
            reader_of(workflow.takes), reader_of(workflow.returns)
            fields = {"kind": kind, "keep_ms": workflow.keep_ms, "is_strict": workflow.is_strict}
            declared.append({"Workflow": {**fields, "waits_for_operator": workflow.waits_for_operator}})
        for kind, entity in apps.entities.items():
            entity.check_types()
            declared.append({"Entity": {"kind": kind}})
        return declared

    def turn(
        self, execution: int, begin: dict[str, Any] | None, events: list[Any]
    ) -> dict[str, Any] | Unsendable:
        if begin is not None:
            self.executions[execution] = self._begin(**begin)
        found = self.executions.get(execution)
        if found is None:
            return _unloaded()
        for event in events:
            self._watch(found, found.tell, event)
        return found.report()

    def check(self, execution: int, step: int, value: bytes) -> str | Unsendable | None:
        found = self.executions.get(execution)
        return _unloaded() if found is None else found.refusal_of(step, bytes(value))

    async def settle(self, execution: int, step: int, value: bytes) -> dict[str, Any] | Unsendable:
        found = self.executions.get(execution)
        if found is None:
            return _unloaded()
        if (reached := found.open.get(step) or found.bodies.get(step)) is None:
            # The code has gone on without this output, and will never read it.
            return {"Ok": bytes(value)}
        return await settled_output(reached, bytes(value))

    def begin_attempt(self, answer: Answer, execution: int, step: int, key: str, attempt: int) -> None:
        found = self.executions.get(execution)
        if found is not None and (reached := found.bodies.get(step)) is not None:
            running = Attempt(found.id, reached, self._body(reached), key, attempt, found.warn)
            self.attempts[execution, step, attempt] = running
        self.follow_attempt(answer, execution, step, attempt)

    def follow_attempt(self, answer: Answer, execution: int, step: int, attempt: int) -> None:
        def report(progress: dict[str, Any]) -> None:
            if "outcome" in progress:
                del self.attempts[execution, step, attempt]
            answer(progress)

        running = self.attempts.get((execution, step, attempt))
        return answer(_unloaded()) if running is None else running.follow(report)

    def abort(self, execution: int, step: int, attempt: int) -> None:
        if (running := self.attempts.pop((execution, step, attempt), None)) is not None:
            running.abort()

    def unload(self, execution: int) -> None:
        if (found := self.executions.pop(execution, None)) is not None:
            self._watch(found, found.unload)

    async def handle(
        self, kind: str, key: str, state: bytes | None, invocation: dict[str, Any]
    ) -> dict[str, Any]:
        owner.set(f"{kind}/{key}")
        stored = None if state is None else bytes(state)
        return await transactions.handle(
            kind, key, stored, invocation["method"], bytes(invocation["arguments"])
        )

    def verify(self, kind: str, state: bytes | None, invocations: list[dict[str, Any]]) -> str | None:
        calls = [(it["method"], bytes(it["arguments"])) for it in invocations]
        return transactions.verify(kind, None if state is None else bytes(state), calls)

    def _begin(self, kind: str, id: str, input: bytes, **history: Any) -> Execution:
        execution = Execution(id, kind=kind, **history)
        if (workflow := apps.workflows.get(kind)) is None:
            execution.get_stuck(f"its code no longer declares {kind!r}", "deploy the code that began it")
            return execution
        try:
            arguments = [] if workflow.parameter is None else [_input(execution, workflow, bytes(input))]
        except Exception as error:
            reason = f"{ITS_INPUT} is {values.problem_of(error, workflow.takes)}"
            execution.get_stuck(reason, "deploy the code that began it")
            return execution
        execution.options = workflow.options
        code = partial(_run, workflow, Flow(execution, execution.options), arguments)
        # The tasks of the workflow and of its steps inherit this.
        outer = owner.set(f"{kind}/{id}")
        try:
            self._watch(execution, execution.begin, code, workflow.fails_on)
        finally:
            owner.reset(outer)
        return execution

    def _body(self, step: Step) -> Body:
        assert step.body is not None
        return step.body

    def _watch(self, execution: Execution, run: Callable[..., None], *args: Any) -> None:
        """Calls something that runs the code of a workflow."""
        run(*args)


def _input(execution: Execution, workflow: Workflow[Any, Any], data: bytes) -> Any:
    def warn(text: str) -> None:
        execution.warn(f"{ITS_INPUT} {text}")

    value, execution.kept = values.decode_input(
        data, workflow.takes, is_new=not execution.recorded, warn=warn
    )
    return value


async def _run(workflow: Workflow[Any, Any], flow: Flow, arguments: list[Any]) -> bytes:
    assert workflow.function is not None
    result = await workflow.function(flow, *arguments)
    return values.encode(result, workflow.returns, "its result", RESULT_BYTES_MAX)


def _unloaded() -> Unsendable:
    """The answer to a message that `Unload` or `Abort` has overtaken, for which nobody waits."""
    return Unsendable("the workflow has been unloaded")
