"""Records declared windows and top lists. `features/streams/src/python/declared` is the other side."""

from __future__ import annotations

import dataclasses
import operator
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from .._durable.steps import Duration, milliseconds
from .aggregates import Aggregate, OwnAggregates, check_own, state_field
from .parts import Part

if TYPE_CHECKING:
    from .define import Stream


class Grouped:
    """A stream whose events have a key. It comes from `group_by`, and needs windows or `top`."""

    def __init__(self, stream: Stream, key: list[str], kind: str | None) -> None:
        self._stream, self._key, self._kind = stream, key, kind

    def tumbling(self, length: Duration) -> Windowed:
        """Divides the events into consecutive windows of one length, counted from 1970 in UTC."""
        return self.hopping(length, every=length)

    def hopping(self, length: Duration, *, every: Duration) -> Windowed:
        """Makes windows of one length that begin at each multiple of `every`, and so overlap."""
        return Windowed(self, {"hopping": (milliseconds(length, "length"), milliseconds(every, "every"))})

    def days(self, zone: str) -> Windowed:
        """Divides the events at each midnight of a time zone, such as `"America/New_York"`."""
        return Windowed(self, {"days": str(zone)})

    def sessions(self, gap: Duration) -> Windowed:
        """Begins a window with an event, and ends it when there has been none for `gap`."""
        return Windowed(self, {"sessions": milliseconds(gap, "gap")})

    def top(self, count: int, *, by: str) -> Stream:
        """Keeps the results with the highest values in a field among the results of each key and window.

        Each gets its `rank`, from 1 on. Equal results are in the order of their JSON, and `None` is in no
        list. It is a mistake unless the stage before it has windows other than sessions.

            clicks_by_item.group_by("category").top(10, by="clicks")
        """
        (field,) = field_names("by", [by])
        top = {"key": self._key, "count": max(operator.index(count), 0), "by": field}
        return self._stream._add(declared={"top": {"kind": self._kind_for("top"), **top}})

    def _kind_for(self, prefix: str) -> str:
        return self._kind or default_kind(self._stream, prefix, self._key)


class Windowed:
    """A stream whose events have a key and windows. It needs `aggregate`."""

    def __init__(self, grouped: Grouped, windows: dict[str, Any]) -> None:
        self._grouped, self._windows = grouped, windows

    def aggregate(self, **columns: Aggregate | type) -> Stream:
        """Sends one result for each window that has events, when it ends.

        It has the fields of the key, `window_start`, `window_end` and these columns, and the window's last
        millisecond as its time. A column is an aggregate such as `count()`, or a dataclass of yours with
        `add(event)`, `merge(other)` and `result()`, whose events are added and merged in no particular order.

            views.group_by("item").tumbling(60).aggregate(views=count(), users=count_distinct("user"))
        """
        stream, key = self._grouped._stream, self._grouped._key
        if taken := columns.keys() & {*key, "window_start", "window_end"}:
            raise ValueError(f"the results have a field `{min(taken)}` already: give the column another name")
        own: dict[str, Any] = {name: it for name, it in columns.items() if not isinstance(it, Aggregate)}
        for name, cls in own.items():
            check_own(name, cls)
        stage = {
            "kind": self._grouped._kind_for("by"),
            "key": key,
            "windows": self._windows,
            "columns": [_column(name, it) for name, it in columns.items()],
        }
        if not own:
            return stream._add(declared={"aggregate": stage})
        begun = stream._add(map=Part(OwnAggregates, own, "begin"))
        finish = Part(OwnAggregates, own, "finish")
        return begun._add(declared={"aggregate": {**stage, "finish": finish}})._add(map=finish)


def field_names(parameter: str, names: str | Sequence[str]) -> list[str]:
    """Raises `TypeError` unless these are the names of fields, each of which stands once."""
    fields = list(names) if isinstance(names, (list, tuple)) else [names]
    if not all(isinstance(it, str) for it in fields) or len(set(fields)) < len(fields):
        raise TypeError(
            f"`{parameter}` takes different names of fields, not {names!r}: compute one with `map`"
        )
    return list(map(str, fields))


def matching(on: str | Sequence[str], prefix: str | None) -> dict[str, Any]:
    """Returns what a join and a lookup have in common, or raises `TypeError`."""
    if prefix is not None and not isinstance(prefix, str):
        raise TypeError(f'`prefix` is a text such as "shop_", not {prefix!r}')
    return {"on": field_names("on", on), **({} if prefix is None else {"prefix": prefix})}


def default_kind(stream: Stream, prefix: str, fields: list[str]) -> str:
    """Names a stage after its key, so that it keeps its state when other stages are added or removed."""
    name = re.sub(r"[^A-Za-z0-9_.-]", "_", "-".join([prefix, *(fields or ["all"])]))[:100]
    stages = (it for call in stream._calls for it in call.get("declared", {}).values())
    taken = {stage.get("kind") for stage in stages if stage}
    return next(it for it in (name, *(f"{name}-{n}" for n in range(2, len(taken) + 2))) if it not in taken)


def _column(name: str, aggregate: Aggregate | type) -> dict[str, Any]:
    if isinstance(aggregate, Aggregate):
        return {"name": name, **aggregate._asdict()}
    # The states of a class with other fields would give a part of a window as the whole.
    fields = ", ".join(sorted(it.name for it in dataclasses.fields(aggregate)))
    own = {
        "class": f"{aggregate.__name__}({fields})",
        "merge": Part(OwnAggregates, {name: aggregate}, "merge"),
    }
    return {"name": name, "function": {"own": own}, "field": state_field(name)}
