"""Runs workflows on Temporal's development server.

The arguments are the SQLite file, the callers, the steps and the server's program. The port is fixed,
so this needs a network of its own.
"""

# mypy: disable-error-code="import-not-found, untyped-decorator"

import sys
from datetime import timedelta
from functools import partial

import uvloop
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from workflow_load import Load, arguments, once_ready, report, running

PORT = 7233
QUEUE = "rivals"
# SQLite's default, a rollback journal, is as durable but syncs several times for each commit.
PRAGMAS = ["journal_mode=WAL", "synchronous=FULL"]
SETTINGS = [
    "frontend.enableServerVersionCheck=false",
    # The worker then gets its next task in the server's answer, without a trip through the queue.
    "system.enableActivityEagerExecution=true",
    "system.enableEagerWorkflowStart=true",
    # With one worker, further partitions only forward tasks.
    "matching.numTaskqueueReadPartitions=1",
    "matching.numTaskqueueWritePartitions=1",
]


@activity.defn
async def add(count: int) -> int:
    return count + 1


@workflow.defn
class CountUp:
    @workflow.run
    async def run(self, steps: int) -> int:
        count = 0
        for _ in range(steps):
            # Local activities are less durable: all of them would be stored together, after the last one.
            count = await workflow.execute_activity(add, count, start_to_close_timeout=timedelta(minutes=1))
        return count


async def measure(load: Load) -> None:
    client = await once_ready(lambda: Client.connect(f"127.0.0.1:{PORT}"))

    async def run(id: str, steps: int) -> int:
        count: int = await client.execute_workflow(
            CountUp.run,
            steps,
            id=id,
            task_queue=QUEUE,
            request_eager_start=True,
            task_timeout=timedelta(minutes=1),
        )
        return count

    worker = Worker(
        client,
        task_queue=QUEUE,
        workflows=[CountUp],
        activities=[add],
        # The sandbox would import this file again for each workflow.
        workflow_runner=UnsandboxedWorkflowRunner(),
        max_concurrent_workflow_tasks=4 * load.callers,
        max_concurrent_activities=4 * load.callers,
    )
    async with worker:
        await report(partial(load.call, run))


def main() -> None:
    file, load = arguments()
    server = [
        *(
            sys.argv[4],
            "server",
            "start-dev",
            "--headless",
            "--ip=127.0.0.1",
            f"--port={PORT}",
        ),
        *("--disable-config-file", "--log-level=error", f"--db-filename={file}"),
        *(f"--sqlite-pragma={pragma}" for pragma in PRAGMAS),
        *(f"--dynamic-config-value={setting}" for setting in SETTINGS),
    ]
    with running(server, {}):
        uvloop.run(measure(load))


if __name__ == "__main__":
    main()
