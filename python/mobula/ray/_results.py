"""Gives what a function has returned the shape that its `num_returns` asks for."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, NoReturn

from .. import api
from .._runtime import raised
from .._runtime.driver import current
from .._runtime.output import task_name
from .._tasks.parts import Parts
from ._generators import DynamicObjectRefGenerator
from ._items import packed, stored_among
from ._outlet import Outlet
from ._refs import adopted

IsRetried = Callable[[Exception], bool]


def shaped(
    result: Any, returns: int | str, outlet: Outlet | None, is_retried: IsRetried, is_replaceable: bool
) -> Any:
    if returns == 0:
        return None
    is_generator = inspect.isgenerator(result)
    if not isinstance(result, Iterable) or (returns == "dynamic" and not is_generator):
        raise ValueError(f"with `num_returns={returns!r}`, a task cannot return {type(result).__name__}")
    if outlet is not None:
        return outlet.send_all(result, is_replaceable)
    if not isinstance(returns, int):
        items = _until_failure(iter(result), is_retried)
        if is_replaceable:
            listed = [packed(item, current(), is_replaceable) for item in items]
            return Parts([listed, stored_among(listed)])
        return DynamicObjectRefGenerator([adopted(api.put(item)) for item in items])
    if returns == 1:
        return next(_exactly(iter(result), 1))
    if not is_generator:
        values = list(islice(result, returns + 1))
        if len(values) != returns:
            raise _miscounted(returns, len(values) if len(values) < returns else "more")
        return Parts(values)
    # Each item is stored as it is yielded, so that the worker need not hold all of them.
    parts = Parts(_until_failure(_exactly(iter(result), returns), is_retried))
    parts.handles += parts.handles[-1:] * (returns - len(parts.handles))
    return parts


class _Failure:
    """Stands for the items that a generator has not yielded. Reading it raises the generator's exception."""

    def __init__(self, error: Exception) -> None:
        self.packed = raised.pack(error, task_name.get())

    def __reduce__(self) -> tuple[Any, ...]:
        return _raise, (self.packed,)


def _until_failure(items: Iterator[Any], is_retried: IsRetried) -> Iterator[Any]:
    """The items before an exception remain valid. Without any, the task itself fails."""
    has_items = False
    try:
        for item in items:
            has_items = True
            yield item
    except Exception as error:
        if is_retried(error) or not has_items:
            raise
        yield _Failure(error)


def _exactly(items: Iterator[Any], count: int) -> Iterator[Any]:
    """Before it yields the last item, the generator gets to run to its end."""
    found = 0
    for found, item in enumerate(islice(items, count), 1):
        if found == count and list(islice(items, 1)):
            print(f"the task has `num_returns={count}`, so its further items are dropped", file=sys.stderr)
        yield item
    if found < count:
        raise _miscounted(count, found)


def _miscounted(count: int, found: int | str) -> ValueError:
    return ValueError(f"the task has `num_returns={count}`, but returned {found} values")


def _raise(packed: bytes) -> NoReturn:
    raise raised.unpack(packed)
