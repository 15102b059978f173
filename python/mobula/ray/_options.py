"""Checks Ray's options of tasks and actors, and translates them."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from .._runtime import by_value
from .._runtime.driver import current
from .._runtime.options import CONCURRENCY_MAX, COUNT_MAX, OF_ACTORS, OF_TASKS
from .._tasks.calls import RELOAD
from .._tasks.parts import split
from ._demands import amounts_of, demand_of, warn_of_store_memory
from ._generators import ObjectRefGenerator, dynamic_result
from ._lineage import Lineage
from ._missing import lacks
from ._program import Context, check_namespace
from ._refs import Part, started
from ._running import Call
from ._strategies import NodeAffinitySchedulingStrategy, PlacementGroupSchedulingStrategy
from .runtime_env import _checked, _env_of, _merged

OF_ALL = frozenset(
    "_labels _metadata accelerator_type enable_task_events label_selector memory name num_cpus num_gpus "
    "object_store_memory placement_group placement_group_bundle_index placement_group_capture_child_tasks "
    "resources runtime_env scheduling_strategy".split()
)
OF_RESULTS = frozenset({"num_returns", "retry_exceptions", "_generator_backpressure_num_objects"})
OF_FUNCTIONS = OF_ALL | OF_RESULTS | {"max_calls", "max_retries"} | OF_TASKS
OF_METHODS = OF_RESULTS | {"concurrency_group", "enable_task_events", "max_task_retries", "name"}
OF_CLASSES = (
    OF_ALL
    | OF_ACTORS
    | frozenset(
        "allow_out_of_order_execution concurrency_groups get_if_exists lifetime max_concurrency "
        "max_pending_calls max_restarts max_task_retries namespace".split()
    )
)
MISSING = frozenset({"enable_tensor_transport", "fallback_strategy", "tensor_transport"})
COUNTS = {"max_retries": "retries", "max_task_retries": "retries", "max_restarts": "restarts"}
AMOUNT_MIN = 0.0001


class InvalidOption(ValueError, TypeError):
    """An option is unknown, or has a wrong value."""


def checked(options: Mapping[str, Any], allowed: frozenset[str]) -> dict[str, Any]:
    """Returns the options that are set."""
    for name, value in options.items():
        if name in MISSING:
            if value and value != -1:
                raise NotImplementedError(lacks(name))
        elif name not in allowed:
            known = ", ".join(sorted(allowed - (OF_TASKS | OF_ACTORS) | (allowed & OF_ALL)))
            raise InvalidOption(f"unknown option `{name}`: the options are {known}")
        elif value is not None and (expected := _expected(name, value)):
            raise InvalidOption(f"`{name}` must be {expected}, not {value!r}")
    # A placement group of None takes work out of the group of its caller.
    given = {name: it for name, it in options.items() if it is not None or name == "placement_group"}
    given = {name: it for name, it in given.items() if name not in MISSING}
    check_namespace(given.get("namespace"))
    _checked(given.get("runtime_env"))
    if given.get("object_store_memory"):
        warn_of_store_memory("actors" if "lifetime" in allowed else "tasks")
    return given


def translated(options: Mapping[str, Any], caller: Context, cpus: float) -> tuple[dict[str, Any], Context]:
    """Returns Mobula's options, and the context of the task or actor. `cpus` is the default."""
    amounts = amounts_of(options, cpus)
    native = {**demand_of(amounts, options.get("label_selector")), "lenient": True}
    strategy = _strategy(options, caller)
    group, captures = None, False
    if isinstance(strategy, PlacementGroupSchedulingStrategy):
        group, captures = strategy.placement_group, bool(strategy.placement_group_capture_child_tasks)
        # Even an actor that holds no core while it runs needs a bundle that has one.
        needs = amounts if options.keys() & {"num_cpus", "cpus"} else {"CPU": 1, **amounts}
        native["within"] = group._part(strategy.placement_group_bundle_index, needs)
        # The bundle has decided on the node.
        native.pop("node", None)
    elif isinstance(strategy, NodeAffinitySchedulingStrategy):
        native["prefer_node" if strategy.soft else "node"] = str(strategy.node_id)
    elif strategy == "SPREAD" and "node" not in native:
        native["spread"] = True
    if env := _env_of(options.get("runtime_env"), caller.runtime_env):
        native["env"] = env
    native.update({COUNTS[name]: count_of(options[name]) for name in COUNTS.keys() & options.keys()})
    if "max_concurrency" in options:
        native["concurrency"] = min(options["max_concurrency"], CONCURRENCY_MAX)
    native.update({name: options[name] for name in options.keys() & (OF_TASKS | OF_ACTORS) - OF_ALL})
    runtime_env = _merged(caller.runtime_env, options.get("runtime_env"))
    return native, Context(caller.namespace, runtime_env, amounts, group, captures, detaches=caller.detaches)


def count_of(option: int) -> int:
    return COUNT_MAX if option == -1 else min(option, COUNT_MAX)


