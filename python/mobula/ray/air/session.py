"""The earlier form of the functions in a trial or a worker. The methods of its context are functions here."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from .._missing import getattr_of
from ..train import get_checkpoint, get_context, get_dataset_shard, report

__all__ = [
    "get_checkpoint",
    "get_dataset_shard",
    "get_experiment_name",
    "get_local_rank",
    "get_local_world_size",
    "get_node_rank",
    "get_trial_dir",
    "get_trial_id",
    "get_trial_name",
    "get_world_rank",
    "get_world_size",
    "report",
]

__getattr__ = getattr_of(__name__)


def _of_context(method: str) -> Callable[[], Any]:
    return lambda: getattr(get_context(), method)()


get_experiment_name = _of_context("get_experiment_name")
get_local_rank = _of_context("get_local_rank")
get_local_world_size = _of_context("get_local_world_size")
get_node_rank = _of_context("get_node_rank")
get_trial_dir = _of_context("get_trial_dir")
get_trial_id = _of_context("get_trial_id")
get_trial_name = _of_context("get_trial_name")
get_world_rank = _of_context("get_world_rank")
get_world_size = _of_context("get_world_size")
