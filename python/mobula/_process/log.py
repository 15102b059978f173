"""Forwards the records of `logging` to the log of the node."""

from __future__ import annotations

import logging
import sys
from typing import TYPE_CHECKING

from .._text import readable
from .owner import owner
from .wire import LOG

if TYPE_CHECKING:
    from .node import Node


def join(node: Node) -> None:
    """Forwards records of the level INFO and above, or of that set with `logging.getLogger().setLevel`."""
    root = logging.getLogger()
    root.addHandler(NodeLog(node))
    if root.level == logging.WARNING:
        root.setLevel(logging.INFO)


class NodeLog(logging.Handler):
    def __init__(self, node: Node) -> None:
        super().__init__()
        self.node = node

    def emit(self, record: logging.LogRecord) -> None:
        """Forwards a record. A record that cannot be formatted is reported like in every handler."""
        try:
            message = readable(self.format(record))
            if self.node.wire.is_left:
                # A fork of the actor has no way to the node but this.
                print(message, file=sys.stderr)
                return
            level = _level_of(record)
            line = {"target": readable(record.name), "message": message}
            self.node.tell(LOG, level, {**line, "owner": readable(owner.get())} if owner.get() else line)
        except Exception:
            self.handleError(record)


class RecordPrinter(logging.Handler):
    """For a process that has only its output. `cluster/resources/src/process/output.rs` reads the records."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            lines = readable(self.format(record)).replace("\0", " ").splitlines()
            # The whole record is one line of the output.
            sys.stderr.write(f"\0mobula record {_level_of(record)}" + "\0".join(lines) + "\n")
            sys.stderr.flush()
        except Exception:
            self.handleError(record)


def _level_of(record: logging.LogRecord) -> int:
    """From 1 for errors to 5 for traces."""
    return min(max(5 - record.levelno // 10, 1), 5)
