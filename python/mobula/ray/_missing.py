"""Says what this package lacks, and what to use instead."""

from __future__ import annotations

from typing import Any, Callable

INSTEAD = {
    "collective": "`torch.distributed` in the actors",
    "conda": "`pip`",
    "dag": "`.remote()`, with references as arguments",
    "data": "`mobula.read_parquet` and the other pipelines",
    "from_pandas_refs": "`mobula.from_pandas`",
    "inspect_serializability": "`ray.put`, whose error has the path to what cannot be pickled",
    "joblib": "`mobula.joblib`",
    "max_calls": "an actor, whose process ends with its last handle",
    "multiprocessing": "`mobula.joblib`",
    "serve": "`mobula.serving`",
    "timeline": "the dashboard",
    "train": "`mobula.train.run`",
    "tune": "`mobula.sweep`",
}


def lacks(path: str) -> str:
    """The message for a name or an option, such as `util.collective`."""
    instead = next((INSTEAD[part] for part in reversed(path.split(".")) if part in INSTEAD), None)
    return f"mobula.ray has no `{path}`" + (f": use {instead}" if instead else "")


def getattr_of(module: str) -> Callable[[str], Any]:
    """Returns the `__getattr__` of a module of this package."""

    def missing(name: str) -> Any:
        raise AttributeError(lacks(f"{module}.{name}".removeprefix("mobula.ray.")))

    return missing
