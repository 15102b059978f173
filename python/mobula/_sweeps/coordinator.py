"""The driver's side of a sweep: it starts trials, judges their reports and stores them."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from .._actors.actors import actor
from .._runtime.annotations import signature_of
from .._runtime.driver import status
from .._runtime.errors import MobulaError, TaskCancelledError
from .._runtime.notes import note
from .._runtime.objects import ObjectRef, get, put, wait
from .._runtime.options import COUNT_MAX
from .._tasks.functions import task
from .asha import Asha
from .searches import Choice, Later, Search
from .trials import Record, Trial
from .worker import Again, Plan, Progress, Relay, run_trial

if TYPE_CHECKING:
    from .storage import Storage

# How often a call is repeated when the relay dies during it.
RELAY_RETRIES = 5


class Rules(NamedTuple):
    trials: int
    parallel: int
    restarts: int
    stop: Asha | Callable[[Trial], object] | None
    #: The factor that turns a value into a loss.
    sign: int
    reuses_processes: bool


class Coordinator:
    def __init__(
        self, objective: Callable[..., Any], search: Search, rules: Rules, options: Mapping[str, Any]
    ) -> None:
        self.search, self.rules = search, rules
        stop = rules.stop
        self.asha = Asha(stop.grace, stop.factor, stop.brackets) if isinstance(stop, Asha) else None
        self.task = task(run_trial, **{"name": getattr(objective, "__name__", "trial"), **options})
        self.objective = put(objective)
        takes_reporter = _takes_reporter(objective)
        relay = actor(Relay, restarts=COUNT_MAX, retries=RELAY_RETRIES)
        judged = stop if isinstance(stop, Asha) else stop is not None
        handle = relay.remote() if stop or takes_reporter else None
        self.plan = Plan(takes_reporter, handle, judged, os.urandom(8), rules.reuses_processes)
        self.questions = None if handle is None else handle.exchange.remote({})
        self.storage: Storage | None = None
        self.stored: dict[int, Record] = {}
        #: The trials that the search has chosen, and of which it has not been told.
        self.open: dict[int, Record] = {}
        self.running: dict[ObjectRef[Any], Record] = {}
        self.restarts: dict[int, int] = {}

    def resume(self, storage: Storage, failed: str) -> None:
        """Takes over the trials that an earlier driver has stored."""
        self.storage, self.stored = storage, storage.read()
        # Whoever repeats failed trials has mended their code on purpose.
        is_mended = failed != "keep" and any(it.error is not None for it in self.stored.values())
        if not is_mended:
            storage.note_code(self.stored.values())
        for record in self.stored.values():
            if record.error is not None and failed == "restart":
                record.state, record.saved_steps = None, 0
            if not record.is_finished or (record.error is not None and failed != "keep"):
                record.roll_back()
            self._passes_rungs(record, 0)
        if self.stored:
            done = sum(record.is_finished for record in self.stored.values())
            note(f"continuing the sweep in {storage.place.name}, of which {done} trials have ended")

    def trials(self) -> Iterator[Trial]:
        """Yields the trials as they end."""
        for number in range(self.rules.trials):
            while len(self.running) >= self.rules.parallel:
                yield from self._advance()
            while isinstance(record := self._choose(number), Later):
                count = len(self.running)
                while len(self.running) == count:
                    yield from self._advance()
            if record is None:
                break
            if record.is_finished:
                yield self._tell(record)
            else:
                self._store(record)
                self.search._begin(record.trial())
                self._start(record)
        while self.running:
            yield from self._advance()

    def close(self) -> None:
        for ref in filter(None, [*self.running, self.questions]):
            # If the node has ended, so have its tasks.
            with suppress(MobulaError):
                ref.cancel()
        for record in list(self.open.values()):
            record.error = TaskCancelledError("the sweep has ended")
            self._tell(record)

    def _choose(self, number: int) -> Record | Later | None:
        record = self.stored.pop(number, None)
        choice: Choice | Later = self.search.ask(number, record and record.memo)
        if choice is None or isinstance(choice, Later):
            return choice
        params, memo = choice
        bounds = self.search._bounds()
        texts = {name: it.text for name, it in bounds.items()}
        self.open[number] = record = record or Record(number, params, bounds=texts)
        record.memo = memo
        if self.storage:
            record.params = self.storage.completed(record.params, params)
            self.storage.check_bounds(record, bounds)
            self.storage.note_constants(record, self.search._constants())
        return record

    def _start(self, record: Record) -> None:
        self.running[self.task.remote(record.number, record.params, self.objective, self.plan)] = record

    def _advance(self) -> Iterator[Trial]:
        """Waits for one event, and yields the trial that it has ended, if any."""
        # A long wait is reported under the name of the last of these.
        (ref,), _ = wait(filter(None, [self.questions, *self.running]))
        if ref is self.questions:
            answers = {key: self._answer(progress) for key, progress in get(ref).items()}
            assert self.plan.relay is not None
            self.questions = self.plan.relay.exchange.remote(answers)
            return
        record = self.running.pop(ref)
        try:
            if (ending := get(ref)) is Again.DRAINED:
                note(f"the node of trial {record.number} is being drained, so the trial moves")
            if isinstance(ending, Again):
                return self._start(record)
            progress, record.pruned = ending
            record.reports[progress.earlier :] = progress.reports
        except Exception as error:
            if self._restarts(record, error):
                return
            record.error = error
        record.is_finished = True
        self._store(record)
        yield self._tell(record)

    def _restarts(self, record: Record, error: Exception) -> bool:
        self.restarts[record.number] = count = self.restarts.get(record.number, 0) + 1
        if count > self.rules.restarts:
            return False
        note(f"restarting trial {record.number} after {error!r}")
        record.roll_back()
        self._start(record)
        return True

    def _answer(self, progress: Progress) -> Any:
        """Returns where an attempt begins, or whether it continues."""
        record = self.open.get(progress.number)
        if record is None:
            # Its process has died since it asked.
            return None
        if progress.earlier is None:
            record.roll_back()
            return record.saved_steps, record.state
        record.reports[progress.earlier :] = progress.reports
        stop = self.rules.stop
        stops = stop(record.trial()) if callable(stop) else not self._passes_rungs(record, progress.earlier)
        if progress.state is not None:
            record.state, record.saved_steps = progress.state, len(record.reports)
            # A trial that is to stop must not continue from this state under a later driver.
            record.is_finished = record.pruned = bool(stops)
            self._store(record)
        return not stops

    def _passes_rungs(self, record: Record, earlier: int) -> bool:
        """Enters the values of the steps after the `earlier` ones at their rungs."""
        passes = True
        for step, report in enumerate(record.reports[earlier:], earlier + 1):
            if self.asha and "value" in report and self.asha.is_rung(step, record.number):
                passes = self.asha.continues(record.number, step, self.rules.sign * report["value"])
        return passes

    def _store(self, record: Record) -> None:
        if self.storage:
            self.storage.write(record)

    def _tell(self, record: Record) -> Trial:
        trial = self.open.pop(record.number).trial()
        self.search.tell(trial)
        return trial


def how_many_fit(cpus: float, gpus: float) -> int:
    """Further trials would only wait, with parameters that were chosen before the latest results."""
    nodes = status()["nodes"]
    counts = (
        sum(node[name] for node in nodes) / need for name, need in [("cpus", cpus), ("gpus", gpus)] if need
    )
    return max(int(min(counts)), 1)


def _takes_reporter(objective: Callable[..., Any]) -> bool:
    """Whether it cannot be called with the parameters alone."""
    try:
        # A decorator may supply arguments itself.
        signature = signature_of(objective, follow_wrapped=False)
    except ValueError:
        # Some built-in functions have no signature.
        return False
    for arguments in (["params"], ["me", "params"]):
        with suppress(TypeError):
            signature.bind(*arguments)
            return len(arguments) == 2
    raise TypeError(f"an objective takes `(params)` or `(me, params)`, not `{signature}`")
