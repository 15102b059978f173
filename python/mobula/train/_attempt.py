"""The driver's side of one attempt: it starts the workers, records what they send, and stops them."""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Callable
from numbers import Real
from typing import Any

from .._runtime import raised
from .._runtime.errors import MobulaError, WorkerCrashedError
from .._runtime.notes import note
from .._runtime.objects import ObjectRef, get, put, wait
from ._move import Move
from ._ranks import Seat
from ._storage import Saver
from .placing import Member
from .result import Report, Result

# The time between SIGTERM and SIGKILL.
GRACE_S = 10.0
# How much longer an agent may take to answer.
STOP_TIMEOUT_S = 15.0


class Attempt:
    """Only the driver's own errors are raised. What has become of the workers is in the attributes."""

    def __init__(
        self,
        members: list[Member],
        result: Result,
        saver: Saver | None,
        listeners: list[Callable[[Report], object]],
    ) -> None:
        self.members, self.result, self.saver, self.listeners = members, result, saver, listeners
        #: The calls that return messages, with their ranks. The calls of one rank are in order.
        self.calls: dict[ObjectRef[Any], int] = {}
        #: The messages that have yet to be handled.
        self.inbox: deque[tuple[int, bytes]] = deque()
        #: The step of the last report of each rank whose function still runs.
        self.steps: dict[int, float] = {}
        self.gathering: dict[int, bytes] = {}
        #: The ranks whose function has done its work, and those whose function has ended in any way.
        self.returned: set[int] = set()
        self.ended: set[int] = set()
        self.exited: set[int] = set()
        #: The ranks whose nodes are being drained.
        self.drained: set[int] = set()
        self.move: Move | None = None
        #: The first failure of a worker.
        self.failure: Exception | None = None

    def run(self, work: ObjectRef[Any], seats: list[Seat], can_grow: Callable[[], bool]) -> None:
        inputs = [work, put(self.result.checkpoint)]
        self.result.values = [None] * len(self.members)
        try:
            for rank, (member, seat) in enumerate(zip(self.members, seats)):
                self.calls[member.agent.start.remote(seat.variables, inputs, seat.devices)] = rank
            self._follow(can_grow)
        except BaseException:
            self.listeners = []
            raise
        finally:
            self._stop()

    def is_done(self) -> bool:
        return self._have_all_returned() and self.failure is None

    def _follow(self, can_grow: Callable[[], bool]) -> None:
        is_finishing = False
        while self.calls and not self._is_over():
            (call,), _ = wait(self.calls)
            rank = self._receive(call)
            if not is_finishing and self._have_all_returned():
                is_finishing = True
                for member in self.members:
                    # If the agent has died, its poll says so.
                    member.agent.finish.remote()._handle.mark_read()
            # A function that has never reported a state may be unable to continue from one.
            if self.move is None and self.result.checkpoint and not self.ended and can_grow():
                note("there is room for more workers, which join after the next state")
                self._begin_move()
            if rank not in self.exited:
                self.calls[self.members[rank].agent.poll.remote()] = rank

    def _is_over(self) -> bool:
        # In a drain, one worker may fail by leaving while another one is still saving.
        if self.failure is not None and not self.drained:
            return True
        if self.move is None or self._have_all_returned():
            return False
        has_one_stopped = len(self.ended) > len(self.returned)
        have_all_ended = len(self.ended) == len(self.members)
        return have_all_ended or self.move.is_over(self.result.checkpoint, self.steps, has_one_stopped)

    def _have_all_returned(self) -> bool:
        return len(self.returned) == len(self.members)

    def _stop(self) -> None:
        """Ends what still runs. What the workers report until then counts, but not how they end."""
        failure, returned = self.failure, set(self.returned)
        self.calls.update({it.agent.stop.remote(GRACE_S): rank for rank, it in enumerate(self.members)})
        done, _ = wait(self.calls, count=len(self.calls), timeout=GRACE_S + STOP_TIMEOUT_S)
        for call in done:
            self._receive(call)
        self.failure, self.returned = failure, returned

    def _receive(self, call: ObjectRef[Any]) -> int:
        rank = self.calls.pop(call)
        try:
            self.inbox.extend((rank, message) for message in get(call) or ())
        except Exception as error:
            if rank not in self.exited:
                self.exited.add(rank)
                self._end(rank, error)
        while self.inbox:
            sender, message = self.inbox.popleft()
            self._handle(sender, *pickle.loads(message))
        if self.saver:
            self.saver.save(self.result)
        return rank

    def _handle(self, rank: int, kind: str, content: Any) -> None:
        if kind == "report":
            self._record(*content)
        elif kind == "gather":
            self.gathering[rank] = content
            self._gather()
        elif kind == "drain":
            self._drain(rank, content)
        elif kind == "latest":
            self._begin_move().answer(rank, content)
        elif kind == "done":
            self.result.values[rank] = content
            self.returned.add(rank)
            self._end(rank)
            self._gather()
        elif kind == "stopped":
            self._end(rank)
        elif kind == "raised":
            self._end(rank, raised.unpack(content))
        else:
            self.exited.add(rank)
            if content or rank not in self.ended:
                how = f"signal {-content}" if content < 0 else f"exit status {content}"
                where = f"{self.members[rank].host} (node {self.members[rank].node})"
                self._end(rank, WorkerCrashedError(f"rank {rank} on {where} ended with {how}"))

    def _record(self, report: Report, state: bytes | None, shard: bytes | None) -> None:
        if isinstance(report.step, Real) and report.rank not in self.ended:
            self.steps[report.rank] = report.step
        self.result._add(len(self.members), report, state, shard)
        for listener in self.listeners:
            listener(report)

    def _gather(self) -> None:
        if len(self.gathering) == len(self.members):
            values, self.gathering = self.gathering, {}
            self._tell("gathered", [values[rank] for rank in sorted(values)])
        elif self.gathering and (gone := self.returned - self.gathering.keys()):
            waiting = f"rank {min(self.gathering)} waits for rank {min(gone)}, whose function has returned"
            remedy = "all workers must call `me.gather` or `ray.train.report` equally often"
            self._end(min(self.gathering), MobulaError(f"{waiting}: {remedy}"))

    def _drain(self, rank: int, left_s: float) -> None:
        if not self.drained:
            note(f"the node of rank {rank} is being drained: the workers have {left_s:.0f} s to save a state")
        self.drained.add(rank)
        self._begin_move().drain(left_s)

    def _begin_move(self) -> Move:
        if self.move is None:
            self.move = Move(len(self.members), self.result.checkpoint, self._tell)
            for rank in self.ended:
                self.move.answer(rank)
        return self.move

    def _end(self, rank: int, error: Exception | None = None) -> None:
        self.ended.add(rank)
        self.steps.pop(rank, None)
        if self.failure is None:
            self.failure = error
        if self.move:
            self.move.answer(rank)

    def _tell(self, kind: str, content: object) -> None:
        for member in self.members:
            member.agent.tell.remote(kind, content)._handle.mark_read()
