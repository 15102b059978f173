"""Measures one bench of one side, and prints its samples: `../isolated python task_benches.py SIDE BENCH`."""

import json
import multiprocessing
import os
import signal
import statistics
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import count
from time import perf_counter
from typing import Any

from task_sides import CORES, Tasks, awaited_method, remote, start, start_two_nodes, tasks_of, tasks_on

WARM_UP_SECONDS = 0.5
SECONDS = 2
AT_ONCE = 5_000
ARRAY_BYTES = 128 << 20
# Mobula keeps values of a few KiB in the driver, and this is large enough for the stores of both sides.
VALUE_BYTES = 100 << 10
RESTARTS = 3

Samples = list[dict[str, Any]]


class Counter:
    count = 0

    def add(self) -> int:
        self.count += 1
        return self.count


def identity(n: int) -> int:
    return n


def python_first_result(side: str) -> Samples:
    began = perf_counter()
    assert tasks_of(side, identity).one(7) == 7
    return [sample((perf_counter() - began) * 1e3, "ms")]


def python_task_noop(side: str) -> Samples:
    return [sample(rate_of_many_tasks(tasks_of(side, identity)), "task/s")]


def python_task_round_trip(side: str) -> Samples:
    return [sample(rate_of_single_tasks(tasks_of(side, identity)), "task/s")]


def python_actor_calls(side: str) -> Samples:
    ray = start(side)
    return [sample(rate_of_many_calls(ray, remote(ray, Counter).remote()), "call/s")]


def python_call_round_trip(side: str) -> Samples:
    if side == "pipe":
        ours, theirs = multiprocessing.Pipe()
        multiprocessing.Process(target=serve_counter, args=[theirs], daemon=True).start()
        return [sample(rate_of_single_calls(partial(ours.send, "add"), lambda _: ours.recv()), "call/s")]
    ray = start(side)
    counter = remote(ray, Counter).remote()
    return [sample(rate_of_single_calls(counter.add.remote, ray.get), "call/s")]


def python_cluster_tasks(side: str) -> Samples:
    tasks = tasks_on(start_two_nodes(side), identity)
    return [
        sample(rate_of_single_tasks(tasks), "task/s", at_once=1),
        sample(rate_of_many_tasks(tasks), "task/s", at_once=AT_ONCE),
    ]


def python_cluster_calls(side: str) -> Samples:
    ray = start_two_nodes(side)
    counter = remote(ray, Counter, num_cpus=1).remote()
    return [
        sample(rate_of_single_calls(counter.add.remote, ray.get), "call/s", at_once=1),
        sample(rate_of_many_calls(ray, counter), "call/s", at_once=AT_ONCE),
    ]


def python_awaited_call(side: str) -> Samples:
    return [sample(import_module("uvloop").run(rate_of_awaited_calls(side, b"x")), "call/s")]


def python_awaited_1MiB(side: str) -> Samples:
    return [sample(import_module("uvloop").run(rate_of_awaited_calls(side, os.urandom(1 << 20))), "call/s")]


