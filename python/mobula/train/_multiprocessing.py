"""Makes `multiprocessing`, and so PyTorch's `DataLoader`, work with the classes and functions of a script.

It pickles them by name, and has each new process run the script again. A worker has no script: it has
received them by value, and has to pass them on in the same way.
"""

from __future__ import annotations

import pickle
from collections import ChainMap
from collections.abc import Callable
from io import BytesIO
from multiprocessing import reduction
from multiprocessing.process import BaseProcess
from operator import itemgetter
from typing import Any, ClassVar

from .._runtime import by_value, sources


def send_code_by_value() -> None:
    reduction.dump = _dump  # type: ignore[assignment]
    reduction.ForkingPickler.dumps = staticmethod(_dumps)  # type: ignore[assignment, method-assign]


class _Pickler(by_value.Pickler):  # type: ignore[misc]
    # Pipes and PyTorch's shared tensors have their reducers there.
    dispatch_table: ClassVar[Any] = ChainMap(
        reduction.ForkingPickler._extra_reducers,  # type: ignore[attr-defined]
        by_value.Pickler.dispatch_table,
    )


class _Call:
    """Unpickles as the result of a call."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self.function, self.args = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self.function, self.args


def _dump(value: Any, file: Any, protocol: int | None = None) -> None:
    if isinstance(value, BaseProcess):
        value = _Call(itemgetter(1), (_Call(_prepare, sources.modules.adopted or {}), value))
    _Pickler(file, protocol or pickle.DEFAULT_PROTOCOL).dump(value)


def _dumps(value: Any, protocol: int | None = None) -> memoryview:
    file = BytesIO()
    _dump(value, file, protocol)
    return file.getbuffer()


def _prepare(snapshot: sources.Snapshot) -> None:
    """Runs in a new process, before its target is unpickled."""
    sources.adopt(snapshot, may_unload=False)
    send_code_by_value()
