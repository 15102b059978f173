"""Says what this package lacks, and what to use instead."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from opcode import opmap
from types import FrameType
from typing import Any

from ._alias import PACKAGE, is_installed

INSTEAD = {
    "NodeLabelSchedulingStrategy": "the option `label_selector`",
    "air": "`ray.train` and `ray.tune`",
    "collective": "`torch.distributed` in the actors",
    "conda": "`pip`",
    "dag": "`.remote()`, with references as arguments",
    "data": "the calls that docs/reference/ray-data.md lists, or a pipeline such as `mobula.read_parquet`",
    "integration": "`tune.report` in a callback of that library",
    "integrations": "a `tune.logger.LoggerCallback` that calls that library",
    "is_canceled": "an `async` method, which gets `asyncio.CancelledError`",
    "iter_tf_batches": "`iter_batches`, with `tf.data.Dataset.from_generator`",
    "llm": "`map_batches` with a class that loads the model, or calls a server of `mobula llm`",
    "logger": "a `tune.logger.LoggerCallback` of your own, or `ResultGrid.get_dataframe`",
    "multiplexed": "a deployment for each model",
    "preprocessor": "a transformer of scikit-learn in `map_batches`",
    "preprocessors": "a transformer of scikit-learn in `map_batches`",
    "rllib": "a library that needs only Ray Core, such as verl, or actors of your own",
    "sample": "`uniform`, `choice` or `sample_from`",
    "schedulers": "`ASHAScheduler`, `HyperBandScheduler` or `MedianStoppingRule`",
    "search": "`OptunaSearch`, `HyperOptSearch`, `BayesOptSearch` or a `Searcher` of your own",
    "serve": "`mobula.serving`",
    "stopper": "a `Stopper` of your own",
    "suggest": "`ray.tune.search`, which is its present name",
    "to_tf": "`iter_batches`, with `tf.data.Dataset.from_generator`",
    "workflow": "`mobula.durable`",
}


def lacks(path: str) -> str:
    """The message for a name or an option, such as `util.collective`."""
    instead = next((INSTEAD[part] for part in reversed(path.split(".")) if part in INSTEAD), None)
    return f"mobula.ray has no `{path}`" + (f": use {instead}" if instead else "")


def refuse(owner: str, options: Mapping[str, Any], known: Collection[str] = ()) -> None:
    """Raises `NotImplementedError` for the first option that is set, unless it is among the known ones."""
    for name, value in options.items():
        if name not in known and value is not None and value is not False:
            others = f", or use one of {', '.join(known)}" if known else ""
            raise NotImplementedError(f"mobula.ray has no `{owner}({name}=)`: leave it out{others}")


def getattr_of(module: str) -> Callable[[str], Any]:
    """Returns the `__getattr__` of a module of this package. That of a package imports its modules."""

    def missing(name: str) -> Any:
        path = f"{module}.{name}"
        may_be_module = name.isidentifier() and not name.startswith("__")
        if may_be_module and "__path__" in vars(sys.modules[module]) and find_spec(path):
            return import_module(path)
        # An import statement would replace an `AttributeError` by an error without the hint.
        kind = ImportError if _is_import(sys._getframe(1)) else AttributeError
        raise kind(lacks(path.removeprefix(f"{PACKAGE}.")))

    return missing


def _is_import(frame: FrameType) -> bool:
    return frame.f_code.co_code[frame.f_lasti] == opmap["IMPORT_FROM"]


class LastFinder:
    """Is asked for the modules that have no file.

    It has the modules of `_extras`, and a hint for the others.
    """

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        package = "ray" if name.startswith("ray.") and is_installed() else PACKAGE
        if not name.startswith(f"{package}."):
            return None
        if spec := import_module(f"{PACKAGE}._extras").spec_of(name):
            return spec  # type: ignore[no-any-return]
        # A library that only looks for a module, with `importlib.util.find_spec`, expects None.
        if sys._getframe(2).f_code.co_name != "_find_and_load_unlocked":
            return None
        # With the attribute `name`, `from ray import dag` would replace this error by a bare one.
        raise ModuleNotFoundError(lacks(name.removeprefix(f"{package}.")))
