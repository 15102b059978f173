"""Finds the parts of a value that cannot be sent to a task."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TextIO

from ..._runtime import pickling


class FailureTuple:
    """The object `obj` cannot be pickled, and has this `name` within `parent`."""

    def __init__(self, obj: Any, name: str, parent: Any) -> None:
        self.obj, self.name, self.parent = obj, name, parent

    def __repr__(self) -> str:
        return f"FailureTuple({self.name}: {self.obj!r} in {self.parent!r})"


def inspect_serializability(
    base_obj: Any, name: str | None = None, depth: int = 3, print_file: TextIO | None = None
) -> tuple[bool, set[FailureTuple]]:
    """Returns whether a value can be pickled, and prints and returns the innermost parts that cannot."""
    name = name or getattr(base_obj, "__name__", type(base_obj).__name__)
    found = list(_failures(base_obj, [name], None, depth))
    lines = [f"cannot pickle {' → '.join(path)}: {failure.obj!r}" for path, failure in found]
    print("\n".join(lines) or f"{name} can be pickled", file=print_file)
    return not found, {failure for _, failure in found}


def _failures(value: Any, path: list[str], parent: Any, depth: int) -> Iterator[tuple[Any, FailureTuple]]:
    if pickling._fails(value):
        # The descriptors of a class cannot be pickled on their own, but are no obstacle.
        parts = [it for it in pickling._parts(value) if it[0] not in ("__dict__", "__weakref__")]
        inner = [it for key, part in parts if depth for it in _failures(part, [*path, key], value, depth - 1)]
        yield from inner or [(path, FailureTuple(value, path[-1].rpartition(" → ")[2], parent))]
