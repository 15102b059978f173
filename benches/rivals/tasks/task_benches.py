"""Measures one bench of one side with the same code, and prints its samples: `task_benches.py SIDE BENCH`."""

import json
import os
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from time import perf_counter
from typing import Any

SECONDS = 2
ARRAY_BYTES = 128 << 20


def start(side: str) -> Any:
    options: dict[str, Any] = {"num_cpus": len(os.sched_getaffinity(0)), "object_store_memory": 2 << 30}
    if side == "ray":
        # No telemetry, and no search for an address beyond loopback.
        os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
        options.update(include_dashboard=False, logging_level="error", _node_ip_address="127.0.0.1")
    ray = import_module("ray" if side == "ray" else "mobula.ray")
    ray.init(**options)
    return ray


def rounds_per_second(one_round: Any) -> float:
    one_round()
    began, rounds = perf_counter(), 0
    while perf_counter() - began < SECONDS:
        one_round()
        rounds += 1
    return rounds / (perf_counter() - began)


def python_first_result(side: str) -> tuple[float, str]:
    began = perf_counter()
    ray = start(side)
    assert ray.get(ray.remote(lambda n: n).remote(7)) == 7
    return (perf_counter() - began) * 1e3, "ms"


def python_task_noop(side: str) -> tuple[float, str]:
    ray, numbers = start(side), list(range(5_000))
    noop = ray.remote(lambda n: n)

    def one_round() -> None:
        assert ray.get([noop.remote(n) for n in numbers]) == numbers

    return rounds_per_second(one_round) * len(numbers), "task/s"


class Counter:
    count = 0

    def add(self) -> int:
        self.count += 1
        return self.count


def python_actor_calls(side: str) -> tuple[float, str]:
    ray, calls = start(side), 5_000
    counter = ray.remote(Counter).remote()

    def one_round() -> None:
        counts = ray.get([counter.add.remote() for _ in range(calls)])
        assert counts == list(range(counts[0], counts[0] + calls))

    return rounds_per_second(one_round) * calls, "task/s"


def python_task_128MiB(side: str) -> tuple[float, str]:
    numpy = import_module("numpy")
    array = numpy.ones(ARRAY_BYTES // 8)
    if side == "numpy":
        copy = array.copy()
        return rounds_per_second(lambda: (numpy.copyto(copy, array), copy.sum())) * ARRAY_BYTES / 1e9, "GB/s"
    ray = start(side)
    total = ray.remote(lambda array: float(array.sum()))

    def one_round() -> None:
        assert ray.get(total.remote(ray.put(array))) == len(array)

    return rounds_per_second(one_round) * ARRAY_BYTES / 1e9, "GB/s"


if __name__ == "__main__":
    # Ray logs to standard output, which is reserved for the samples.
    samples, sys.stdout = sys.stdout, sys.stderr
    with tempfile.TemporaryDirectory() as home:
        # Without this file, Ray asks the metadata services of clouds even with its telemetry off.
        Path(home, "ray_bootstrap_config.yaml").write_text("{}")
        os.environ["HOME"] = home
        value, unit = globals()[sys.argv[2]](sys.argv[1])
        # Ray reads the file in the background, so it has to end first.
        if sys.argv[1] == "ray":
            import_module("ray").shutdown()
    json.dump([{"value": value, "unit": unit}], samples)
