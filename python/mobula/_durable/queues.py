"""Declares queues."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from .limits import COUNT_MAX, checked_name


@dataclass(frozen=True)
class Queue:
    """Limits the steps that name it, in all workflows of a journal together.

    At most `concurrency` attempts run at a time, and at most `per_minute` are admitted in any 60 seconds;
    both are unlimited by default. Attempts are admitted in the order in which they ask, and a retry asks
    again. The limits are those of the latest step that has asked.

        model = mobula.Queue("model", concurrency=8, per_minute=600)
        answer = await flow.options(queue=model).step(ask, question)
    """

    name: str
    concurrency: int | None = None
    per_minute: int | None = None

    def __post_init__(self) -> None:
        checked_name(self.name, "the name of a queue")
        for option, limit in self._limits().items():
            if limit is not None and (type(limit) is not int or not 1 <= limit <= COUNT_MAX):
                raise ValueError(f"`{option}` must be a whole number from 1 on, not {limit!r}")

    def _limits(self) -> dict[str, int | None]:
        return {"concurrency": self.concurrency, "per_minute": self.per_minute}

    def _for_node(self) -> dict[str, Any]:
        return {"name": self.name, "limits": self._limits()}
