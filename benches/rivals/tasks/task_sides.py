"""Starts the sides of the benches in Python. Each ends with the namespace that `../isolated` has made."""

# mypy: disable-error-code="misc, name-defined, untyped-decorator"

import os
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any, NamedTuple

CORES = len(os.sched_getaffinity(0))
STORE_BYTES = 2 << 30
LOCAL = {"include_dashboard": False, "_node_ip_address": "127.0.0.1"}


def start(side: str) -> Any:
    """Starts one node, and returns the module `ray` or `mobula.ray`."""
    ray = import_module(_module(side))
    ray.init(num_cpus=CORES, object_store_memory=STORE_BYTES, logging_level="error", **LOCAL)
    return ray


def start_two_nodes(side: str) -> Any:
    """Like `start`. The first node has no cores, so that all work crosses to the second."""
    ray, cluster = import_module(_module(side)), import_module(f"{_module(side)}.cluster_utils").Cluster()
    cluster.add_node(num_cpus=0, include_dashboard=False)
    second = cluster.add_node(num_cpus=CORES)
    ray.init(address=cluster.address, logging_level="error")
    if ray.get_runtime_context().get_node_id() == second.node_id:
        raise RuntimeError("the driver belongs to the second node, so no call would cross the network")
    if side == "mobula":
        # Both nodes are on one host, where calls would otherwise go straight to the worker.
        import_module("mobula._runtime.driver").current().has_channels = False
    return ray


def remote(ray: Any, work: Any, **options: Any) -> Any:
    """Makes a function or a class remote. Ray's events are for its dashboard, and cost time."""
    return ray.remote(enable_task_events=False, **options)(work)


class Tasks(NamedTuple):
    """Runs a function as one task, or as one for each of many arguments, and returns the results."""

    one: Callable[[int], int]
    many: Callable[[Iterable[int]], list[int]]


def tasks_of(side: str, function: Callable[[int], int]) -> Tasks:
    if side == "executor":
        pool = import_module("concurrent.futures").ProcessPoolExecutor(CORES)
        return Tasks(lambda n: pool.submit(function, n).result(), lambda many: list(pool.map(function, many)))
    if side == "dask":
        options = {"n_workers": CORES, "threads_per_worker": 1, "dashboard_address": None}
        client = import_module("distributed").Client(host="127.0.0.1", **options)
        # Dask would otherwise reuse the result of an equal task.
        return Tasks(
            lambda n: client.submit(function, n, pure=False).result(),
            lambda many: client.gather(client.map(function, many, pure=False)),
        )
    return tasks_on(start(side), function)


def tasks_on(ray: Any, function: Callable[[int], int]) -> Tasks:
    task = remote(ray, function)
    return Tasks(lambda n: ray.get(task.remote(n)), lambda many: ray.get([task.remote(n) for n in many]))


async def awaited_method(side: str) -> Any:
    """Starts an actor in another process. Its method returns its count of calls and the size of the data."""
    if side == "monarch":
        return _monarch()
    if side == "xoscar":
        return await _xoscar()

    class Meter:
        calls = 0

        def take(self, data: bytes) -> tuple[int, int]:
            self.calls += 1
            return self.calls, len(data)

    actor = remote(start(side), Meter).remote()
    # The actor lives as long as its handle.
    return lambda data: actor.take.remote(data)


def _module(side: str) -> str:
    return {"ray": "ray", "mobula": "mobula.ray"}[side]


def _monarch() -> Any:
    monarch = import_module("monarch.actor")

    class Meter(monarch.Actor):
        calls = 0

        @monarch.endpoint
        def take(self, data: bytes) -> tuple[int, int]:
            self.calls += 1
            return self.calls, len(data)

    return monarch.this_host().spawn_procs(per_host={"procs": 1}).spawn("meter", Meter).take.call_one


async def _xoscar() -> Any:
    xoscar = import_module("xoscar")

    class Meter(xoscar.Actor):
        calls = 0

        def take(self, data: bytes) -> tuple[int, int]:
            self.calls += 1
            return self.calls, len(data)

    pool = await xoscar.create_actor_pool("127.0.0.1", n_process=1)
    # By default, the actor would run in the process of the caller.
    child = import_module("xoscar.backends.allocate_strategy").ProcessIndex(1)
    return (await xoscar.create_actor(Meter, address=pool.external_address, allocate_strategy=child)).take
