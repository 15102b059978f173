"""The result of a call that has been sent."""

from __future__ import annotations

from collections.abc import Generator
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Protocol

from .values import CallError, Err, Unknown
from .wire import FORGET

if TYPE_CHECKING:
    from asyncio import Future

    from .node import Node


class Waiting(Protocol):
    """Is notified when a call ends."""

    call: int
    deadline: float

    def settle(self, value: Any, error: CallError | None = None) -> None:
        """Ends the call with an answer or an error."""

    def give_up(self) -> None:
        """Stops waiting for the answer."""


class Answer:
    """The result of a call: `await` it in a coroutine, or take its `result()` elsewhere.

    `{"Ok": x}` is x, and `{"Err": x}` is raised as `Err`; a call that fails raises a `CallError`.
    """

    __slots__ = ("_node", "_value", "_waiter", "call", "deadline", "error", "is_over")

    def __init__(self, node: Node, deadline: float) -> None:
        self._node, self.deadline = node, deadline
        self._value: Any = None
        self._waiter: Future[None] | None = None
        self.error: CallError | None = None
        self.is_over = False
        # No call has this number.
        self.call = 0

    def result(self) -> Any:
        """Waits for the answer. Messages that arrive meanwhile wait too."""
        if not self.is_over and not self._node.wait(lambda: self.is_over, self.deadline):
            self.give_up()
        if self.error is not None:
            raise self.error
        return value_of(self._value)

    def __await__(self) -> Generator[Any, None, Any]:
        if not self.is_over:
            import asyncio

            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            if self.deadline < inf:
                late = loop.call_later(self.deadline - monotonic(), self.give_up)
            try:
                yield from self._waiter
            finally:
                if self.deadline < inf:
                    late.cancel()
                self.give_up()
        return self.result()

    def settle(self, value: Any, error: CallError | None = None) -> None:
        """Ends the call with an answer or an error."""
        self._value, self.error, self.is_over = value, error, True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def give_up(self) -> None:
        """Stops waiting for the answer, if it has not arrived."""
        if not self.is_over:
            if self._node.calls.pop(self.call, None):
                self._node.tell(FORGET, self.call)
            self.settle(None, Unknown("Deadline"))


def value_of(answer: Any) -> Any:
    """Returns an answer, or what its `Ok` has. Raises its `Err`."""
    if type(answer) is dict and len(answer) == 1:
        if "Err" in answer:
            raise Err(answer["Err"])
        return answer.get("Ok", answer)
    return answer
