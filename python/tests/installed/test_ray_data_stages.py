"""Ray's contract for a stage of `ray.data`. `tests/ray_programs/data_comparison` checks it beside Ray."""

import os
from concurrent.futures import ThreadPoolExecutor

import numpy as np
from mobula import ray
from mobula.data import PipelineError
from mobula.ray import data
from mobula.ray.cluster_utils import Cluster
from mobula.ray.exceptions import RayTaskError

from support import TestCase


def values(rows):
    return [value for row in rows.take_all() for value in row.values()]


def is_first(marker):
    try:
        marker.touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


class OneNode(TestCase):
    @classmethod
    def setUpClass(cls):
        ray.init("local", num_cpus=2, resources={"model": 2}, runtime_env={"env_vars": {"SCORE_LIMIT": "90"}})
        cls.addClassCleanup(ray.shutdown)

    def test_batches_are_whole(self):
        def sizes(rows, **options):
            return values(rows.map_batches(lambda batch: {"size": [len(batch["id"])]}, **options))

        rows = data.range(1000, override_num_blocks=1)
        self.assertEqual((sizes(rows), sizes(rows, batch_size=1000)), ([1000], [1000]))
        self.assertEqual(sizes(rows.filter(lambda row: row["id"] % 4 == 0), batch_size=64), [64, 64, 64, 58])
        self.assertEqual(sizes(data.range(1000, override_num_blocks=10), batch_size=1000), [1000])

    def test_an_exception_ends_the_job_but_a_death_is_retried(self):
        folder = self.folder

        def raises_once(batch):
            if is_first(folder / "raised"):
                raise KeyError("duplicate")
            return batch

        class DiesOnce:
            def __call__(self, batch):
                return os._exit(1) if is_first(folder / "died") else batch

        with self.assertRaisesRegex(KeyError, "duplicate") as caught:
            data.range(9).map_batches(raises_once).count()
        self.assertIsInstance(caught.exception, RayTaskError)
        self.assertIsInstance(caught.exception, PipelineError)
        for function in DiesOnce, DiesOnce():
            self.assertEqual(values(data.range(9).map_batches(function)), [*range(9)])
            (folder / "died").unlink()

    def test_a_stage_runs_in_the_session_of_its_program(self):
        @ray.remote
        class Shop:
            def answer(self):
                return "open"

        handle, reference = Shop.options(name="shop").remote(), ray.put("model")

        def look(row):
            answers = ray.get([handle.answer.remote(), ray.get_actor("shop").answer.remote(), reference])
            return {"seen": [os.environ["SCORE_LIMIT"], *answers]}

        self.assertEqual(values(data.range(1).map(look)), [["90", "open", "open", "model"]])

    def test_stages_and_epochs_that_need_the_same_resource_all_get_their_turn(self):
        class Model:
            def __call__(self, batch):
                return {"id": batch["id"], "wide": np.zeros((len(batch["id"]), 1 << 20), "uint8")}

        rows = data.range(100, override_num_blocks=20)
        for _ in range(2):
            rows = rows.map_batches(Model, resources={"model": 1})
        self.assertEqual(rows.count(), 100)

        def first_ids(shard):
            return [next(iter(shard.iter_rows()))["id"] for _ in range(2)]

        with ThreadPoolExecutor() as threads:
            self.assertEqual(list(threads.map(first_ids, rows.streaming_split(2))), [[0, 0], [10, 10]])

    def test_a_program_has_its_own_source_and_sink(self):
        class Squares(data.Datasource):
            def get_read_tasks(self, parallelism):
                metadata = data.block.BlockMetadata(num_rows=1)
                return [data.ReadTask(lambda it=it: [{"n": [it * it]}], metadata) for it in range(4)]

        class Total(data.Datasink):
            def write(self, blocks, ctx):
                return sum(sum(block["n"].to_pylist()) for block in blocks)

            def on_write_complete(self, write_result):
                self.result = write_result.num_rows, sum(write_result.write_returns)

        data.read_datasource(Squares()).zip(data.range(4)).write_datasink(sink := Total())
        self.assertEqual(sink.result, (4, 14))


class SeveralNodes(TestCase):
    def test_a_loop_goes_on_while_nodes_join_drain_and_die(self):
        cluster = Cluster()
        self.addCleanup(cluster.shutdown)
        _, drained, killed = (cluster.add_node(num_cpus=1) for _ in range(3))
        ray.init(cluster.address)
        self.addCleanup(ray.shutdown)
        cluster.wait_for_nodes()

        class Double:
            def __call__(self, batch):
                return {"id": 2 * batch["id"]}

        changes = {
            3: lambda: cluster.add_node(num_cpus=1),
            6: lambda: cluster.remove_node(drained),
            9: lambda: cluster.remove_node(killed, allow_graceful=False),
        }
        # Blocks of this size stay on the node that has computed them.
        rows = data.range(400_000, override_num_blocks=20).map(lambda row: row).sort("id", descending=True)
        seen = []
        doubled = rows.repartition(20).map_batches(Double, concurrency=2)
        for number, batch in enumerate(doubled.iter_batches(batch_size=20_000)):
            seen += batch["id"].tolist()
            changes.get(number, lambda: None)()
        self.assertTrue(seen == [*range(799_998, -1, -2)])
