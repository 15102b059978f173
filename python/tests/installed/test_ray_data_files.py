"""The files that `ray.data` reads and writes."""

import logging
import os
import pickle
from fractions import Fraction
from urllib.request import Request, urlopen

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import skips
from mobula.data import PipelineError, PipelineWarning
from mobula.ray import data

from support import TestCase


class Files(TestCase):
    def test_texts_get_rays_types(self):
        for name in "year=2023/kind=007", "year=2024/kind=7":
            (self.folder / name).mkdir(parents=True)
            (self.folder / name / "a.csv").write_text("account,day\n00417,02/13/2024\n")
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        paths = ["year=2024/kind=7/a.csv", "year=2023/kind=007"]
        rays = data.read_csv(paths)
        os.chdir("year=2023")
        self.assertEqual(rays.take(1), [{"account": 417, "day": "02/13/2024", "year": "2024", "kind": "7"}])

    def test_a_file_that_is_missing_or_left_out_is_reported(self):
        self.assertRaises(FileNotFoundError, data.read_json, self.folder / "a.json")
        for name in "a.json", "a.json.1":
            (self.folder / name).write_text('{"z": 1, "a": 2}\n')
        with self.assertWarnsRegex(PipelineWarning, "a.json.1"):
            rows = data.read_json(self.folder)
        self.assertEqual((rows.count(), rows.columns()), (1, ["z", "a"]))

    def test_a_subfolder_hides_only_markers_and_gives_its_columns_beside_a_schema(self):
        (self.folder / "k=a").mkdir()
        for name in "_top.parquet", "k=a/_DSC1.parquet", "k=a/.draft.parquet", "k=a/_SUCCESS":
            pq.write_table(pa.table({"v": [1]}), self.folder / name)
        rows = data.read_parquet(self.folder, schema=pa.schema({"v": pa.float64()}), include_paths=True)
        self.assertEqual(rows.take(), [{"v": 1.0, "k": "a", "path": str(self.folder / "k=a/_DSC1.parquet")}])

    def test_tensors_keep_their_shapes(self):
        rows = [{"fixed": np.full((2, 3), it), "ragged": np.ones((it, 2), "uint8")} for it in (1, 2)]
        data.from_items(rows, override_num_blocks=1).write_parquet(self.folder / "out")
        batch = data.read_parquet(self.folder / "out").take_batch()
        self.assertEqual(batch["fixed"].tolist(), [row["fixed"].tolist() for row in rows])
        self.assertEqual([it.shape for it in batch["ragged"]], [(1, 2), (2, 2)])

    def test_no_file_holds_pickles(self):
        objects = data.from_items([Fraction(1, 2)]).map(lambda row: row)
        self.assertEqual(objects.take(), [{"item": Fraction(1, 2)}])
        self.assertRaisesRegex(PipelineError, "pickled objects", objects.write_parquet, self.folder / "out")
        for kind in pa.binary(), pa.large_binary():
            column = pa.array([(pickle.dumps(1),)], pa.struct({"pickled_object": kind}))
            pq.write_table(pa.table({"item": column}), file := self.folder / "a.parquet")
            self.assertRaisesRegex(PipelineError, "pickled objects", data.read_parquet(file).take)

    @skips.unless_installed("moto", "flask_cors")
    def test_rows_are_written_to_s3_and_a_failed_write_changes_nothing(self):
        from moto.server import ThreadedMotoServer

        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        store = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
        store.start()
        self.addCleanup(store.stop)
        endpoint = "http://{}:{}".format(*store.get_host_and_port())
        urlopen(Request(f"{endpoint}/lake", method="PUT")).close()
        source = """
            from mobula.ray import data

            rows = data.range(4, override_num_blocks=4)
            for mode in "append", "overwrite", "append":
                rows.write_parquet("s3://lake/rows", mode=mode)
            try:
                rows.map(lambda row: {"id": 1 // (3 - row["id"])}).write_parquet("s3://lake/rows")
            except ZeroDivisionError:
                print(sorted(row["id"] for row in data.read_parquet("s3://lake/rows").take_all()))
        """
        keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        done = self.run_program(
            source, **keys, AWS_ENDPOINT_URL_S3=endpoint, AWS_EC2_METADATA_DISABLED="true"
        )
        self.assertEqual(done.stdout, "[0, 0, 1, 1, 2, 2, 3, 3]\n", done.stderr)
