"""Runs workflows on Restate's Python SDK.

The arguments are a data folder, the callers, the steps and the server's program. The ports are fixed,
so this needs a network of its own.
"""

# mypy: disable-error-code="import-not-found, untyped-decorator"

import sys
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import restate
import uvloop
from workflow_load import Load, arguments, once_ready, report, running

FABRIC, INGRESS, ADMIN = "127.0.0.1:5122", "127.0.0.1:8080", "127.0.0.1:9070"
ENDPOINT_PORT = 9080

counter = restate.Workflow("count")


async def add(count: int) -> int:
    return count + 1


@counter.main(name="run")
async def count_up(context: restate.WorkflowContext, steps: int) -> int:
    # With the type at hand, the SDK does not inspect the function at each step.
    options = restate.RunOptions(type_hint=int)
    count = 0
    for _ in range(steps):
        count = await context.run_typed("add", add, options, count)
    return count


app = restate.app([counter])


async def measure(load: Load) -> None:
    async with aiohttp.ClientSession(raise_for_status=True) as session:

        async def post(url: str, body: object) -> Any:
            async with session.post(f"http://{url}", json=body) as response:
                return await response.json()

        async def run(id: str, steps: int) -> int:
            return int(await post(f"{INGRESS}/count/{id}/run", steps))

        await once_ready(lambda: post(f"{ADMIN}/deployments", {"uri": f"http://127.0.0.1:{ENDPOINT_PORT}"}))
        await once_ready(lambda: run("first", 1))
        await report(partial(load.call, run))


def main() -> None:
    folder, load = arguments()
    server = [
        *(
            sys.argv[4],
            "--no-logo",
            "--log-filter",
            "error,octocrab=off",
            "--base-dir",
            folder,
        ),
        *(
            "--default-num-partitions",
            "2",
            "--listen-mode",
            "tcp",
            "--bind-address",
            FABRIC,
        ),
        *("--bind-ip", "127.0.0.1", "--advertised-host", "127.0.0.1"),
    ]
    settings = {
        "RESTATE_DISABLE_TELEMETRY": "true",
        "RESTATE_ADMIN__BIND_ADDRESS": ADMIN,
        "RESTATE_INGRESS__BIND_ADDRESS": INGRESS,
    }
    # On HTTP/2 a workflow keeps one stream for all its steps, and is not replayed after each.
    endpoint = [
        *(
            sys.executable,
            "-m",
            "granian",
            "--interface=asgi",
            "--http=2",
            "--loop=uvloop",
            "--workers=2",
        ),
        *(
            "--host=127.0.0.1",
            f"--port={ENDPOINT_PORT}",
            "--log-level=error",
            "restate_steps:app",
        ),
    ]
    with (
        running(endpoint, {"PYTHONPATH": str(Path(__file__).parent)}),
        running(server, settings),
    ):
        uvloop.run(measure(load))


if __name__ == "__main__":
    main()
