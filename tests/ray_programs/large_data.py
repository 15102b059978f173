"""Maps, sorts and groups ten times the memory budget of three nodes, while one of them is killed.

    python tests/ray_programs/run.py large_data tests/ray_programs -s

The results must be those of DuckDB. The budget is the memory of the three object stores. The workers and
their libraries come on top of that, but none of them may hold a large part of the rows.
"""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import duckdb
import numpy as np
import psutil
import pyarrow as pa
import pyarrow.parquet
import pytest
import ray
from ray.cluster_utils import Cluster

NODES = 3
STORE_BYTES = 64 << 20
BUDGET_BYTES = NODES * STORE_BYTES
ROW_BYTES = 1024
FILE_ROWS = 8192
FILES = 10 * BUDGET_BYTES // (ROW_BYTES * FILE_ROWS)
POLL_INTERVAL_S = 0.2
MAPPED = "select id, shop, key, 2 * price as price, payload from read_parquet($source)"


@pytest.fixture
def cluster():
    started = Cluster()
    for _ in range(NODES):
        started.add_node(num_cpus=1, object_store_memory=STORE_BYTES)
    ray.init(started.address, object_store_memory=STORE_BYTES)
    yield started
    ray.shutdown()
    started.shutdown()


def test_a_job_beyond_the_memory_survives_the_death_of_a_node(cluster, tmp_path):
    write_input(tmp_path / "in")
    late, source = tmp_path / "late", {"source": f"{tmp_path}/in/*.parquet"}

    def double(batch):
        # By then, the node that dies has blocks that the sort needs.
        if batch["id"][0] >= FILES * FILE_ROWS // 2:
            late.touch()
        return {**batch, "price": 2 * batch["price"]}

    with watching(cluster, late) as samples:
        rows = ray.data.read_parquet(f"{tmp_path}/in").map_batches(double)
        rows.sort(["key", "id"]).write_parquet(f"{tmp_path}/out")
        totals = rows.groupby("shop").sum("price").take_all()
    shared, largest, total = map(max, zip(*samples))
    print(f"\nMiB: budget {BUDGET_BYTES >> 20}, objects {shared >> 20}, ", end="")
    print(f"largest process {largest >> 20}, all together {total >> 20}")

    assert len(cluster.list_all_nodes()) == NODES - 1
    columns = "id, shop, key, price, hash(payload) as payload"
    written = duckdb.execute(f"select {columns} from read_parquet(?)", [f"{tmp_path}/out/*.parquet"]).df()
    assert written.equals(duckdb.execute(f"select {columns} from ({MAPPED}) order by key, id", source).df())
    sums = duckdb.execute(f"select shop, sum(price) from ({MAPPED}) group by shop", source).fetchall()
    assert sorted((row["shop"], row["sum(price)"]) for row in totals) == sorted(sums)
    # A block that was spilled stays in memory while a task reads it.
    assert max(shared, largest) <= 3 * BUDGET_BYTES


def write_input(folder):
    folder.mkdir()
    for number in range(FILES):
        random = np.random.default_rng(number)
        columns = {name: random.integers(1000, size=FILE_ROWS) for name in ("shop", "key", "price")}
        columns["id"] = np.arange(FILE_ROWS) + number * FILE_ROWS
        columns["payload"] = [random.bytes(ROW_BYTES) for _ in range(FILE_ROWS)]
        pyarrow.parquet.write_table(pa.table(columns), folder / f"{number:04}.parquet", compression="none")


@contextmanager
def watching(cluster, marker):
    """Samples the memory, and kills a node once the marker exists."""
    samples, done = [], threading.Event()

    def watch():
        while not done.is_set():
            samples.append(memory())
            if marker.exists() and len(cluster.list_all_nodes()) == NODES:
                cluster.remove_node(cluster.list_all_nodes()[-1], allow_graceful=False)
            time.sleep(POLL_INTERVAL_S)

    with ThreadPoolExecutor() as threads:
        watcher = threads.submit(watch)
        try:
            yield samples
        finally:
            done.set()
            watcher.result()


def memory():
    """The bytes of the shared objects, of the largest process without those, and of everything."""
    shared, private = 0, []
    for process in [psutil.Process(), *psutil.Process().children(recursive=True)]:
        with suppress(OSError), open(f"/proc/{process.pid}/smaps_rollup") as lines:
            sizes = {it.split()[0]: int(it.split()[1]) << 10 for it in lines if it.startswith("Pss_")}
            shared += sizes.get("Pss_Shmem:", 0)
            private.append(sizes.get("Pss_Anon:", 0))
    return shared, max(private), shared + sum(private)
