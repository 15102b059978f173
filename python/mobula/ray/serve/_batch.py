"""`serve.batch`, which is `mobula.serving.coalesced`."""

from __future__ import annotations

from functools import partial
from typing import Any

from ..._serving.coalescing import coalesced


def batch(function: Any = None, /, max_batch_size: int = 10, batch_wait_timeout_s: float = 0.01) -> Any:
    """Lets an `async` function or method take lists, while each of its callers passes and gets one value.

    Raises `TypeError` for a generator. The result has `set_max_batch_size` and `set_batch_wait_timeout_s`.
    """
    if function is None:
        return partial(batch, max_batch_size=max_batch_size, batch_wait_timeout_s=batch_wait_timeout_s)
    joined: Any = coalesced(max_batch_size, batch_wait_timeout_s)(function)
    joined.set_max_batch_size = partial(setattr, joined, "max")
    joined.set_batch_wait_timeout_s = partial(setattr, joined, "wait")
    return joined
