"""The values of the option `scheduling_strategy`, besides `"DEFAULT"` and `"SPREAD"`."""

from .._missing import getattr_of
from .._strategies import NodeAffinitySchedulingStrategy, PlacementGroupSchedulingStrategy

__all__ = ["NodeAffinitySchedulingStrategy", "PlacementGroupSchedulingStrategy", "SchedulingStrategyT"]
__getattr__ = getattr_of(__name__)

SchedulingStrategyT = str | PlacementGroupSchedulingStrategy | NodeAffinitySchedulingStrategy | None
