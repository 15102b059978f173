"""Methods of Python actors as stages of a pipeline in Rust: `from mobula.data_stage import stage`."""

from ._data.stage import stage

__all__ = ["stage"]
