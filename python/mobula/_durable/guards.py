"""Prepares a process for the code of workflows, which must do the same in each replay and have no effects.

All of these replacements do what the originals did anywhere else, also in the body of a step.
"""

from __future__ import annotations

import logging
import socket
import ssl
import sys
from collections.abc import Callable
from functools import cache, wraps
from traceback import walk_stack
from typing import Any

from . import locations
from .loop import make_asyncio_repeatable, running_owner
from .randomness import make_randomness_repeatable

NETWORKS = (socket.AF_INET, socket.AF_INET6)


@cache
def install_guards() -> None:
    """This should run before programs are imported."""
    make_asyncio_repeatable()
    make_randomness_repeatable()
    _replace(logging.Logger, "handle", _silent_in_replays)
    for name in ("connect", "connect_ex", "send", "sendall", "sendto"):
        _replace(socket.socket, name, _reported)
    _replace(ssl.SSLSocket, "send", _reported)


def is_replaying() -> bool:
    """Whether this thread runs code of a workflow that has run before, or unwinds a workflow that leaves
    memory.
    """
    owner = running_owner()
    return owner is not None and owner.is_replaying


def _replace(kind: type, name: str, wrap: Callable[[Any], Callable[..., Any]]) -> None:
    method = getattr(kind, name)
    setattr(kind, name, wraps(method)(wrap(method)))


def _silent_in_replays(handle: Callable[..., None]) -> Callable[..., None]:
    return lambda logger, record: None if is_replaying() else handle(logger, record)


def _reported(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(opened: socket.socket, *args: Any, **options: Any) -> Any:
        if (owner := running_owner()) is not None and opened.family in NETWORKS and not _is_logging():
            reason = (
                f"its code uses the network between steps ({locations.here()}), as each replay does again"
            )
            owner.use_network(reason, "move that into a step, and deploy")
        return method(opened, *args, **options)

    return call


def _is_logging() -> bool:
    """A handler may send its lines to a server, and does not repeat them."""
    return any(frame.f_code.co_filename == logging.__file__ for frame, _ in walk_stack(sys._getframe()))
