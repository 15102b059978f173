"""Says whose output a line is, in a process that works for several owners, such as workflows.

`cluster/resources/src/process/output.rs` takes the marks out again.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

#: The names under which the node logs what the running code prints, separated by `/`.
owner: ContextVar[str] = ContextVar("mobula.owner", default="")


def mark_output(is_muted: Callable[[], bool] = bool) -> None:
    """Marks what is printed from now on, and drops it while `is_muted`."""
    MarkedOutput.is_muted = staticmethod(is_muted)
    sys.stdout, sys.stderr = (
        MarkedOutput(stream.buffer, stream.encoding, stream.errors, write_through=True)
        for stream in (sys.stdout, sys.stderr)
    )


class MarkedOutput(io.TextIOWrapper):
    is_muted: Any

    def write(self, text: str) -> int:
        if not (name := owner.get()) or not isinstance(text, str):
            return super().write(text)
        if self.is_muted():
            return len(text)
        mark = "\0mobula owner {}\0".format(" ".join(name.replace("\0", " ").splitlines()))
        super().write("".join(mark + line for line in text.splitlines(keepends=True)))
        return len(text)
