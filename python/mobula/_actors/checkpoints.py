"""When an actor sends its state to the node, and which answers and publications wait until that is stored.

The states of a run are numbered from 1, here and on the node.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from hashlib import sha256
from time import monotonic, thread_time
from typing import TYPE_CHECKING

from .._runtime.errors import ActorDiedError, ActorExit
from .._runtime.frames import Buffer, Request, frame
from .._runtime.session import Handle
from . import state

if TYPE_CHECKING:
    from .resident import Resident

# A state is saved after this many calls or this time after a call, as that of an actor in Rust is.
CHECKPOINT_CALLS = 1000
CHECKPOINT_INTERVAL_S = 10.0
# Between two periodic checkpoints, the actor works for at least this many times as long as saving takes.
WORK_PER_SAVE = 20
# Up to this size, a state is compared by its snapshot first.
SNAPSHOT_BYTES_MAX = 4096
# The argument of a frame without a state, whose call waits for the previous one.
SAME_STATE = 1


class Checkpoints:
    def __init__(self, actor: Resident) -> None:
        self.actor = actor
        self.stores_every_change = False
        #: The number of the last state that was sent, and of the one that answers wait for.
        self.sent = self.required = 0
        #: The last number that the node has stored, and has refused. Another thread writes these.
        self.stored = self.refused = 0
        #: The hash of the last state that was sent, or None if the present state may be another.
        self.digest: bytes | None = None
        #: That state once more, if it is small and plain, and a call has left it unchanged.
        self.snapshot: bytes | None = None
        #: The running calls whose changes have to be stored.
        self.changing_calls = 0
        #: Whether the node has publications that wait for the next state.
        self.has_publications = False
        #: The actor is about to restart from its last stored state.
        self.has_failed = False
        self.unsaved_calls = 0
        self.is_save_due = False
        self.next_save = 0.0

    def begin_call(self, function: object) -> None:
        self.changing_calls += self._may_change(function)

    def end_call(self, number: int, function: object) -> None:
        """Has the answer of the call wait until all that it may have seen is stored."""
        if self._may_change(function):
            self.changing_calls -= 1
            self._store_changes(number)
        elif self._has_unsent_change():
            self._store_changes(number)
        else:
            self._await_required(number, False)
            if not state.is_read_only(function):
                self._count_call()

    def save(self, number: int = 0) -> None:
        """Sends the state. The answer of the call with this number waits until it is stored."""
        began = thread_time()
        parts = self.actor.pickled()
        self._send(number, parts, _digest(parts))
        # By the clock, one stall of the process would put off saving for many times its length.
        self.next_save = monotonic() + WORK_PER_SAVE * (thread_time() - began)

    def is_pending(self) -> bool:
        """Whether a publication has to wait. Even between calls, a task or a thread may change the state."""
        if self.stores_every_change or self.has_publications:
            return True
        return self.changing_calls > 0 or self.required > self.stored

    def note_publication(self, request: Handle) -> None:
        """The end of its call lets it go, but it may come from a thread or from an endless coroutine."""

        def accepted() -> None:
            self.has_publications = True
            self._soon(self._store_for_publications)

        self.has_publications = True
        request.when_settled(accepted)

    def _may_change(self, function: object) -> bool:
        return not state.is_read_only(function) if self.stores_every_change else state.is_stored(function)

    def _has_unsent_change(self) -> bool:
        is_refused = self.refused == self.sent and self.required > self.stored
        return self.changing_calls > 0 or is_refused or (self.stores_every_change and self.digest is None)

    def _store_changes(self, number: int) -> None:
        if self.has_failed:
            raise ActorDiedError("the actor restarts, because its state cannot be stored")
        previous = None if self.refused == self.sent else self.digest
        if previous and self.snapshot and self.snapshot == state.snapshot(self.actor.instance):
            return self._await_required(number, self.has_publications)
        is_exiting = isinstance(sys.exc_info()[1], ActorExit)
        try:
            parts = self.actor.pickled()
        except Exception:
            if is_exiting:
                return self._await_required(number, self.has_publications)
            self.digest = None
            # No later call could be answered, so a restart undoes the change.
            if self.stores_every_change and self.actor.can_restart:
                self.has_failed = True
                self.actor.session.fail_run(number)
            raise
        if (digest := _digest(parts)) != previous:
            self._send(number, parts, digest)
            self.required = self.sent
        else:
            self.required = self.sent
            if sum(map(len, parts)) <= SNAPSHOT_BYTES_MAX:
                self.snapshot = state.snapshot(self.actor.instance)
            self._await_required(number, self.has_publications)

    def _store_for_publications(self) -> None:
        if self.has_publications:
            self._store_changes(0)

    def _send(self, number: int, parts: list[Buffer], digest: bytes) -> None:
        self.digest = digest
        self.snapshot = None
        self.sent += 1
        self.unsaved_calls = 0
        self.has_publications = False
        self.actor.session.writer.send(frame(Request.STATE, number, parts))

    def _await_required(self, number: int, even_if_stored: bool) -> None:
        if self.required > self.stored or even_if_stored:
            self.has_publications = False
            self.actor.session.writer.send(frame(Request.STATE, number, argument=SAME_STATE))

    def _count_call(self) -> None:
        self.unsaved_calls += 1
        if self.unsaved_calls % CHECKPOINT_CALLS == 0 and monotonic() >= self.next_save:
            self._soon(self._save_if_changed)
        elif not self.is_save_due:
            self.is_save_due = True
            self.actor.clock.at(max(monotonic() + CHECKPOINT_INTERVAL_S, self.next_save), self._on_time)

    def _on_time(self) -> None:
        self.is_save_due = False
        self._soon(self._save_if_changed)

    def _save_if_changed(self) -> None:
        if self.unsaved_calls:
            self.save()

    def _soon(self, function: Callable[[], None]) -> None:
        self.actor.deliver(f"the checkpoint of {type(self.actor.instance).__name__}", function, True)


def _digest(parts: list[Buffer]) -> bytes:
    digest = sha256()
    for part in parts:
        digest.update(part)
    return digest.digest()
