"""Dask's collections on `mobula.dask.get`."""

import io
import os
import re
from contextlib import redirect_stderr
from operator import add
from unittest import mock

import dask
import dask.array
import dask.bag
import dask.dataframe
import mobula.dask
import numpy
import pandas
from dask.callbacks import Callback
from mobula._runtime.memory import SharedMemory

from support import WithNode, eventually, get


class Dask(WithNode):
    def setUp(self):
        super().setUp()
        setting = dask.config.set(scheduler=mobula.dask.get)
        self.addCleanup(setting.__exit__, None, None, None)

    def test_a_plain_graph_gives_results_in_the_shape_of_its_keys(self):
        graph = {"a": 1, "b": (add, "a", 10), "c": "b", "d": (sum, ["a", "b", "c"]), "e": (list, [])}
        self.assertEqual(mobula.dask.get(graph, "d"), 23)
        self.assertEqual(mobula.dask.get(graph, ["a", ["c", "e"]]), (1, (11, [])))

    def test_delayed_calls_run_in_workers_with_their_options(self):
        devices, pid = dask.delayed(os.getenv)("CUDA_VISIBLE_DEVICES"), dask.delayed(os.getpid)()
        with dask.config.set(scheduler="sync"):
            devices, pid = dask.compute(devices, pid, scheduler=mobula.dask.get, gpus=1, num_workers=1)
        self.assertTrue(devices)
        self.assertNotEqual(pid, os.getpid())
        self.assertRaisesRegex(TypeError, "unknown option `gpu`", dask.delayed(abs)(1).compute, gpu=1)

    def test_annotations_that_ask_something_of_the_scheduler_are_reported_once(self):
        with dask.annotate(resources={"GPU": 1}, colour="red"):
            array = dask.array.ones(2) + 1
        with redirect_stderr(io.StringIO()) as notes:
            self.assertEqual([array.sum().compute() for _ in range(2)], [4, 4])
            with dask.annotate(retries=2):
                mobula.dask.get({"a": 1}, "a")
        self.assertEqual(re.findall(r"annotate\((\w+)", notes.getvalue()), ["resources", "retries"])

    def test_arrays_equal_those_of_numpy_and_can_be_written(self):
        numbers = numpy.random.default_rng(1).random((400, 400))
        array = dask.array.from_array(numbers, chunks=200).persist()
        result = (array @ array.T - array.mean(axis=0)).rechunk(150).compute()
        numpy.testing.assert_allclose(result, numbers @ numbers.T - numbers.mean(axis=0))
        self.assertTrue(result.flags.writeable)

    def test_intermediate_results_stay_in_the_cluster_and_are_freed(self):
        # These are 200 MB, which is more than the store has.
        chunks = dask.array.ones(25_000_000, chunks=500_000)
        disk_bytes = []
        watch = Callback(posttask=lambda *_: disk_bytes.append(mobula.status()["store"]["disk_bytes"]))
        with watch, mock.patch.object(SharedMemory, "view", side_effect=AssertionError("read by the driver")):
            self.assertEqual(chunks.sum().compute(optimize_graph=False), 25_000_000)
        self.assertGreater(len(disk_bytes), 100)
        self.assertEqual(max(disk_bytes), 0)

    def test_bags_are_grouped_across_workers(self):
        words = dask.bag.from_sequence([f"word{n % 7}" for n in range(70)], npartitions=4)
        groups = words.map(str.upper).groupby(lambda word: word).map(lambda pair: (pair[0], len(pair[1])))
        self.assertEqual(sorted(groups.compute()), [(f"WORD{n}", 10) for n in range(7)])

    def test_data_frames_are_shuffled_and_joined_as_by_pandas(self):
        rows = pandas.DataFrame({"city": numpy.arange(60_000) % 11, "amount": numpy.arange(60_000)[::-1]})
        frame = dask.dataframe.from_pandas(rows, npartitions=3)
        joined = frame.merge(frame.rename(columns={"city": "other"}), on="amount")
        totals, ordered = dask.compute(joined.groupby("other").amount.sum(), frame.sort_values("amount"))
        self.assertEqual(totals.to_dict(), rows.groupby("city").amount.sum().to_dict())
        pandas.testing.assert_frame_equal(ordered, rows.sort_values("amount"))

    def test_a_shuffle_through_local_files_is_refused(self):
        frame = dask.dataframe.from_dict({"city": range(10)}, npartitions=2)
        numbers = dask.bag.range(10, npartitions=2)
        for shuffled in [frame.shuffle("city", shuffle_method="disk"), numbers.groupby(bool, shuffle="disk")]:
            self.assertRaisesRegex(mobula.MobulaError, 'use the method "tasks"', shuffled.compute)

    def test_a_store_to_the_memory_of_the_driver_is_refused_and_one_to_files_is_not(self):
        class Files:
            def __init__(self, folder):
                self.folder = folder

            def __setitem__(self, index, chunk):
                (self.folder / f"from-{index[0].start}").write_text(str(chunk.tolist()))

        numbers = dask.array.arange(4, chunks=2)
        with self.assertRaisesRegex(mobula.MobulaError, "cannot fill a numpy array"):
            numbers.store(numpy.zeros(4), lock=False)
        numbers.store(Files(self.folder), lock=False)
        self.assertEqual([it.read_text() for it in sorted(self.folder.glob("from-*"))], ["[0, 1]", "[2, 3]"])

    def test_the_first_error_is_raised_and_the_other_tasks_are_cancelled(self):
        began, interrupted = self.folder / "began", self.folder / "interrupted"

        def wait():
            try:
                began.touch()
                eventually(lambda: False)
            except KeyboardInterrupt:
                interrupted.touch()

        def fail():
            eventually(began.exists)
            raise KeyError("missing")

        self.assertRaisesRegex(KeyError, "missing", dask.compute, dask.delayed(wait)(), dask.delayed(fail)())
        eventually(interrupted.exists)

    def test_a_task_with_all_cores_can_compute_a_graph(self):
        compute = mobula.task(lambda graph: mobula.dask.get(graph, "a"), cpus=2)
        self.assertEqual(get(compute.remote({"a": (add, 1, 2)})), 3)
