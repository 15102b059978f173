"""The named actors that this process has started, for `get_if_exists`.

Such an actor ends with its last handle, but its name leads to it until the node has seen the handle go.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable
from typing import Any

from .. import api

# An actor that still has its name this long after its creator has dropped it is kept by somebody else.
RELEASE_S = 1.0
RELEASE_PAUSE_S = 0.005

#: The handles that keep these actors alive, by their keys.
_held: weakref.WeakValueDictionary[bytes, api.ActorHandle] = weakref.WeakValueDictionary()
#: For a handle that was dropped a moment ago, the time until which its actor may be ending.
_dropped: dict[bytes, float] = {}


def note_started(handle: api.ActorHandle) -> None:
    now, key = time.monotonic(), handle._mobula_actor.key
    for earlier, until in _dropped.copy().items():
        if until < now:
            _dropped.pop(earlier, None)
    _held[key] = handle
    weakref.finalize(handle, _note_dropped, key)


def living(look_up: Callable[[], Any]) -> Any:
    """Returns what `look_up` finds, once that is not ending. A handle of this process is preferred.

    Unlike a handle that was looked up, that handle keeps the actor alive.
    """
    while True:
        found = look_up()
        key = getattr(getattr(found, "_mobula_actor", None), "key", b"")
        if (held := _held.get(key)) is not None:
            return type(found)(held)
        if time.monotonic() >= _dropped.get(key, 0):
            return found
        time.sleep(RELEASE_PAUSE_S)


def _note_dropped(key: bytes) -> None:
    _dropped[key] = time.monotonic() + RELEASE_S
