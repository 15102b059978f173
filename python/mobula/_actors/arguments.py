"""Warns if the checkpoint of a declared actor overrides an argument that a rollout has changed."""

from __future__ import annotations

import json
from dataclasses import is_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from zlib import crc32

from .._runtime.frames import Buffer
from .._runtime.notes import warn
from . import state

#: So many attributes begin with these that only a name can show which attribute holds an argument.
INITIAL_VALUES = (None, False, True, 0, 1, "")


class Arguments:
    """The arguments of a constructor by their names. Only the arguments of a declared actor can change."""

    def __init__(self, values: dict[str, Any]) -> None:
        self.values = values
        self.checksums = {name: _checksum(value) for name, value in values.items()}

    def report_overridden(self, instance: Any, constructed: dict[str, Any], saved: Buffer) -> None:
        """`instance` had the attributes `constructed` before it was restored from `saved`."""
        earlier, restored = state.notes_in(saved), state.attributes(instance)
        for name, value in self.values.items():
            if name not in earlier or earlier[name] == self.checksums[name]:
                continue
            holders = [it for it in constructed if constructed[it] is value]
            # Small numbers and flags are the same objects in unrelated attributes.
            named = [it for it in holders if it.lstrip("_") == name]
            holders = named if named or any(value is it for it in INITIAL_VALUES) else holders
            is_kept = any(_checksum(restored.get(it)) == _checksum(value) for it in holders)
            # A class that chooses its state has probably left out what it derives from an argument.
            if not is_kept and (holders or not state.has_getstate(type(instance))):
                warn(
                    f"the argument `{name}` of {type(instance).__name__} has changed, but the checkpoint "
                    "overrides what the constructor has set from it: leave that out in `__getstate__`"
                )


def _checksum(value: Any) -> int:
    """Unlike a pickle, it is the same in every process. It is short, since the value may be a secret."""
    try:
        return crc32(json.dumps(value, sort_keys=True, default=_plain).encode())
    except (TypeError, ValueError):
        return 0


def _plain(value: Any) -> Any:
    """Other objects all count as the same, because they may differ from one process to the next."""
    if isinstance(value, (set, frozenset)):
        return sorted(map(_checksum, value))
    if isinstance(value, (bytes, date, Decimal, Enum, PurePath, timedelta)):
        return repr(value)
    return state.attributes(value) if is_dataclass(value) else None
