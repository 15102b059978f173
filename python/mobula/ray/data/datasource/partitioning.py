"""The columns that the folders of a path state, as `sales/year=2024` does."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Any
from urllib.parse import unquote

from ..._missing import getattr_of
from .._files import resolved


class PartitionStyle(str, Enum):
    """A folder is called `name=value` with "hive", and only `value` with "dir"."""

    HIVE = "hive"
    DIRECTORY = "dir"


@dataclass
class Partitioning:
    """Says which folders below `base_dir` state columns. Their values are texts, except for `field_types`.

    The style "dir" needs `field_names`, in which None skips a folder. The value `null_fallback` is null.
    """

    style: PartitionStyle | str
    base_dir: str | None = None
    field_names: list[str] | None = None
    field_types: dict[str, type] | None = None
    filesystem: Any = None
    null_fallback: str | None = None


class PathPartitionParser:
    """Returns the values that the path of a file states.

    Raises `ValueError` if they are not the values named.
    """

    def __init__(self, partitioning: Partitioning) -> None:
        if PartitionStyle(partitioning.style) == PartitionStyle.DIRECTORY and not partitioning.field_names:
            raise ValueError('the style "dir" needs `field_names`')
        self.scheme, base = partitioning, partitioning.base_dir
        self._base = resolved(base, partitioning.filesystem)[1].rstrip("/") + "/" if base else ""

    @classmethod
    def of(cls, style: PartitionStyle | str = "hive", *args: Any, **options: Any) -> PathPartitionParser:
        """Takes the arguments of `Partitioning`."""
        return cls(Partitioning(style, *args, **options))

    def __call__(self, path: str) -> dict[str, Any]:
        if not path.startswith(self._base):
            return {}
        names, folders = self.scheme.field_names, [it for it in path[len(self._base) :].split("/")[:-1] if it]
        if self.scheme.style == PartitionStyle.HIVE:
            pairs = [it.split("=") for it in folders if it.count("=") == 1]
            found, values = [name for name, _ in pairs], [unquote(value) for _, value in pairs]
        else:
            found, values = names or [], folders
        if names and values and (found != names or len(values) != len(names)):
            raise ValueError(f"expected the partitions {names}, but {path} has {folders}")
        stated = {name: it for name, it in zip(found, values) if name is not None}
        if missing := (self.scheme.field_types or {}).keys() - stated.keys():
            raise ValueError(f"`field_types` has {sorted(missing)}, but {path} states only {list(stated)}")
        return {name: self._typed(name, value) for name, value in stated.items()}

    def _typed(self, name: str, value: str) -> Any:
        kind = (self.scheme.field_types or {}).get(name, str)
        if value == self.scheme.null_fallback:
            return None
        return value.lower() == "true" if kind is bool else kind(value)


class PathPartitionFilter:
    """Keeps the paths for whose values a function is true."""

    def __init__(self, path_partition_parser: PathPartitionParser, filter_fn: Callable[..., Any]) -> None:
        self.parser, self._keeps = path_partition_parser, filter_fn

    @classmethod
    def of(
        cls, filter_fn: Callable[[dict[str, Any]], Any], *args: Any, **options: Any
    ) -> PathPartitionFilter:
        """Takes the function, and then the arguments of `Partitioning`."""
        return cls(PathPartitionParser.of(*args, **options), filter_fn)

    def __call__(self, paths: list[str]) -> list[str]:
        return [path for path in paths if self._keeps is None or self._keeps(self.parser(path))]


__getattr__ = getattr_of(__name__)