def python_task_128MiB(side: str) -> Samples:
    numpy = import_module("numpy")
    array = numpy.ones(ARRAY_BYTES // 8)
    if side == "numpy":
        copy = array.copy()
        rate = rounds_per_second(lambda: (numpy.copyto(copy, array), copy.sum()))
        return [sample(rate * ARRAY_BYTES / 1e9, "GB/s")]
    ray = start(side)
    total = remote(ray, lambda array: float(array.sum()))

    def one_round() -> None:
        assert ray.get(total.remote(ray.put(array))) == len(array)

    return [sample(rounds_per_second(one_round) * ARRAY_BYTES / 1e9, "GB/s")]


def python_generator_items(side: str) -> Samples:
    ray, items = start(side), 2_000
    # Ray calls `send`, which the iterator of a range lacks.
    numbers = remote(ray, lambda: (yield from (n for n in range(items))))

    def one_round() -> None:
        assert [ray.get(ref) for ref in numbers.remote()] == list(range(items))

    return [sample(rounds_per_second(one_round) * items, "msg/s")]


def python_put_get(side: str) -> Samples:
    ray, value = start(side), os.urandom(VALUE_BYTES)

    def one_round() -> None:
        assert ray.get(ray.put(value)) == value

    return [sample(rounds_per_second(one_round), "put/s")]


def python_nested_tasks(side: str) -> Samples:
    """Measures the time of the first `fib(7)`, which starts processes, and the rate of its 41 tasks later."""
    ray = start(side)
    fib: Any = remote(ray, lambda n: n if n < 2 else sum(ray.get([fib.remote(n - 1), fib.remote(n - 2)])))

    def one_round() -> None:
        assert ray.get(fib.remote(7)) == 13

    began = perf_counter()
    one_round()
    first = sample((perf_counter() - began) * 1e3, "ms")
    return [first, sample(rounds_per_second(one_round) * 41, "task/s")]


def python_actor_start(side: str, library: str = "numpy") -> Samples:
    ray = start(side)
    importer = remote(ray, Importer)

    def one_round() -> None:
        actor = importer.remote(library)
        assert ray.get(actor.total.remote()) == 7

    # Ray has started a process for each core in advance.
    for _ in range(CORES):
        one_round()
    return [sample(1e3 / rounds_per_second(one_round), "ms")]


def python_actor_start_pandas(side: str) -> Samples:
    return python_actor_start(side, "pandas")


def python_actor_restart(side: str) -> Samples:
    ray = start(side)
    actor = remote(ray, Importer, max_restarts=-1).remote("pandas")

    def restart_ms() -> float:
        old = new = ray.get(actor.process.remote())
        began = perf_counter()
        os.kill(old, signal.SIGKILL)
        while new == old:
            with suppress(ray.exceptions.RayActorError):
                new = ray.get(actor.process.remote())
        return (perf_counter() - began) * 1e3

    return [sample(statistics.median(restart_ms() for _ in range(RESTARTS)), "ms")]


def python_wait_loop(side: str) -> Samples:
    ray = start(side)
    noop = remote(ray, identity)

    def one_round(tasks: int) -> None:
        rest, total = [noop.remote(n) for n in range(tasks)], 0
        while rest:
            (ready,), rest = ray.wait(rest)
            total += ray.get(ready)
        assert total == sum(range(tasks))

    return [sample(rounds_per_second(partial(one_round, n)) * n, "task/s", refs=n) for n in (1_000, 5_000)]


class Importer:
    def __init__(self, library: str) -> None:
        self.numbers = import_module(library).array([3, 4])

    def total(self) -> int:
        return int(self.numbers.sum())

    def process(self) -> int:
        return os.getpid()


def serve_counter(pipe: Any) -> None:
    counter = Counter()
    while True:
        pipe.send(getattr(counter, pipe.recv())())


def rate_of_many_tasks(tasks: Tasks) -> float:
    numbers = list(range(AT_ONCE))

    def one_round() -> None:
        assert tasks.many(numbers) == numbers

    return rounds_per_second(one_round) * AT_ONCE


def rate_of_single_tasks(tasks: Tasks) -> float:
    def one_round() -> None:
        assert tasks.one(7) == 7

    return rounds_per_second(one_round)


def rate_of_many_calls(ray: Any, counter: Any) -> float:
    def one_round() -> None:
        counts = ray.get([counter.add.remote() for _ in range(AT_ONCE)])
        assert counts == list(range(counts[0], counts[0] + AT_ONCE))

    return rounds_per_second(one_round) * AT_ONCE


def rate_of_single_calls(send: Callable[[], Any], receive: Callable[[Any], Any]) -> float:
    counts = count(1)

    def one_round() -> None:
        assert receive(send()) == next(counts)

    return rounds_per_second(one_round)


async def rate_of_awaited_calls(side: str, data: bytes) -> float:
    take, counts = await awaited_method(side), count(1)

    async def rate(seconds: float) -> float:
        began, calls = perf_counter(), 0
        while perf_counter() - began < seconds:
            assert await take(data) == (next(counts), len(data))
            calls += 1
        return calls / (perf_counter() - began)

    # The first call waits for the actor's process.
    assert await take(data) == (next(counts), len(data))
    await rate(WARM_UP_SECONDS)
    return await rate(SECONDS)


def rounds_per_second(one_round: Callable[[], Any]) -> float:
    def rate(seconds: float) -> float:
        began, rounds = perf_counter(), 0
        while perf_counter() - began < seconds:
            one_round()
            rounds += 1
        return rounds / (perf_counter() - began)

    rate(WARM_UP_SECONDS)
    return rate(SECONDS)


def sample(value: float, unit: str, **of: int) -> dict[str, Any]:
    return {"value": value, "unit": unit, **of}


def main(side: str, bench: str) -> None:
    if "RIVALS_ISOLATED" not in os.environ:
        sys.exit("error: the rivals must not reach a network; run this through benches/rivals/isolated")
    # Rivals log to standard output, which is reserved for the samples.
    samples = os.dup(1)
    os.dup2(2, 1)
    # In another folder, Mobula might find a cluster to join.
    os.chdir(tempfile.gettempdir())
    os.write(samples, json.dumps(globals()[bench](side)).encode() + b"\n")
    # The namespace ends the side's processes, which saves seconds in each turn.
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
