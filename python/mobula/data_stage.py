"""Methods of Python actors as stages of a pipeline in Rust: `from mobula.data_stage import stage`."""

from typing import TYPE_CHECKING

from ._data import stage as _module
from ._data.stage import stage

__all__ = ["stage"]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Earlier releases also had the helpers here."""
        return getattr(_module, name)
