"""Counters, gauges and histograms, which appear under `/metrics` of the node of their process.

    requests = Counter("requests", tag_keys=("route",))
    requests.inc(tags={"route": "/"})        # ray_requests_total{route="/"} 1

The values of all processes of a node go into the same series, so give a gauge a tag that tells them apart.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from math import isfinite
from numbers import Real
from typing import Any

from ... import api
from ..._runtime import features
from ..._runtime.notes import note
from ..._runtime.session import Handle, Session
from .._missing import getattr_of
from . import log_once

__getattr__ = getattr_of(__name__)

NAME = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*")

Tags = Mapping[str, str]
# The name of a series, its tags, "add" or "set", and a number.
Change = tuple[str, Tags, str, float]


class Metric:
    """Raises `ValueError` for a name that Prometheus refuses, and `TypeError` for wrong `tag_keys`."""

    def __init__(self, name: str, description: str = "", tag_keys: tuple[str, ...] | None = None) -> None:
        if not NAME.fullmatch(name):
            raise ValueError(f"the name of a metric has letters, digits, `_` and `:`, unlike {name!r}")
        tag_keys = () if tag_keys is None else tag_keys
        if not isinstance(tag_keys, tuple) or not all(isinstance(key, str) for key in tag_keys):
            raise TypeError(f"`tag_keys` must be a tuple of strings, not {tag_keys!r}")
        self._name, self._description, self._tag_keys = name, description, tag_keys
        self._default_tags: Tags = {}

    def set_default_tags(self, default_tags: Tags) -> Metric:
        """Sets the tags that a call may leave out, and returns this metric."""
        self._default_tags = self._checked(default_tags)
        return self

    @property
    def info(self) -> dict[str, Any]:
        names = "name", "description", "tag_keys", "default_tags"
        return {name: getattr(self, f"_{name}") for name in names}

    def _checked(self, tags: Tags) -> dict[str, str]:
        for key, value in tags.items():
            if key not in self._tag_keys:
                raise ValueError(f"{self._name} has no tag {key!r}: add it to `tag_keys`")
            if not isinstance(value, str):
                raise TypeError(f"the value of a tag must be a string, not {value!r}")
        return dict(tags)

    def _tags_of(self, value: Any, tags: Tags | None) -> dict[str, str]:
        """Also checks the value."""
        if not isinstance(value, Real):
            raise TypeError(f"the value of a metric must be a number, not {value!r}")
        if not isfinite(value):
            raise ValueError(f"the value of a metric must be finite, not {value!r}")
        complete = {**self._default_tags, **self._checked(tags or {})}
        if missing := [key for key in self._tag_keys if key not in complete]:
            raise ValueError(f"{self._name} needs a value for the tags {', '.join(missing)}")
        return complete


class Counter(Metric):
    """A sum that only grows. Its series is `ray_NAME_total`."""

    def inc(self, value: float = 1.0, tags: Tags | None = None) -> None:
        complete = self._tags_of(value, tags)
        if value <= 0:
            raise ValueError(f"a counter grows by more than 0, not by {value}")
        _record([(f"{self._name.removesuffix('_total')}_total", complete, "add", value)])


class Gauge(Metric):
    """The latest value. Its series is `ray_NAME`."""

    def set(self, value: float | None, tags: Tags | None = None) -> None:
        if value is not None:
            _record([(self._name, self._tags_of(value, tags), "set", value)])


class Histogram(Metric):
    """Counts the values up to each boundary. Its series are `ray_NAME_bucket`, `_sum` and `_count`."""

    def __init__(
        self,
        name: str,
        description: str = "",
        boundaries: Sequence[float] | None = None,
        tag_keys: tuple[str, ...] | None = None,
    ) -> None:
        super().__init__(name, description, tag_keys)
        if not boundaries or min(boundaries) <= 0:
            raise ValueError(f"`boundaries` must be a list of numbers above 0, not {boundaries!r}")
        self.boundaries = list(boundaries)

    def observe(self, value: float, tags: Tags | None = None) -> None:
        complete, name = self._tags_of(value, tags), self._name
        buckets = {**{str(float(it)): value <= it for it in self.boundaries}, "+Inf": True}
        counts = [(f"{name}_bucket", {**complete, "le": le}, "add", it) for le, it in buckets.items()]
        _record([*counts, (f"{name}_sum", complete, "add", value), (f"{name}_count", complete, "add", 1)])

    @property
    def info(self) -> dict[str, Any]:
        return {**super().info, "boundaries": self.boundaries}


def _record(changes: list[Change]) -> None:
    """Before `init`, there is no node to take them. A failure must not disturb the program."""
    if (session := Session.current) is None:
        if log_once("mobula.ray early metrics"):
            note("metrics are dropped until the program has a node: call `ray.init` first")
        return
    series = [(f"ray_{name}", tags, operation, float(value)) for name, tags, operation, value in changes]
    request = features.send(session, "metrics", series)
    request.when_settled(partial(_report_refusal, request))
    # Sums need no order, but a later value of a gauge must not overtake this value.
    if changes[0][2] == "set":
        request.wait()


def _report_refusal(request: Handle) -> None:
    try:
        request.answer()
    except api.MobulaError as error:
        if not request.session.ended and log_once("mobula.ray refused metrics"):
            note(f"some metrics are not recorded: {error}")
