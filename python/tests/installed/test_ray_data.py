"""`ray.data`. `MOBULA_CHAINS` sets the seeds of the generated chains of calls, as in `500` or `100:200`."""

import decimal
import operator
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import cloudpickle
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import ray_data_chains
from mobula.data import PipelineError, PipelineWarning
from mobula.ray import data
from mobula.ray.data.aggregate import AggregateFn, Count, Std
from PIL import Image

from support import TestCase

SEEDS = range(*map(int, os.environ.get("MOBULA_CHAINS", "6").split(":")))
# The seeds that this divides are written by a program that is killed.
KILLED_EVERY = 5


def write_in_two_runs(seed, folder):
    """Kills the first run once it has made some files, unless it is done by then."""
    command = [sys.executable, ray_data_chains.__file__, str(seed), folder]
    wanted, seen = random.Random(seed).randint(1, 8), set()
    with subprocess.Popen(command) as first:
        while first.poll() is None and len(seen) < wanted:
            seen.update(os.path.join(at, name) for at, _, names in os.walk(folder / "out") for name in names)
            time.sleep(0.002)
        first.kill()
    assert first.returncode in (0, -9)
    if list((folder / "out").glob(".*")):
        subprocess.run(command, check=True)
        return True
    return False


class Chains(TestCase):
    def test_generated_chains_of_calls_agree_with_pandas(self):
        continued = 0
        for seed in SEEDS:
            (folder := self.folder / str(seed)).mkdir()
            calls, make, expected = ray_data_chains.chain(seed, folder)
            with self.subTest(seed=seed, calls=calls):
                if seed % KILLED_EVERY:
                    rows = make().take_all()
                else:
                    continued += write_in_two_runs(seed, folder)
                    files = sorted((folder / "out").iterdir())
                    rows = [row for file in files for row in pq.read_table(file).to_pylist()]
                self.assertEqual(len(rows), len(expected))
                for row, wanted in zip(rows, expected):
                    self.assertEqual(row, wanted)
        print(f"{len(SEEDS)} chains, of which {continued} were killed and continued", file=sys.stderr)


