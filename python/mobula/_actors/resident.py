"""The actor that lives in a worker: its instance, and when its state is sent to the node."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from time import monotonic, thread_time
from types import CoroutineType
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from .._runtime.clock import Clock
from .._runtime.errors import ActorExit, MobulaError
from .._runtime.frames import Buffer, Request, frame
from .._runtime.notes import warn
from .._runtime.session import Handle, Session
from . import state
from .handles import ActorHandle, Description
from .lending import Lender

if TYPE_CHECKING:
    from .arguments import Arguments
    from .timers import Timer
    from .topics import Subscription

# A state is saved after this many calls or this time after a call, as that of an actor in Rust is.
CHECKPOINT_CALLS = 1000
CHECKPOINT_INTERVAL_S = 10.0
# Between two checkpoints, the actor works for at least this many times as long as saving takes.
WORK_PER_SAVE = 20


class Construction(NamedTuple):
    """What a worker needs to know to become an actor."""

    digest: bytes
    key: bytes
    concurrency: int
    is_async: bool
    keeps_state: bool
    can_restart: bool
    variables: Mapping[str, str]
    # The detached actors of earlier releases lack these.
    has_cores: bool = False
    description: Description | None = None


class Resident:
    #: The actor of this process.
    current: Resident | None = None

    def __init__(
        self,
        session: Session,
        construction: Construction,
        given: Sequence[Handle],
        deliver: Callable[[str, Callable[[], Any], bool], None],
    ) -> None:
        self.session, self.key = session, construction.key
        self.keeps_state, self.can_restart = construction.keeps_state, construction.can_restart
        #: The references among the arguments of its constructor.
        self.given = given
        #: Queues a function under a name, to run like a call: before the waiting calls, if the flag is set.
        self.deliver = deliver
        self.clock = Clock()
        self.description = construction.description
        self.lender, session.has_cores = Lender(session, self.clock), construction.has_cores
        self.instance: Any = None
        #: The attributes that its constructor has set.
        self.constructed: list[str] = []
        #: The arguments of a declared actor.
        self.arguments: Arguments | None = None
        self.is_restarted = False
        #: The timers that its constructor has set.
        self.first_timers: list[Timer] = []
        #: The pending timers that it has set since, with the names of their functions.
        self.later_timers: dict[Timer, str] = {}
        #: Its subscriptions by the names of their topics.
        self.subscriptions: dict[str, Subscription] = {}
        self.unsaved_calls = 0
        self.is_save_due = False
        self.next_save = 0.0
        os.environ.update(construction.variables)
        Resident.current = self

    def construct(self, number: int, saved: Buffer | None, cls: type, /, *args: Any, **kwargs: Any) -> None:
        """`saved` is None in the first run, and empty for an actor that keeps no state."""
        self.is_restarted = saved is not None
        try:
            instance = cls(*args, **kwargs)
            if self.keeps_state:
                self.constructed = state.names(instance)
            if saved:
                constructed = state.attributes(instance)
                state.restore(instance, saved, self.given)
                if self.arguments:
                    self.arguments.report_overridden(instance, constructed, saved)
        except Exception:
            # The creator gets only the exception of the first run.
            if self.is_restarted:
                import logging

                logging.getLogger("mobula.actors").exception("an actor could not be constructed again")
            raise
        self.instance = instance
        # By this first checkpoint, a later run knows that the constructor has once succeeded.
        if self.can_restart and not self.is_restarted:
            self.save(number)
        self.clock.start()

    def call(self, number: int, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Runs something that can change the state."""
        result = None
        try:
            result = function(*args, **kwargs)
            return self._finish(number, function, result) if type(result) is CoroutineType else result
        finally:
            if type(result) is not CoroutineType:
                self._ended(number, function)

    def handle(self) -> ActorHandle:
        """Returns a handle of this actor, which does not keep it alive."""
        if self.description is None:
            raise MobulaError("this actor was started by an earlier release, and does not know its handle")
        if self.description.address is not None:
            return ActorHandle(None, self.description)
        request = self.session.ask(Request.OWN_ACTOR)
        request.answer()
        return ActorHandle(request, self.description)

    def tell(self, name: str, function: Callable[[], Any], target: Callable[..., Any]) -> None:
        """Queues a function of a timer, a monitor or a topic, which calls the user's `target`."""
        if state.is_stored(target):
            function = partial(function)
            state.mark_stored(function)
        self.deliver(name, partial(self.call, 0, function) if self.keeps_state else function, False)

    def save(self, number: int = 0) -> None:
        """Sends the state. The answer of the call with this number waits until it is stored."""
        began = thread_time()
        checksums = self.arguments.checksums if self.arguments else None
        parts = state.save(self.instance, self.constructed, self.given, checksums) if self.keeps_state else []
        self.session.writer.send(frame(Request.STATE, number, parts))
        self.unsaved_calls = 0
        # By the clock, one stall of the process would put off saving for many times its length.
        self.next_save = monotonic() + WORK_PER_SAVE * (thread_time() - began)

    def save_if_changed(self) -> None:
        if self.unsaved_calls:
            self.save()

    def report_dropped_timers(self) -> None:
        """Warns of the timers that a move ends, and that the constructor of the next run does not set."""
        timers = self.later_timers.copy().items()
        for name, count in Counter(name for timer, name in timers if not timer._is_cancelled).items():
            dropped = f"the timer for `{name}`" if count == 1 else f"{count} timers for `{name}`"
            remedy = "make sure that `__setstate__` sets the timers again in the next run"
            warn(f"a move of {type(self.instance).__name__} drops {dropped}: {remedy}")

    async def _finish(self, number: int, function: Any, running: Awaitable[Any]) -> Any:
        try:
            return await running
        finally:
            self._ended(number, function)

    def _ended(self, number: int, function: Any) -> None:
        """An exception is an answer too, and may follow a change."""
        self._changed()
        if state.is_stored(function):
            self.save(number)

    def _changed(self) -> None:
        self.unsaved_calls += 1
        if self.unsaved_calls % CHECKPOINT_CALLS == 0 and monotonic() >= self.next_save:
            self._save_soon()
        elif not self.is_save_due:
            self.is_save_due = True
            self.clock.at(max(monotonic() + CHECKPOINT_INTERVAL_S, self.next_save), self._on_time)

    def _on_time(self) -> None:
        self.is_save_due = False
        self._save_soon()

    def _save_soon(self) -> None:
        self.deliver(f"the checkpoint of {type(self.instance).__name__}", self.save_if_changed, True)


def current() -> Resident | None:
    """Returns the actor that lives in this process, if there is one."""
    return Resident.current if Resident.current and Resident.current.session is Session.current else None


def required(function: str) -> Resident:
    resident = current()
    if resident is None:
        raise RuntimeError(f"`mobula.{function}` works only inside an actor, and not in a keyed one")
    return resident


def exit_actor() -> NoReturn:
    """Ends the actor that calls it, without a restart. This call and later ones raise `ActorDiedError`.

    A keyed actor forgets its state instead, and its call returns None.
    """
    raise ActorExit
