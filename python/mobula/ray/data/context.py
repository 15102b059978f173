"""The settings that programs make before they use Ray Data."""

from __future__ import annotations

import copy
from typing import Any, ClassVar

from .._missing import getattr_of, lacks


class _Settings:
    """Refuses a setting that it does not know, since that might have changed a result."""

    #: The settings that are accepted and have no effect, with the values that they have at first.
    _hints: ClassVar[dict[str, Any]] = {}

    def __init__(self, **settings: Any) -> None:
        for name, value in settings.items():
            setattr(self, name, value)

    def __getattr__(self, name: str) -> Any:
        if name not in self._hints:
            raise AttributeError(lacks(f"{type(self).__name__}.{name}"))
        return vars(self).setdefault(name, copy.deepcopy(self._hints[name]))

    def __setattr__(self, name: str, value: Any) -> None:
        if not hasattr(self, name):
            raise NotImplementedError(f"{lacks(f'{type(self).__name__}.{name}')}: leave it out")
        super().__setattr__(name, value)


class ExecutionResources(_Settings):
    """The amounts `cpu`, `gpu`, `memory` and `object_store_memory`, as a hint without effect."""

    _hints: ClassVar[dict[str, Any]] = dict.fromkeys(["cpu", "gpu", "memory", "object_store_memory"])

    @classmethod
    def for_limits(cls, **amounts: float | None) -> ExecutionResources:
        """Is the same as the constructor."""
        return cls(**amounts)


class ExecutionOptions(_Settings):
    """The part of `DataContext` that concerns scheduling. It has no effect, and rows keep their order."""

    _hints: ClassVar[dict[str, Any]] = {
        "actor_locality_enabled": True,
        "exclude_resources": ExecutionResources(),
        "locality_with_output": False,
        "preserve_order": True,
        "resource_limits": ExecutionResources(),
        "verbose_progress": False,
    }


_SWITCHES = """actor_prefetcher_enabled decoding_size_estimation eager_free enable_auto_log_stats
    enable_get_object_locations_for_metrics enable_operator_progress_bars enable_per_node_metrics
    enable_progress_bar_name_truncation enable_progress_bars enable_rich_progress_bars
    log_internal_stack_trace log_internal_stack_trace_to_stdout op_resource_reservation_enabled
    pipeline_push_based_shuffle_reduce_tasks print_on_execution_start raise_original_map_exception
    trace_allocations use_polars use_polars_sort use_push_based_shuffle use_ray_tqdm
    use_arrow_tensor_v2 verbose_stats_logs"""
_AMOUNTS = """default_hash_shuffle_parallelism large_args_threshold max_hash_shuffle_aggregators
    max_tasks_in_flight_per_actor memory_usage_poll_interval_s op_resource_reservation_ratio
    scheduling_strategy scheduling_strategy_large_args shuffle_strategy streaming_read_buffer_size
    target_shuffle_max_block_size wait_for_min_actors_s warn_on_driver_memory_usage_bytes"""


class DataContext(_Settings):
    """The settings of this process. A dataset keeps the settings that held when its reader was called.

    Changing a setting that `docs/reference/ray-data.md` does not list raises `NotImplementedError`.
    """

    _current: ClassVar[DataContext]
    _hints: ClassVar[dict[str, Any]] = {
        **dict.fromkeys(_SWITCHES.split(), False),
        **dict.fromkeys(_AMOUNTS.split()),
        "execution_options": ExecutionOptions(),
    }

    #: The size in bytes at which a block ends. None sets no limit.
    target_max_block_size: int | None = 128 << 20
    #: A reader makes `read_op_min_num_blocks` blocks, unless they would be smaller than this.
    target_min_block_size = 1 << 20
    read_op_min_num_blocks = 200
    #: Whether data frames have types such as `int64[pyarrow]`, instead of those of numpy.
    enable_arrow_backed_pandas_conversion = True
    #: With False, a value that Arrow cannot hold is an error instead of being pickled.
    enable_fallback_to_arrow_object_ext_type: bool | None = None

    @classmethod
    def get_current(cls) -> DataContext:
        """Returns the context of this process."""
        return DataContext._current

    def copy(self) -> DataContext:
        """Returns a context with the same settings."""
        return copy.deepcopy(self)


DataContext._current = DataContext()

__getattr__ = getattr_of(__name__)
