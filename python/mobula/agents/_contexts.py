"""Records what tools change in the context of their agent, which Pydantic AI calls its dependencies.

Invariants:
- **AC-1** Tools change a working copy. The context itself changes only when the result of a step arrives, by
  what that result has recorded, so the first run and each replay see the same.
- **AC-2** Tools that run at the same time share a working copy, as they would share the context.
- **AC-3** A result also has the earlier changes that are not stored yet, since its own may build on them.
  The changes of one call are made once, whichever result brings them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .._durable.flow import Flow
from ._calls import step
from ._snapshots import IMMUTABLE, Snapshot, apply, working_copy

# The keys that a stored result gains if the context has changed. The second holds a result that is no dict.
CHANGES, RESULT = "mobula.changes", "mobula.result"

# The contexts that have open calls, by the identities of the execution and of the context.
_contexts: dict[tuple[int, int], _Context] = {}


async def step_with_context(
    flow: Flow, name: str, call: Callable[[Any], Awaitable[Any]], context: Any, *inputs: Any, **options: Any
) -> Any:
    """Is `step` for a call that takes the context and may change it."""
    if isinstance(context, IMMUTABLE):
        return await step(flow, name, lambda: call(context), *inputs, **options)
    with _opened(flow, context) as (shared, number):

        async def body() -> Any:
            with shared.lent(number, name) as lent:
                result = await call(lent)
            if not (records := shared.unapplied()):
                return result
            return {**(result if isinstance(result, dict) else {RESULT: result}), CHANGES: records}

        result = await step(flow, name, body, *inputs, **options)
        if not isinstance(result, dict) or CHANGES not in result:
            return result
        for record in result.pop(CHANGES):
            for warning in shared.apply(record, flow._execution.differ):
                flow._warn(warning)
        return result.get(RESULT, result)


@contextmanager
def _opened(flow: Flow, context: Any) -> Iterator[tuple[_Context, int]]:
    """Numbers the calls that are open together, in an order that each replay repeats."""
    key = id(flow._execution), id(context)
    shared = _contexts.setdefault(key, _Context(context))
    shared.open_count += 1
    shared.call_count += 1
    try:
        yield shared, shared.call_count
    finally:
        shared.open_count -= 1
        if not shared.open_count:
            del _contexts[key]


class _Copy:
    def __init__(self, value: Any) -> None:
        self.value, self.recorded = value, Snapshot(value)
        #: The calls whose bodies are running, and the calls that have begun and have no record.
        self.running: list[int] = []
        self.unrecorded: set[int] = set()


class _Context:
    def __init__(self, value: Any) -> None:
        self.open_count = self.call_count = 0
        self._value = value
        self._copy: _Copy | None = None
        #: The context as the working copy knows it.
        self._known: Snapshot | None = None
        #: The records of the bodies that have run here, and the calls whose records the context has.
        self._records: dict[int, dict[str, Any]] = {}
        self._applied: set[int] = set()
        #: The calls of which a part may be in the record of another.
        self._mixed: set[int] = set()
        self._unstored: dict[str, Any] = {}

    @contextmanager
    def lent(self, number: int, name: str) -> Iterator[Any]:
        """Yields the working copy for an attempt, and records its changes if it succeeds."""
        if number in self._records or number in self._applied:
            yield self._new_copy().value
            return
        copy = self._shared_copy()
        is_mixed = number in self._mixed or number in copy.unrecorded
        copy.running.append(number)
        copy.unrecorded.add(number)
        try:
            yield copy.value
        finally:
            copy.running.remove(number)
        copy.unrecorded.discard(number)
        since, copy.recorded = copy.recorded, Snapshot(copy.value)
        changes, lost = since.changes(copy.recorded, self._unstored, str(number))
        if changes or lost:
            self._mixed |= copy.unrecorded
            self._records[number] = {
                "call": number,
                "step": name,
                "changes": changes,
                "lost": lost,
                "beside": sorted(copy.unrecorded),
                "is_repeated": is_mixed,
            }

    def unapplied(self) -> list[dict[str, Any]]:
        return [it for number, it in self._records.items() if number not in self._applied]

    def apply(self, record: dict[str, Any], differ: Callable[[str, str], object] | None = None) -> list[str]:
        """Makes the changes of a record in the context. Returns the warnings about them.

        `differ` is told the reason and the remedy if a replay finds the context other than the first run.
        """
        if record["call"] in self._applied:
            return []
        self._applied.add(record["call"])
        self._mixed.update(record["beside"])
        is_known = self._is_copy_usable()
        is_replay = record["call"] not in self._records
        conflicts = apply(record["changes"], self._value, self._unstored, is_replay=is_replay)
        self._known = Snapshot(self._value) if is_known else None
        if conflicts and is_replay and differ is not None:
            reason = (
                f"the step {record['step']!r} has changed `{conflicts[0]}`, which is now missing or differs"
            )
            differ(reason, "declare a renamed field in `__renamed_fields__`, and make a context for each run")
            conflicts = []
        return _warnings(record, conflicts)

    def _is_copy_usable(self) -> bool:
        """A new copy lacks what failed attempts have changed, and has what the workflow has changed."""
        return bool(self._copy and self._copy.running and self._known and not self._known.has_changed())

    def _shared_copy(self) -> _Copy:
        if self._copy is None or not self._is_copy_usable():
            self._copy, self._known = self._new_copy(), Snapshot(self._value)
        return self._copy

    def _new_copy(self) -> _Copy:
        value = working_copy(self._value)
        for record in self.unapplied():
            apply(record["changes"], value, self._unstored, is_replay=False)
        return _Copy(value)


def _warnings(record: dict[str, Any], conflicts: list[str]) -> list[str]:
    step, warnings = f"the step {record['step']!r}", []
    if record["lost"]:
        warnings.append(
            f"{step} has changed `{record['lost'][0]}`, which cannot be recorded and is missing in a replay: "
            "keep such state in lists, dicts, and dataclasses or models from the top of a module"
        )
    if conflicts:
        warnings.append(
            f"{step} has changed `{conflicts[0]}`, which is no longer as it had found it: make a new context "
            "for each run, and do not let hooks or other code change the same value while a tool runs"
        )
    if record["is_repeated"]:
        warnings.append(
            f"{step} was repeated after it had run beside another tool, so the context may have its changes "
            "twice: let the tool change the context at its end, or in a way that can be repeated"
        )
    return warnings
