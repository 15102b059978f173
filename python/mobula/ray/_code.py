"""Stores a function or a class by Ray's rule for captured references."""

from __future__ import annotations

import os

from .._runtime import objects, pickling
from .._runtime.driver import current
from .._runtime.submit import Code
from .exceptions import OufOfBandObjectRefSerializationException

ALLOW_VARIABLE = "RAY_allow_out_of_band_object_ref_serialization"


def store(code: Code) -> None:
    token = pickling.rules.set(pickling.Rules(reduce=check_out_of_band))
    try:
        code.store(current())
    finally:
        pickling.rules.reset(token)


def check_out_of_band(value: object) -> None:
    """A program can forbid references in code and in its own pickles, where they are never freed."""
    if isinstance(value, objects.ObjectRef) and os.environ.get(ALLOW_VARIABLE, "1").lower() in ("0", "false"):
        raise OufOfBandObjectRefSerializationException(
            f"{ALLOW_VARIABLE} forbids capturing or pickling {value}: pass it as an argument"
        )