class Datasets(TestCase):
    def test_a_killed_write_continues_after_its_finished_steps_unless_it_differs_or_overwrites(self):
        source = """
            import os, time
            from mobula.ray import data

            def noted(row):
                with open("calls", "a") as file:
                    file.write(".")
                return {"id": row["id"] * FACTOR}

            def fatal(row):
                if "KILLS" in os.environ:
                    os.kill(int(os.environ["DRIVER"]), 9)
                    time.sleep(1)
                return row

            os.environ["DRIVER"] = str(os.getpid())
            data.range(3).map(noted).sort("id", descending=True).map(fatal).write_parquet("out", mode=MODE)
        """

        def run(factor, mode, **variables):
            (calls := self.folder / "calls").write_text("")
            done = self.run_program(source.replace("FACTOR", factor).replace("MODE", repr(mode)), **variables)
            self.assertEqual(done.returncode, -9 if variables else 0, done.stderr)
            self.assertEqual("continues a killed one" in done.stderr, not calls.read_text())
            return bool(calls.read_text())

        self.assertEqual([run("2", "error", KILLS="1"), run("2", "error")], [True, False])
        self.assertEqual([run("3", "append", KILLS="1"), run("5", "append")], [True, True])
        self.assertEqual(sorted(pq.read_table(self.folder / "out")["id"].to_pylist()), [0, 0, 2, 4, 5, 10])
        self.assertEqual([run("7", "overwrite", KILLS="1"), run("7", "overwrite")], [True, True])
        self.assertEqual(list((self.folder / "out").glob(".*")), [])

    def test_a_join_has_the_columns_that_it_has_in_ray(self):
        left = data.from_items([{"id": 1, "v": "a"}, {"id": 2, "v": "b"}])
        right = data.from_items([{"key": 2, "v": "c"}, {"key": 3, "v": "d"}])
        orders = data.from_items([{"id": 7, "customer": 2}])
        ordered = left.join(orders, "inner", right_on=("customer",), right_suffix="_o")
        self.assertEqual(ordered.take(), [{"id": 2, "v": "b", "id_o": 7}])
        ordered = orders.join(
            left.limit(1), "right_outer", on=("customer",), right_on=("id",), left_suffix="_o"
        )
        self.assertEqual(ordered.take(), [{"id": 1, "v": "a", "id_o": None}])
        both = left.join(right, "full_outer", right_on=("key",), left_suffix="_l").to_pandas()
        self.assertEqual((both.columns.tolist(), both.id.tolist()), (["id", "v_l", "v"], [1, 2, 3]))
        self.assertEqual(left.join(right, "right_anti", right_on=("key",)).take(), [{"key": 3, "v": "d"}])
        self.assertRaisesRegex(PipelineError, "left_suffix", left.join(left, "inner").take)
        self.assertRaisesRegex(PipelineError, "key", left.join(left, "inner", on=("key",)).take)

    def test_values_pass_through_frames_and_what_rays_other_conversions_lose_is_reported(self):
        big = [2**60 + 1, None, 3]
        columns = {
            "big": big,
            "float": [0.5, None, float("inf")],
            "time": pa.array(big, pa.timestamp("ns", "Asia/Tokyo")),
            "money": pa.array([decimal.Decimal("1.5"), None, 2], pa.decimal128(9, 2)),
            "lists": [big, None, []],
            "struct": [{"id": it} for it in big],
        }
        rows = data.from_arrow(table := pa.table(columns))
        passed = rows.map_batches(lambda frame: frame, batch_format="pandas")
        self.assertEqual(passed.take_batch(batch_format="pyarrow").to_pydict(), table.to_pydict())
        self.assertWarnsRegex(PipelineWarning, "`big` are rounded", rows.take_batch)
        with self.assertWarnsRegex(PipelineWarning, "lose their zone"):
            times = data.from_items([pd.Timestamp("2024-02-01 09:00", tz="Asia/Tokyo")])
        self.assertEqual(times.take(), [{"item": pd.Timestamp("2024-02-01")}])

    def test_values_are_taken_as_they_are_at_the_handover(self):
        frame, array, row = pd.DataFrame({"v": [1]}), np.ones(1, int), {}
        datasets = [
            data.from_pandas(frame),
            data.from_numpy(array),
            data.from_items(row.update(v=it) or row for it in (1, 2)).limit(1),
        ]
        frame.loc[0, "v"] = array[0] = 9
        self.assertEqual([list(it.take()[0].values()) for it in datasets], [[1]] * 3)
        twice = datasets[0].map_batches(ray_data_chains.repeated, batch_format="pandas")
        self.assertEqual([it["v"] for it in twice.take()], [1, 2])

    def test_a_dataset_without_rows_adds_no_columns_to_a_union(self):
        emptied = data.range(1).filter(lambda row: False).map(lambda row: {"n": 1})
        self.assertEqual(emptied.union(data.from_items([]), data.from_items([{"n": 2}])).take(), [{"n": 2}])

    def test_a_copy_of_a_materialized_dataset_outlives_the_original(self):
        parts = data.from_items([Path("a"), Path("b"), None]).map(lambda row: row).split(2)
        copy = cloudpickle.dumps(parts[0])
        del parts
        self.assertEqual(cloudpickle.loads(copy).take(), [{"item": Path("a")}, {"item": Path("b")}])

    def test_arrays_stay_arrays_and_lists_stay_lists_whatever_their_shapes(self):
        for name, size in {"a": (4, 2), "b": (3, 5)}.items():
            Image.new("RGB", size, (size[0], 0, 0)).save(self.folder / f"{name}.png")

        def describe(row):
            corner = row["image"][0, 0]
            return {**row, "vector": corner + corner, "list": corner.tolist() + corner.tolist()}

        images = data.read_images(self.folder, include_paths=True)
        first, second = images.map_batches(lambda batch: batch, batch_size=1).map(describe).take_all()
        self.assertEqual((first["image"].shape, second["image"].shape), ((2, 4, 3), (5, 3, 3)))
        self.assertEqual((second["image"].dtype, second["path"]), (np.uint8, str(self.folder / "b.png")))
        self.assertEqual((second["vector"].tolist(), second["list"]), ([6, 0, 0], [3, 0, 0] * 2))
        stored = images.map(describe).sort("path", descending=True).materialize().take(1)[0]
        self.assertEqual((stored["image"].shape, stored["vector"].tolist()), ((5, 3, 3), [6, 0, 0]))
        resized = data.read_images(self.folder, size=(6, 8), mode="L").take_batch()
        self.assertEqual(resized["image"].shape, (2, 6, 8))

    def test_each_write_adds_files_and_a_failed_one_changes_nothing(self):
        rows = data.from_items([{"n": 1, "text": "=1+1"}, {"n": 2, "text": "b"}])
        with self.assertRaisesRegex(PipelineError, "ZeroDivisionError"):
            rows.map(lambda row: 1 // 0).write_parquet(self.folder / "out", mode="ignore")
        self.assertFalse((self.folder / "out").exists())
        for mode in "append", "overwrite", "append":
            rows.write_parquet(self.folder / "out", mode=mode)
        with self.assertRaisesRegex(PipelineError, "ZeroDivisionError"):
            rows.map(lambda row: {"n": 1 // (row["n"] - 2)}).write_parquet(
                self.folder / "out", mode="overwrite"
            )
        self.assertEqual(pq.read_table(self.folder / "out")["n"].to_pylist(), [1, 2, 1, 2])
        data.from_items([{"n": 2, "a": 0}, {"n": 3, "a": 0}]).write_parquet(
            self.folder / "parts", partition_cols=["n"]
        )
        rows.write_parquet(self.folder / "parts", partition_cols=["n"], mode="overwrite")
        self.assertEqual(data.read_parquet(self.folder / "parts").count(), 2)
        self.assertEqual(sorted(os.listdir(self.folder / "parts")), ["n=1", "n=2"])
        self.assertEqual(data.from_items([]).map(dict).take(), [])
        rows.write_csv(self.folder / "csv")
        rows.write_json(f"local://{self.folder}/json")
        read = data.read_csv([self.folder / "csv"] * 2).union(data.read_json(self.folder / "json"))
        self.assertEqual(read.take_all(), rows.take_all() * 3)

    def test_rows_are_aggregated_split_and_batched(self):
        rows = data.from_pandas(pd.DataFrame({"k": ["b", "a", "b", None], "v": [1, 2, 3, None]}))
        self.assertEqual((rows.sum("v"), rows.max(["v"]), rows.mean("v", False)), (6, 3, None))
        groups = rows.groupby("k").aggregate(Count(), Std("v", ddof=0, alias_name="spread"))
        self.assertEqual(
            [tuple(it.values()) for it in groups.take()], [("a", 1, 0), ("b", 2, 1), (None, 1, None)]
        )
        squares = AggregateFn(lambda key: 0, operator.add, "squares", lambda sum, row: sum + row["id"] ** 2)
        self.assertEqual(data.range(4, override_num_blocks=3).aggregate(squares), {"squares": 14})
        sizes = rows.groupby("k").map_groups(lambda frame: {"size": [len(frame)]})
        self.assertEqual([it["size"] for it in sizes.take()], [1, 2, 1])
        self.assertEqual(groups.columns(), ["k", "count()", "spread"])
        self.assertEqual(rows.map_batches(lambda batch: batch).max("v"), 3)
        self.assertEqual(data.from_items([True, False, True]).sum(), 2)
        self.assertRaisesRegex(PipelineError, "beyond 64 bits", data.from_items([2**62] * 2).sum)
        self.assertEqual((rows.unique("k"), rows.limit(0).sum("v")), (["b", "a", None], None))
        numbers = data.range(10)
        self.assertEqual([it.count() for it in numbers.split(3, equal=True)], [3, 3, 3])
        self.assertEqual([it.count() for it in numbers.repartition(10).split(4)], [3, 3, 2, 2])
        self.assertEqual([it.count() for it in numbers.train_test_split(0.25)], [7, 3])
        batches = numbers.iter_batches(batch_size=4, drop_last=True, local_shuffle_buffer_size=3)
        self.assertEqual([len(batch["id"]) for _ in range(2) for batch in batches], [4] * 4)

    def test_what_the_layer_lacks_is_refused(self):
        numbers = data.range(1)
        for name, use in {
            "batch_size": lambda: numbers.map(dict, batch_size=1),
            "meta_provider": lambda: data.read_csv("a.csv", meta_provider=object()),
            "keys": lambda: numbers.repartition(2, keys=["id"]),
            "max_errored_blocks": lambda: setattr(data.DataContext.get_current(), "max_errored_blocks", 1),
        }.items():
            self.assertRaisesRegex(NotImplementedError, name, use)
        self.assertRaisesRegex(AttributeError, "use `iter_batches`", lambda: numbers.iterator().to_tf)
        self.assertRaisesRegex(AttributeError, "scikit-learn", lambda: data.preprocessors)
