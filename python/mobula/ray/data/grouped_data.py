"""The result of `Dataset.groupby`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from .._missing import getattr_of
from ._exchanges import grouped
from ._plans import Plan
from ._stages import UserFunction
from .aggregate import Count, Shortcuts, aggregated, listed

if TYPE_CHECKING:
    from .dataset import Dataset


class GroupedData(Shortcuts):
    """The rows of a dataset by their keys. Each method returns a dataset in the order of the keys."""

    def __init__(self, dataset: Dataset, keys: list[str]) -> None:
        self._dataset, self._keys = dataset, keys

    def aggregate(self, *aggs: Any) -> Dataset:
        """Returns the keys, and a column for each aggregation of `ray.data.aggregate`."""
        return self._dataset._with(aggregated(self._dataset._plan, self._keys, aggs))

    def count(self) -> Dataset:
        """Returns the keys, and the number of their rows as `count()`."""
        return self.aggregate(Count())

    def map_groups(self, fn: Callable[..., Any], **options: Any) -> Dataset:
        """Calls a function or a class once for each group. It has the options of `map_batches`.

        As in Ray, a group is by default a data frame. Without pandas, it is a dictionary of arrays.
        """
        if options.get("batch_format", "default") == "default" and find_spec("pandas"):
            options["batch_format"] = "pandas"
        if options.get("batch_size") is not None:
            raise ValueError("each batch of `map_groups` is a whole group, so leave out `batch_size`")
        groups = Plan(partial(grouped, self._keys, 0), (self._dataset._plan,), is_barrier=True)
        return self._dataset._with(groups.then(UserFunction.step("map_groups", fn, options, self._keys)))

    def _each(self, on: Any, aggregation: Any) -> Dataset:
        columns = listed(on) or [name for name in self._dataset.columns() or () if name not in self._keys]
        return self.aggregate(*map(aggregation, columns))

    def __repr__(self) -> str:
        return f"GroupedData(dataset={self._dataset!r}, key={self._keys!r})"


__getattr__ = getattr_of(__name__)
