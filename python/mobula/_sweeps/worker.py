"""Runs one trial in a task, and carries its reports to the driver."""

from __future__ import annotations

import math
import os
import pickle
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple

from .._runtime import pickling
from .._runtime.driver import current, status
from .._runtime.errors import MobulaError, SerializationError
from .._runtime.objects import get
from .asha import Asha

if TYPE_CHECKING:
    from .._actors.handles import ActorHandle

# How often, at most, a trial that reports states asks whether its node is being drained.
DRAIN_INTERVAL_S = 1.0


class Progress(NamedTuple):
    """The steps that the driver does not have yet."""

    number: int
    #: How many steps came before these, or None if an attempt begins and asks where to continue.
    earlier: int | None
    reports: list[dict[str, Any]]
    #: That of the last of these steps.
    state: bytes | None = None


class Plan(NamedTuple):
    """What all trials of a sweep share."""

    takes_reporter: bool
    #: The handle of the relay, unless the driver needs nothing but the result.
    relay: ActorHandle | None
    #: The driver judges a trial at the rungs of an `Asha`, after each step if this is True, or never.
    judged: Asha | bool
    #: Tells this sweep from others.
    id: bytes = b""
    reuses_processes: bool = False


class Again(Enum):
    """Why a trial has to start in another process, which is no failure."""

    DRAINED = "its node is being drained"
    USED = "its process has run trials of another sweep"


#: The id of the sweep whose trials have run in this process.
_sweep: bytes | None = None


class Stopped(BaseException):
    """Ends a trial from within `report`. It is no `Exception`, so that an objective does not swallow it."""


class Reporter:
    """What an objective with two parameters gets as its first parameter, `me`."""

    def __init__(self, number: int, plan: Plan) -> None:
        #: The number of the trial.
        self.number = number
        #: How many steps have been reported, including those up to the restored state.
        self.steps = 0
        #: The newest state of an earlier attempt, or None.
        self.restored: Any = None
        self._plan = plan
        self._unsent: list[dict[str, Any]] = []
        self._is_stopped = self._is_moving = False
        self._next_look = 0.0
        if plan.takes_reporter:
            self.steps, state = self._ask(Progress(number, None, []))
            self.restored = state and pickle.loads(state)

    def report(self, value: float | None = None, *, state: Any = None, **metrics: Any) -> None:
        """Ends a step with its value and further metrics. It does not return if the trial is stopped.

        A trial that starts again continues from its newest `state`, which the driver has when this returns.
        While its node is being drained, a report with a state ends the attempt, and the trial continues on
        another node. Raises `ValueError` if the value is NaN.
        """
        if self._is_stopped:
            raise Stopped
        if value is not None:
            metrics["value"] = _number(value)
            if math.isnan(metrics["value"]):
                raise ValueError(f"the objective is NaN after step {self.steps + 1}")
        pickled = None if state is None else pickling.standalone(state, "the state")
        self._unsent.append(snapshot(metrics))
        self.steps += 1
        judged = self._plan.judged
        is_judged = judged.is_rung(self.steps, self.number) if isinstance(judged, Asha) else judged
        if (is_judged or pickled) and not self._ask(self._progress(pickled)):
            self._is_stopped = True
            raise Stopped
        if pickled and self._is_drained():
            self._is_stopped = self._is_moving = True
            raise Stopped

    def _is_drained(self) -> bool:
        if monotonic() < self._next_look:
            return False
        self._next_look, cluster = monotonic() + DRAIN_INTERVAL_S, status()
        return any(node["draining"] for node in cluster["nodes"] if node["id"] == cluster["node"])

    def _progress(self, state: bytes | None = None) -> Progress:
        reports, self._unsent = self._unsent, []
        return Progress(self.number, self.steps - len(reports), reports, state)

    def _ask(self, progress: Progress) -> Any:
        assert self._plan.relay is not None
        return get(self._plan.relay.ask.remote(os.urandom(8), progress))


def run_trial(
    number: int, params: dict[str, Any], objective: Callable[..., Any], plan: Plan
) -> tuple[Progress, bool] | Again:
    """Returns the last steps and whether the trial was stopped early."""
    if not _claim_process(plan):
        return Again.USED
    me = Reporter(number, plan)
    try:
        result = objective(me, params) if plan.takes_reporter else objective(params)
        if result is not None or not plan.takes_reporter:
            for value in result if isinstance(result, Iterator) else [result]:
                me.report(_number(value))
    except (Stopped, getattr(sys.modules.get("optuna"), "TrialPruned", Stopped)):
        me._is_stopped = True
    except Exception:
        if plan.relay and me._unsent:
            # The error of the objective matters more.
            with suppress(MobulaError):
                me._ask(me._progress())
        raise
    if not me.steps and not plan.takes_reporter and not me._is_stopped:
        raise ValueError("the objective yielded no value")
    return Again.DRAINED if me._is_moving else (me._progress(), me._is_stopped)


def snapshot(metrics: dict[str, Any]) -> dict[str, Any]:
    """Returns the metrics as they are now, since the objective may go on to change them."""

    def copy(value: Any) -> Any:
        try:
            # Unlike `deepcopy`, this also takes a tensor that has a gradient.
            return pickle.loads(pickling.standalone(value, "a metric"))
        except SerializationError:
            # A reference cannot change, and anything else is refused when it is sent.
            return value

    return {name: it if type(it) in pickling.ATOMS else copy(it) for name, it in metrics.items()}


def _claim_process(plan: Plan) -> bool:
    """Returns whether the trial may run here. What it leaves in modules must not reach other trials."""
    global _sweep
    is_usable = _sweep in (None, plan.id)
    if not (is_usable and plan.reuses_processes):
        current().retire()
    _sweep = plan.id
    return is_usable


class Relay:
    """An actor that hands the questions of trials to the driver, and its answers back.

    Both sides repeat their calls if it restarts, so it has no state that must survive.
    """

    def __init__(self) -> None:
        self.questions: dict[bytes, tuple[Progress, Any]] = {}
        self.arrival: Any = None

    async def ask(self, key: bytes, progress: Progress) -> Any:
        answer = _future()
        self.questions[key] = progress, answer
        _settle(self.arrival, None)
        return await answer

    async def exchange(self, answers: dict[bytes, Any]) -> dict[bytes, Progress]:
        """Delivers answers, and waits for further questions."""
        for key in answers.keys() & self.questions.keys():
            _settle(self.questions.pop(key)[1], answers[key])
        if not self.questions:
            self.arrival = _future()
            await self.arrival
        return {key: progress for key, (progress, _) in self.questions.items()}


def _number(value: Any) -> float:
    try:
        return float(value)
    except TypeError:
        remedy = "pass further metrics by name, as in `me.report(loss, accuracy=accuracy)`"
        raise TypeError(f"the value of an objective must be one number, not {value!r}: {remedy}") from None


def _future() -> Any:
    # Importing this at the top would delay the start of every worker.
    import asyncio

    return asyncio.get_running_loop().create_future()


def _settle(future: Any, value: Any) -> None:
    if future is not None and not future.done():
        future.set_result(value)
