"""Measures one bench of one side with the same code, and prints its samples: `task_benches.py SIDE BENCH`."""

import json
import multiprocessing
import os
import sys
import tempfile
from functools import partial
from importlib import import_module
from itertools import count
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


def python_call_round_trip(side: str) -> tuple[float, str]:
    receive: Any
    if side == "pipe":
        ours, theirs = multiprocessing.Pipe()
        multiprocessing.Process(target=serve_counter, args=[theirs], daemon=True).start()
        send, receive = partial(ours.send, "add"), lambda _: ours.recv()
    else:
        ray = start(side)
        counter = ray.remote(Counter).remote()
        send, receive = counter.add.remote, ray.get
    counts = count(1)

    def one_round() -> None:
        assert receive(send()) == next(counts)

    return rounds_per_second(one_round), "call/s"


def serve_counter(pipe: Any) -> None:
    counter = Counter()
    while True:
        pipe.send(getattr(counter, pipe.recv())())


def python_task_round_trip(side: str) -> tuple[float, str]:
    ray = start(side)
    noop = ray.remote(lambda n: n)

    def one_round() -> None:
        assert ray.get(noop.remote(7)) == 7

    return rounds_per_second(one_round), "task/s"


def python_generator_items(side: str) -> tuple[float, str]:
    ray, items = start(side), 2_000
    # Ray calls `send`, which the iterator of a range lacks.
    numbers = ray.remote(lambda: (yield from (n for n in range(items))))

    def one_round() -> None:
        assert [ray.get(ref) for ref in numbers.remote()] == list(range(items))

    return rounds_per_second(one_round) * items, "msg/s"


def python_put_get(side: str) -> tuple[float, str]:
    ray = start(side)

    def one_round() -> None:
        assert ray.get(ray.put(7)) == 7

    return rounds_per_second(one_round), "put/s"


def python_nested_tasks(side: str) -> list[dict[str, Any]]:
    """Measures the time of the first `fib(7)`, which starts processes, and the rate of its 41 tasks later."""
    ray = start(side)
    fib: Any = ray.remote(lambda n: n if n < 2 else sum(ray.get([fib.remote(n - 1), fib.remote(n - 2)])))

    def one_round() -> None:
        assert ray.get(fib.remote(7)) == 13

    began = perf_counter()
    one_round()
    first = {"value": (perf_counter() - began) * 1e3, "unit": "ms"}
    return [first, {"value": rounds_per_second(one_round) * 41, "unit": "task/s"}]


def python_actor_start(side: str) -> tuple[float, str]:
    ray, numpy = start(side), import_module("numpy")

    class Ones:
        def total(self) -> float:
            return float(numpy.ones(7).sum())

    ones = ray.remote(Ones)

    def one_round() -> None:
        actor = ones.remote()
        assert ray.get(actor.total.remote()) == 7

    # Ray has started a process for each core in advance.
    for _ in os.sched_getaffinity(0):
        one_round()
    return 1e3 / rounds_per_second(one_round), "ms"


def python_wait_loop(side: str) -> list[dict[str, Any]]:
    ray = start(side)
    noop = ray.remote(lambda n: n)

    def one_round(tasks: int) -> None:
        rest, total = [noop.remote(n) for n in range(tasks)], 0
        while rest:
            (ready,), rest = ray.wait(rest)
            total += ray.get(ready)
        assert total == sum(range(tasks))

    rates = {tasks: rounds_per_second(partial(one_round, tasks)) * tasks for tasks in (1_000, 5_000)}
    return [{"value": rate, "unit": "task/s", "refs": tasks} for tasks, rate in rates.items()]


if __name__ == "__main__":
    # Ray logs to standard output, which is reserved for the samples.
    samples, sys.stdout = sys.stdout, sys.stderr
    with tempfile.TemporaryDirectory() as home:
        # Without this file, Ray asks the metadata services of clouds even with its telemetry off.
        Path(home, "ray_bootstrap_config.yaml").write_text("{}")
        os.environ["HOME"] = home
        try:
            measured = globals()[sys.argv[2]](sys.argv[1])
        finally:
            # Ray reads the file in the background, so it has to end first.
            if sys.argv[1] == "ray":
                import_module("ray").shutdown()
    json.dump(measured if isinstance(measured, list) else [dict(zip(("value", "unit"), measured))], samples)
