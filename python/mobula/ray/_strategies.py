"""The classes of `util.scheduling_strategies`, which the options of tasks and actors need as well."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass
class PlacementGroupSchedulingStrategy:
    """Runs work in one bundle of a placement group, or with the index -1 in any."""

    placement_group: Any
    placement_group_bundle_index: int = -1
    placement_group_capture_child_tasks: bool | None = None


@dataclass
class NodeAffinitySchedulingStrategy:
    """Runs work on one node. With `soft`, it runs elsewhere if that node has no room or has died."""

    node_id: str
    soft: bool
    _spill_on_unavailable: bool = False
