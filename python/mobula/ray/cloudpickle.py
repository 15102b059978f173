"""The package `cloudpickle`, of which Ray has a copy."""

from __future__ import annotations

from typing import Any

import cloudpickle as _original
from cloudpickle import *  # noqa: F403

from .._runtime import pickling
from .._runtime.by_value import dumps


def dumps_debug(value: Any, *args: Any, **kwargs: Any) -> bytes:
    """Like `dumps`, but its `TypeError` has the path to the part that cannot be pickled."""
    try:
        return dumps(value, *args, **kwargs)
    except Exception:
        pickling.dumps(value, "the value")
        raise


def __getattr__(name: str) -> Any:
    return getattr(_original, name)
