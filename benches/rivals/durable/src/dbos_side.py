"""Runs workflows on DBOS. The arguments are the database, the callers and the steps."""

# mypy: disable-error-code="import-not-found, untyped-decorator"

import asyncio
import multiprocessing
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack

from dbos import DBOS
from workflow_load import Load, arguments, report

# DBOS runs inside its callers' process, which can use only one core.
PROCESSES = 2


# Plain functions are its cheaper kind of step: coroutines hand each query to a thread.
@DBOS.step()
def add(count: int) -> int:
    return count + 1


@DBOS.workflow()
def count_up(steps: int) -> int:
    count = 0
    for _ in range(steps):
        count = add(count)
    return count


def launch(database: str, name: str, callers: int) -> None:
    DBOS(
        config={
            "name": "rivals",
            "executor_id": name,
            # DBOS needs a user and a host in their usual places; the socket in the query prevails.
            "system_database_url": database.replace(":///", "://test@localhost/"),
            "sys_db_pool_size": callers,
            "enable_otlp": False,
            "log_level": "ERROR",
        }
    )
    DBOS.launch()


def call(load: Load, seconds: float) -> int:
    with ThreadPoolExecutor(load.callers) as threads:

        async def run(_id: str, steps: int) -> int:
            return await asyncio.wrap_future(threads.submit(count_up, steps))

        return asyncio.run(load.call(run, seconds))


def main() -> None:
    database, load = arguments()
    share = load._replace(callers=load.callers // PROCESSES)
    context = multiprocessing.get_context("spawn")
    with ExitStack() as stack:
        processes = [stack.enter_context(ProcessPoolExecutor(1, context)) for _ in range(PROCESSES)]
        for number, process in enumerate(processes):
            process.submit(launch, database, f"process-{number}", share.callers).result()
            stack.callback(process.submit, DBOS.destroy)

        async def call_for(seconds: float) -> int:
            calls = (asyncio.wrap_future(process.submit(call, share, seconds)) for process in processes)
            return sum(await asyncio.gather(*calls))

        asyncio.run(report(call_for))


if __name__ == "__main__":
    main()
