"""What the benches in Python do, done with an actor of Ray: `ray_side.py BENCH [--tiny]`."""

import json
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

import numpy

# Ray reads this when it is imported, and then does not search for an address beyond loopback.
os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
import ray

bench, is_tiny = sys.argv[1], "--tiny" in sys.argv
IN_FLIGHT = 256


@ray.remote(max_restarts=-1, max_task_retries=0)
class Echo:
    def echo(self, value):
        return value

    def process(self):
        return os.getpid()


def calls(echo, count):
    text = "x" * 64
    for _ in range(count // IN_FLIGHT):
        ray.get([echo.echo.remote(text) for _ in range(IN_FLIGHT)])
    return count // IN_FLIGHT * IN_FLIGHT


def calls_in_turn(echo, count):
    for _ in range(count):
        ray.get(echo.echo.remote("x" * 64))
    return count


def batches(echo, count):
    batch = numpy.ones(1 << 18, "<f4")
    for _ in range(count // 4):
        for answer in ray.get([echo.echo.remote(batch) for _ in range(4)]):
            assert answer[-1] == 1
    return count // 4 * 4


def restart_ms(echo):
    process = ray.get(echo.process.remote())
    began = time.perf_counter()
    os.kill(process, signal.SIGKILL)
    while True:
        try:
            if ray.get(echo.process.remote()) != process:
                return (time.perf_counter() - began) * 1e3
        except ray.exceptions.RayError:
            pass


def per_second(run, count):
    run(echo, count // 10)
    began = time.perf_counter()
    return run(echo, count) / (time.perf_counter() - began)


# Ray logs to standard output, which is reserved for the samples.
samples = os.dup(1)
os.dup2(2, 1)
# Without this file, Ray asks the metadata services of clouds even with its telemetry off.
home = tempfile.TemporaryDirectory()
Path(home.name, "ray_bootstrap_config.yaml").write_text("{}")
os.environ.update(HOME=home.name, RAY_USAGE_STATS_ENABLED="0")
ray.init(num_cpus=os.cpu_count(), include_dashboard=False, log_to_driver=False, logging_level="ERROR",
         _node_ip_address="127.0.0.1")
echo = Echo.remote()
ray.get(echo.process.remote())
if bench == "python_call":
    value, unit = per_second(calls, 2_560 if is_tiny else 25_600), "call/s"
elif bench == "python_call_sync":
    value, unit = per_second(calls_in_turn, 100 if is_tiny else 5_000), "call/s"
elif bench == "python_batch_1MiB":
    value, unit = per_second(batches, 40 if is_tiny else 1_000) * (1 << 20) / 1e9, "GB/s"
else:
    value, unit = statistics.median(restart_ms(echo) for _ in range(1 if is_tiny else 5)), "ms"
os.write(samples, json.dumps([{"value": value, "unit": unit}]).encode())
ray.shutdown()
