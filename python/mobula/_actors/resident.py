"""The actor that lives in a worker: its instance, and the calls that run on it."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NoReturn

from .._runtime.clock import Clock
from .._runtime.errors import ActorExit, MobulaError
from .._runtime.frames import Buffer, Request
from .._runtime.notes import warn
from .._runtime.session import Handle, Session
from . import state
from .checkpoints import Checkpoints
from .handles import ActorHandle, Description
from .lending import Lender

if TYPE_CHECKING:
    from .arguments import Arguments
    from .timers import Timer
    from .topics import Subscription

#: With True, the actor stores every change if its class has a stored method.
KeepsState = bool | Literal["periodically"]


class Construction(NamedTuple):
    """What a worker needs to know to become an actor."""

    digest: bytes
    key: bytes
    concurrency: int
    is_async: bool
    keeps_state: KeepsState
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
        self.checkpoints = Checkpoints(self)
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
        if self.keeps_state is True:
            self.checkpoints.stores_every_change = state.has_stored_methods(type(instance))
        # By this first checkpoint, a later run knows that the constructor has once succeeded.
        if self.can_restart and not self.is_restarted:
            self.checkpoints.save(number)
        self.clock.start()

    def call(self, number: int, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Runs something that can change the state."""
        result = None
        self.checkpoints.begin_call(function)
        try:
            result = function(*args, **kwargs)
            return self._finish(number, function, result) if type(result) is CoroutineType else result
        finally:
            # An exception is an answer too, and may follow a change.
            if type(result) is not CoroutineType:
                self.checkpoints.end_call(number, function)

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
        if self.keeps_state:
            function = partial(self.call, 0, state.with_marks_of(target, function))
        self.deliver(name, function, False)

    def pickled(self) -> list[Buffer]:
        """Returns the state, which is empty for an actor that keeps none."""
        checksums = self.arguments.checksums if self.arguments else None
        return state.save(self.instance, self.constructed, self.given, checksums) if self.keeps_state else []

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
            self.checkpoints.end_call(number, function)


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
