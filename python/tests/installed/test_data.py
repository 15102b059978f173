"""Pipelines from Python."""

import json
import os
import threading
import unittest
from importlib.util import find_spec

import mobula
from support import TestCase

if not find_spec("pyarrow"):
    raise unittest.SkipTest("needs pyarrow")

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

    @unittest.skipUnless(find_spec("pandas"), "needs pandas")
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
