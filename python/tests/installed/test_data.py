"""Pipelines from Python."""

import datetime
import json
import os
import re
import threading
import unittest

import mobula
import skips

from support import TestCase

if reason := skips.lacking(["pyarrow"]):
    raise unittest.SkipTest(reason)

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq


class Pipelines(TestCase):
    def setUp(self):
        super().setUp()
        table = pa.table({"id": range(300), "text": [f" Text {n} " for n in range(300)]})
        pq.write_table(table, self.folder / "in.parquet", compression="zstd", row_group_size=70)
        self.rows, self.out = mobula.read_parquet(self.folder / "*.parquet"), self.folder / "out"

    def test_functions_and_classes_receive_tables_and_bad_rows_are_set_aside(self):
        class Scaler:
            def __init__(self, factor):
                self.factor = factor

            def __call__(self, table):
                ids = table["id"].to_numpy()
                if 100 in ids:
                    raise ValueError("unlucky")
                if 200 in ids:
                    os._exit(3)
                return {"text": table["text"], "vector": ids[:, None] * [1, self.factor]}

        late = self.rows.map(lambda table: table.filter(pc.field("id") >= 100))
        clean = late.map(lambda table: table.set_column(1, "text", pc.utf8_trim_whitespace(table["text"])))
        report = clean.ask(Scaler, args=[3], replicas=(1, 2), rows=2).write_parquet(self.out)
        self.assertIn("198 rows, 2 bad in", str(report))
        expected = [{"text": f"Text {n}", "vector": [n, 3 * n]} for n in range(101, 300) if n != 200]
        self.assertEqual(pq.read_table(self.out).to_pylist(), expected)
        bad = [json.loads(line) for file in self.out.glob("bad/*") for line in file.read_text().splitlines()]
        self.assertEqual([row["row"] for row in bad], [101, 201])
        self.assertIn("ended with code 3", bad[1]["reason"])

    def test_a_column_that_starts_with_nulls_gets_the_type_of_later_values(self):
        labels = self.rows.map(lambda it: {"label": ["x" if n > 50 else None for n in it["id"].to_pylist()]})
        labels.write_parquet(self.out)
        self.assertEqual(pq.read_table(self.out)["label"].to_pylist(), [None] * 51 + ["x"] * 249)

    def test_mistakes_are_refused_before_anything_is_written(self):
        lock = threading.Lock()
        for function, message in [
            (lambda table: table.select(["title"]), "title"),
            (lambda table: None, "not NoneType"),
            (lambda table: {"label": "abc"}, "`label` is a single value"),
            (lambda table: lock, "cannot send"),
        ]:
            with self.assertRaisesRegex(mobula.PipelineError, message):
                self.rows.map(function).write_parquet(self.out)
            self.assertFalse(self.out.exists())

    def test_an_integer_that_a_column_of_floats_would_round_is_refused(self):
        pq.write_table(pa.table({"n": [0.5]}), self.folder / "in.parquet")
        pq.write_table(pa.table({"n": [2**53 + 1]}), self.folder / "more.parquet")
        with self.assertRaisesRegex(mobula.PipelineError, "too large for a float"):
            self.rows.write_parquet(self.out)

    @skips.unless_installed("pandas")
    def test_a_named_index_becomes_a_column(self):
        self.rows.map(lambda table: table.to_pandas().set_index("id")).write_parquet(self.out)
        self.assertEqual(pq.read_table(self.out)["id"].to_pylist(), list(range(300)))

    def test_a_query_is_a_source(self):
        (self.folder / "prices.csv").write_bytes(b"id;price\r\n7;1,5\r\n")
        query = "select text, price from texts join prices using (id)"
        mobula.sql(query, texts=self.rows, prices=mobula.read_csv(self.folder)).write_parquet(self.out)
        self.assertEqual(pq.read_table(self.out).to_pylist(), [{"text": " Text 7 ", "price": 1.5}])

    def test_a_killed_script_continues(self):
        source = """
            import os, time, mobula
            script = os.getpid()
            def step(table):
                if os.environ["KILL"] and 250 in table["id"].to_pylist():
                    os.kill(script, 9)
                    time.sleep(600)
                return table
            rows = mobula.read_parquet("in.parquet").map(step)
            print(rows.write_parquet("out", piece_rows=70, memory="32MiB").pieces_written)
        """
        self.assertEqual(self.run_program(source, KILL="yes", TMPDIR=str(self.folder)).returncode, -9)
        self.assertEqual(self.run_program(source, KILL="").stdout, "2\n")
        self.assertEqual(pq.read_table(self.out)["id"].to_pylist(), list(range(300)))

    def test_other_code_or_arguments_are_refused_and_the_same_ones_continue(self):
        source = """
            import dataclasses, os, re, mobula
            from random import choice
            FACTOR = int(os.environ["FACTOR"])
            @dataclasses.dataclass
            class Scale:
                words: set
                pattern = re.compile("a+")
                def __call__(self, table):
                    ids = [n for n in table["id"].to_pylist() if n not in {"x", "y", "z"}]
                    return {"id": [choice([FACTOR * n]) for n in ids]}
            rows = mobula.read_parquet("in.parquet").ask(Scale, args=[set(os.environ["WORDS"])])
            print(rows.write_parquet("out", piece_rows=70, OPTIONS).pieces_written)
        """

        def run(options="", text=source, factor="2", words="abcdef"):
            done = self.run_program(text.replace("OPTIONS", options), FACTOR=factor, WORDS=words)
            return done.stdout.strip() or done.stderr

        self.assertEqual(run(), "5")
        (self.out / "part-000004.parquet").unlink()
        for refusal in [run(factor="3"), run(words="a"), run(text=source.replace("* n", "+ n"))]:
            self.assertRegex(refusal, r"stage 1 \(Scale\) had the code .*`mix_versions`.*`overwrite`")
        self.assertEqual(run(text="\n\n" + source), "1")
        self.assertEqual(run("mix_versions=True", factor="3"), "0")
        self.assertEqual(run("overwrite=True", factor="3"), "5")
        self.assertEqual(pq.read_table(self.out)["id"].to_pylist(), list(range(0, 900, 3)))

    def test_a_job_that_continues_warns_about_a_replaced_file_that_a_stage_names(self):
        (self.folder / "models").mkdir()
        (self.folder / "models/weights").write_text("old")
        (self.folder / "newer").write_text("new")
        (self.folder / "steps.py").write_text("MODEL = 'models/weights'\ndef step(rows): return rows")
        source = """
            import os, pathlib, warnings, mobula, steps
            PATH = pathlib.Path("models", "weights")
            class Model:
                def __init__(self, folder): pass
                def __call__(self, rows): return rows
            def logged(rows):
                print("a batch", file=open("log", "a"))
                return rows
            rows = mobula.read_parquet("in.parquet")
            jobs = {
                "constant": rows.map(lambda it: os.stat("models/weights") and it),
                "variable": rows.map(lambda it: PATH.stat() and it),
                "argument": rows.ask(Model, args=["models"]),
                "module": rows.map(steps.step),
                "stated": rows.map(steps.step, version="1"),
                "log": rows.map(logged),
            }
            def warned(name, **options):
                with warnings.catch_warnings(record=True) as caught:
                    warnings.simplefilter("always", mobula.PipelineWarning)
                    jobs[name].write_parquet(f"out-{name}", **options)
                return any(str(it.message).startswith("models/weights has changed") for it in caught)
            warnings.simplefilter("error", mobula.PipelineWarning)
            for name in [*jobs, "constant", "log"]:
                jobs[name].write_parquet(f"out-{name}")
            os.replace("newer", "models/weights")
            print(*filter(warned, jobs), warned("constant", overwrite=True), warned("constant"))
        """
        done = self.run_program(source)
        self.assertEqual(done.stdout, "constant variable argument module False False\n", done.stderr)

    def test_an_edit_in_a_module_that_a_stage_imports_is_noticed(self):
        (self.folder / "steps.py").write_text("from limits import COUNT\ndef step(rows): return rows[:COUNT]")
        source = "import mobula, steps; mobula.read_parquet('in.*').map(steps.step).write_parquet('out')"
        for count, message in [(1, "^$"), (1, "^$"), (20, "had the code")]:
            (self.folder / "limits.py").write_text(f"COUNT = {count}")
            self.assertRegex(self.run_program(source).stderr, message)

    def test_an_edit_in_a_module_that_a_stage_imports_late_is_noticed(self):
        source = """
            import mobula
            def step(rows):
                import rates
                return rows[: rates.COUNT]
            mobula.read_parquet("in.*").map(step).write_parquet("out")
        """

        def errors(count):
            (self.folder / "rates.py").write_text(f"COUNT = {count}")
            return self.run_program(source).stderr

        self.assertEqual([errors(1), errors(1)], ["", ""])
        self.assertIn("had the code", errors(20))
        # Up to release 0.5.0, a plan had only the first part of the version.
        plan = self.out / "_plan.json"
        plan.write_text(re.sub(r" with the imports \w+", "", plan.read_text()))
        self.assertEqual(errors(1), "")

    def test_a_stated_version_replaces_that_of_its_function_only(self):
        def run(start, count, version):
            first = self.rows.map(lambda table: table if start else None, version=version)
            return first.map(lambda table: table[:count]).write_parquet(self.out).pieces_written

        self.assertEqual([run(1, 1, "a"), run(2, 1, "a")], [1, 0])
        for arguments in [(1, 1, "b"), (1, 2, "a")]:
            self.assertRaisesRegex(mobula.PipelineError, "had the code", run, *arguments)

    def test_tensors_keep_their_shape(self):
        import numpy as np

        def masks(table):
            ragged = [np.ones((n % 2 + 1, 2), "int8") for n in table["id"].to_pylist()]
            return {"mask": np.ones((len(table), 2, 3), "float32"), "boxes": ragged}

        self.rows.map(masks).write_parquet(self.out)
        result = pq.read_table(self.out)
        self.assertEqual(result["mask"].combine_chunks().to_numpy_ndarray().shape, (300, 2, 3))
        self.assertEqual(result["boxes"].to_pylist()[:2], [[[1, 1]], [[1, 1], [1, 1]]])
        with self.assertRaisesRegex(mobula.PipelineError, "the column `odd` cannot be stored"):
            self.rows.map(lambda table: {"odd": [1, "a"]}).write_parquet(self.out, overwrite=True)

    def test_times_are_read_and_written_as_times(self):
        end, noon = datetime.datetime(9999, 12, 31), datetime.time(12)
        spark = pa.table({"id": [1], "until": [end], "all": [{"ends": [end]}]})
        pq.write_table(spark, self.folder / "in.parquet", flavor="spark", store_schema=False)
        coarse = {
            "second": pa.array([end], pa.timestamp("s")),
            "day": pa.array([[end.date()]], pa.list_(pa.date64())),
            "noon": pa.array([noon], pa.time32("s")),
        }
        self.rows.map(lambda table: {**table.to_pydict(), **coarse}).write_parquet(self.out)
        expected = {**spark.to_pylist()[0], "second": end, "day": [end.date()], "noon": noon}
        self.assertEqual(pq.read_table(self.out).to_pylist(), [expected])

    def test_a_page_with_a_wrong_checksum_ends_the_job(self):
        file = self.folder / "in.parquet"
        pq.write_table(pa.table({"n": range(999)}), file, write_page_checksum=True, compression="none")
        file.write_bytes(file.read_bytes().replace((500).to_bytes(8, "little"), (501).to_bytes(8, "little")))
        with self.assertRaisesRegex(mobula.PipelineError, r"in\.parquet.*checksum"):
            self.rows.write_parquet(self.out)

    def test_the_metadata_that_all_files_share_is_kept(self):
        for name in ["in", "more"]:
            table = pa.table({"label": [1]}, metadata={"huggingface": "{}", "source": name})
            pq.write_table(table, self.folder / f"{name}.parquet")
        self.rows.write_parquet(self.out)
        self.assertEqual(pq.read_table(self.out).schema.metadata, {b"huggingface": b"{}"})

    @skips.unless_installed("pandas")
    def test_pandas_reads_back_its_index_and_its_types(self):
        import pandas as pd

        frame = pd.DataFrame({"user": pd.array([2**60 + 1, None], "Int64")}, pd.Index(["a", "b"], name="key"))
        frame.to_parquet(self.folder / "in.parquet")
        self.rows.write_parquet(self.out, piece_rows=1)
        pd.testing.assert_frame_equal(pd.read_parquet(self.out), frame)

    def test_a_query_sees_the_columns_of_partitions(self):
        table = pa.table({"amount": [5, 6, 7], "year": [2023, 2024, 2024]})
        pq.write_to_dataset(table, self.folder / "sales", partition_cols=["year"])
        (self.folder / "sales" / "notes.txt").touch()
        query = mobula.sql("select sum(year) as years from t", t=mobula.read_parquet(self.folder / "sales"))
        self.assertEqual(query.write_parquet(self.out).left_out, [str(self.folder / "sales" / "notes.txt")])
        self.assertEqual(pq.read_table(self.out).to_pylist(), [{"years": 6071}])
