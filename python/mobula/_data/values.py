"""Takes the values of rows from a program, which may go on to change or reuse them."""

from __future__ import annotations

import copy
import sys
from collections.abc import Collection, Mapping
from typing import Any

IMMUTABLE = frozenset({type(None), bool, int, float, str, bytes})


def copied(value: Any) -> Any:
    """Returns a value as it is now, at any depth."""
    if type(value) in IMMUTABLE:
        return value
    if isinstance(value, Mapping):
        return {key: copied(it) for key, it in value.items()}
    if isinstance(value, (bytearray, memoryview)):
        return bytes(value)
    if hasattr(value, "ndim") or hasattr(value, "buffers"):
        # An array of Arrow may be a view of one of numpy.
        return copy.deepcopy(as_numpy(value))
    if isinstance(value, (str, bytes)) or not isinstance(value, Collection):
        return value
    if IMMUTABLE.issuperset(map(type, value)):
        return value if isinstance(value, tuple) else list(value)
    return (tuple if isinstance(value, tuple) else list)(map(copied, value))


def detached(batch: Any) -> Any:
    """Copies a data frame of pandas or a dictionary of columns, whose memory Arrow would share."""
    pandas = sys.modules.get("pandas")
    is_frame = pandas is not None and isinstance(batch, pandas.DataFrame)
    return copied(batch) if is_frame or isinstance(batch, Mapping) else batch


def as_numpy(values: Any) -> Any:
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(values, torch.Tensor):
        return values
    exact = values.float() if values.dtype == torch.bfloat16 else values
    array = exact.detach().cpu().numpy()
    return array if array.ndim else array[()]