def call_of(options: Mapping[str, Any], retries: int, *, is_generator: bool) -> Call:
    returns = options.get("num_returns", "streaming" if is_generator else 1)
    retry_on = options.get("retry_exceptions") or ()
    retry_on = (Exception,) if retry_on is True else tuple(retry_on)
    returns = None if returns == 1 and not is_generator else returns
    # Only the end of its process frees all the memory that a task has taken on a GPU.
    calls_max = options.get("max_calls", int(bool(options.get("num_gpus"))))
    return Call(returns, retry_on, retries if retry_on else 0, options.get("concurrency_group"), calls_max)


def pickled(context: Context, call: Call) -> bytes:
    """Bytes are the cheapest argument to send, and workers remember what they contain."""
    return by_value.dumps((context, call))


def results(remote: Callable[..., Any], call: Call, options: Mapping[str, Any], retries: int) -> Any:
    """Starts a task or a call with `remote`, and returns what its `num_returns` asks for."""
    if call.retries:
        remote = partial(remote, **{RELOAD: None})
    # Items are lost only with another node.
    retries = retries if retries and isinstance(call.returns, str) and not current().is_private else 0
    if retries:
        remote = partial(remote, _ray_replaceable=True)
    if call.returns == "streaming":
        ahead = options.get("_generator_backpressure_num_objects")
        return ObjectRefGenerator(
            lambda outlet, opened: remote(_ray_outlet=outlet, _ray_after=opened), ahead, retries
        )
    ref = started(remote())
    ref = dynamic_result(Lineage(ref, retries, os.urandom(8))) if retries else ref
    count = call.returns if isinstance(call.returns, int) else 1
    refs = [Part(part, ref, at) for at, part in enumerate(split(ref, count))] if count > 1 else [ref]
    if is_quiet():
        refs[0]._handle.mark_read()
    return refs if count > 1 else refs[0] if count else None


def is_quiet() -> bool:
    """Whether the program wants no report of the failures that it does not read."""
    return os.environ.get("RAY_IGNORE_UNHANDLED_ERRORS") == "1"


def _strategy(options: Mapping[str, Any], caller: Context) -> Any:
    """Resolves the older options for placement groups, and the group that the caller passes on."""
    strategy = options.get("scheduling_strategy") or PlacementGroupSchedulingStrategy(
        options.get("placement_group", "default"),
        options.get("placement_group_bundle_index", -1),
        options.get("placement_group_capture_child_tasks"),
    )
    if not isinstance(strategy, PlacementGroupSchedulingStrategy):
        return strategy
    group, captures = strategy.placement_group, strategy.placement_group_capture_child_tasks
    captures = caller.captures if captures is None else captures
    if group == "default":
        group = caller.group if captures else None
    if group is None:
        return "DEFAULT"
    return PlacementGroupSchedulingStrategy(group, strategy.placement_group_bundle_index, captures)


def _expected(name: str, value: Any) -> str | None:
    """Describes the valid values of an option, if this is none of them."""
    is_count = isinstance(value, int) and value >= 0
    if name in ("num_cpus", "num_gpus") and not _is_amount(value):
        return f"0, or a number of at least {AMOUNT_MIN}"
    if name == "max_calls" and not is_count:
        return "a whole number, or 0 for no limit"
    if name in ("_labels", "_metadata") and not isinstance(value, Mapping):
        return "a dictionary"
    if name == "num_gpus" and value > 1 and value != int(value):
        return "a share of one GPU, or a whole number"
    if name in (*COUNTS, "max_pending_calls") and not is_count and value != -1:
        return "a whole number, or -1 for no limit"
    if name == "max_concurrency" and not (is_count and value > 0):
        return "a whole number of at least 1"
    if name == "_generator_backpressure_num_objects" and not (is_count and value > 0) and value != -1:
        return "a whole number of at least 1, or -1 for no limit"
    if name == "num_returns" and not is_count and value not in ("streaming", "dynamic"):
        return 'a whole number, "streaming" or "dynamic"'
    if name == "resources" and (not isinstance(value, Mapping) or {"CPU", "GPU", "memory"} & value.keys()):
        return "a dictionary of custom resources, without CPU, GPU and memory"
    if name == "resources" and not all(map(_is_amount, value.values())):
        return f"a dictionary whose amounts are 0, or at least {AMOUNT_MIN}"
    if name == "lifetime" and value not in ("detached", "non_detached"):
        return '"detached" or "non_detached"'
    if name == "name" and not isinstance(value, str):
        return "a string"
    if name == "retry_exceptions" and not isinstance(value, bool) and not _are_exceptions(value):
        return "True, False or a list of classes of exceptions"
    strategies = PlacementGroupSchedulingStrategy, NodeAffinitySchedulingStrategy
    if (
        name == "scheduling_strategy"
        and not isinstance(value, strategies)
        and value not in ("DEFAULT", "SPREAD")
    ):
        return '"DEFAULT", "SPREAD" or a strategy from `ray.util.scheduling_strategies`'
    return None


def _is_amount(value: Any) -> bool:
    return isinstance(value, (int, float)) and (value == 0 or value >= AMOUNT_MIN)


def _are_exceptions(value: Any) -> bool:
    is_list = isinstance(value, (list, tuple))
    return is_list and all(isinstance(it, type) and issubclass(it, Exception) for it in value)
