"""References to other actors."""

from __future__ import annotations

from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any

from .answer import Answer
from .pack import Extension
from .rights import Reply
from .values import CallError
from .wire import MONITOR, STOP

if TYPE_CHECKING:
    from .node import Node

REFERENCE = 2
# How long a call may take by default; see `Ref.within`.
TIMEOUT_S_DEFAULT = 5.0


class Ref:
    """An actor, here or on any node. Valid over restarts; may be kept, and put into messages.

    A message is the name of a variant and its fields: `ref.cast("Move", 2, 3)`, or by name
    `ref.cast("Paint", x=2, color="red")`.
    """

    __slots__ = ("_node", "number", "timeout_s")

    def __init__(self, node: Node, number: int, timeout_s: float = TIMEOUT_S_DEFAULT) -> None:
        self._node, self.number, self.timeout_s = node, number, timeout_s

    def within(self, timeout_s: float) -> Ref:
        """The same actor, for calls that may take `timeout_s` seconds (default 5)."""
        return Ref(self._node, self.number, timeout_s)

    def cast(self, variant: str, *fields: Any, **named: Any) -> None:
        """Sends a message that asks for no answer. Waits if too many have not been handled."""
        self._node.send(self.number, _message(variant, fields, named), 0)

    def call(self, variant: str, *fields: Any, **named: Any) -> Answer:
        """Sends a message and returns its `Answer`. The `Reply` is the last field, or the one that is
        named `reply`; for another name use `ref.call("Ask", question="…", answer=Reply)`.
        """
        answer = Answer(self._node, monotonic() + self.timeout_s)
        right = self._node.register(answer)
        if named:
            if not any(field is Reply for field in named.values()):
                named["reply"] = Reply
            named = {name: right if field is Reply else field for name, field in named.items()}
        else:
            fields = (*fields, right)
        try:
            self._node.send(self.number, _message(variant, fields, named), self.timeout_s)
        except CallError:
            self._node.calls.pop(answer.call, None)
            raise
        return answer

    def stop(self, exit: Any = "Shutdown") -> None:
        """Asks the actor to stop. An actor ends itself with `self.me.stop("Normal")`."""
        self._node.push(STOP, self.number, exit)
        self._node.wire.flush()

    def down(self) -> Answer:
        """An `Answer` that comes when the present run of the actor has ended:
        `{"exit": how, "restarting": bool}`.
        """
        answer = Answer(self._node, inf)
        self._node.monitors.setdefault(self.number, []).append(answer)
        self._node.tell(MONITOR, self.number)
        return answer

    def extension(self) -> Extension:
        return Extension(REFERENCE, self.number.to_bytes(4, "little"))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ref) and (other._node, other.number) == (self._node, self.number)

    def __hash__(self) -> int:
        return hash(self.number)

    def __repr__(self) -> str:
        return f"Ref({self.number})"


def _message(variant: str, fields: tuple[Any, ...], named: dict[str, Any]) -> Any:
    if named:
        return {variant: named}
    if not fields:
        return variant
    return {variant: fields[0] if len(fields) == 1 else fields}
