"""Unions, materialized results, and the short forms of queries, beside the same work in plain Python."""

import gc
import os
import random
import signal
import subprocess
import sys
import textwrap
import warnings
from pathlib import Path

import mobula
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from support import TestCase, eventually

SEEDS = range(int(os.environ.get("MOBULA_TEST_CHAINS", "2")))
# The names need quotes in SQL.
KEY, TEXT = "Key.1", 'the "text"'
SCHEMA = pa.schema({KEY: pa.int64(), TEXT: pa.string(), "n": pa.int64()})


def rows_of(pipeline, **options):
    return pipeline.to_arrow(**options).to_pylist()


def draw(rng):
    rows = [
        {
            KEY: rng.choice([None, *range(5)]),
            TEXT: rng.choice([None, "", "a", "B", "é"]),
            "n": rng.randrange(4),
        }
        for _ in range(rng.choice([0, 1, 30, 30]))
    ]
    return mobula.from_arrow(pa.Table.from_pylist(rows, SCHEMA)), rows


def by(rows, name, is_descending=False):
    present = sorted(
        (row for row in rows if row[name] is not None), key=lambda it: it[name], reverse=is_descending
    )
    return present + [row for row in rows if row[name] is None]


def sort(rng, pipeline, rows):
    flags = [rng.random() < 0.5 for _ in range(2)]
    return pipeline.sort([TEXT, KEY], flags), by(by(rows, KEY, flags[1]), TEXT, flags[0])


def unique(rng, pipeline, rows):
    keys, firsts = rng.choice([[], [KEY], [TEXT, "n"]]), {}
    for row in rows:
        firsts.setdefault(tuple(row[key] for key in keys or SCHEMA.names), row)
    return pipeline.unique(keys), list(firsts.values())


def group(rng, pipeline, rows):
    totals = {}
    for row in rows:
        totals[row[KEY], row[TEXT]] = totals.get((row[KEY], row[TEXT]), 0) + (row["n"] or 0)
    groups = [{KEY: key, TEXT: text, "n": total} for (key, text), total in totals.items()]
    return pipeline.group_by([KEY, TEXT], n="sum(coalesce(n, 0))"), by(by(groups, TEXT), KEY)


def join(rng, pipeline, rows):
    (other, others), how = draw(rng), rng.choice(["inner", "left", "right", "full", "semi", "anti"])

    def matches(row, candidates):
        return [it for it in candidates if it[KEY] == row[KEY] and it[KEY] is not None]

    def pair(left, right):
        return {KEY: (left or right)[KEY], TEXT: left and left[TEXT], "n": right and right["n"]}

    joined = pipeline.join(other, KEY, how=how)
    if how in ("semi", "anti"):
        return joined, [row for row in rows if bool(matches(row, others)) == (how == "semi")]
    if how == "right":
        pairs = [pair(left, right) for right in others for left in matches(right, rows) or [None]]
    else:
        pairs = [pair(row, it) for row in rows for it in matches(row, others) or [None] * (how != "inner")]
        pairs += [pair(None, right) for right in others if how == "full" and not matches(right, rows)]
    return joined.map(lambda it: it.select([KEY, TEXT, "n_right"]).rename_columns(SCHEMA.names)), pairs


def union(rng, pipeline, rows):
    other, others = draw(rng)
    return pipeline.union(other), rows + others


def keep_some(rng, pipeline, rows):
    return pipeline.filter(lambda row: row["n"] != 1), [row for row in rows if row["n"] != 1]


class Combining(TestCase):
    def test_generated_chains_give_the_rows_of_plain_python_in_their_order(self):
        # QF-1
        for seed in SEEDS:
            rng = random.Random(seed)
            pipeline, rows = draw(rng)
            chain = rng.sample([sort, unique, group, join, union, keep_some], 4)
            for method in chain:
                pipeline, rows = method(rng, pipeline, rows)
            with self.subTest(seed=seed, chain=[it.__name__ for it in chain]):
                self.assertEqual(rows_of(pipeline), rows)

    def test_tensors_and_ordered_categories_pass_through_a_sort(self):
        sizes = pa.DictionaryArray.from_arrays([2, 0, 1], ["small", "medium", "large"], ordered=True)
        pixels = pa.FixedShapeTensorArray.from_numpy_ndarray(np.arange(12).reshape(3, 2, 2))
        table = pa.table({"size": sizes, "pixels": pixels})
        without = mobula.from_arrow(table.select(["pixels"]).slice(2))
        result = without.union(mobula.from_arrow(table)).sort("size").to_arrow()
        self.assertEqual(result.to_pylist()[:3], table.take([1, 2, 0]).to_pylist())
        self.assertEqual((result["pixels"].type, result["size"].type.ordered), (pixels.type, True))

    def test_a_group_has_its_rows_in_the_stated_order_and_all_nans_are_one_key(self):
        keys = np.tile([-np.nan, *range(4_998), np.nan], 12)
        rows = mobula.from_arrow(pa.table({"key": keys, "n": range(len(keys))}))
        firsts = rows.group_by("key", first="first_value(n order by n)").to_arrow()["first"]
        self.assertEqual(firsts.to_pylist(), [*range(1, 4_999), 0])

    def test_a_sum_of_integers_is_exact_or_fails(self):
        unsigned = pa.array([2**63, 1, 1], pa.uint64())
        rows = mobula.from_arrow(pa.table({"sum(é)": [2**62, 2**62, -3], "u": unsigned, "x": [0.5] * 3}))
        sums = {
            'sum("sum(é)")': 2**63 - 3,
            "SUM (distinct u)": 2**63 + 1,
            'sum(x) + sum("sum(é)") filter (where u = 1 and "sum(é)" < 0) / 2': 0.5,
            "sum(u::decimal(38, 0) * 2)": 2**64 + 4,
        }
        result = rows.group_by([], {sql: sql for sql in sums}).to_arrow()
        self.assertEqual((result.to_pylist(), result.schema.types[:2]), ([sums], [pa.int64(), pa.uint64()]))
        with self.assertRaisesRegex(mobula.PipelineError, "beyond 64 bits"):
            rows.group_by("x", half='sum(abs("sum(é)")) / 2').to_arrow()

    def test_a_file_with_only_a_header_is_united_and_joined(self):
        (self.folder / "none.csv").write_text("id,fee\n")
        empty, rows = mobula.read_csv(self.folder / "none.csv"), mobula.from_items([{"id": 1}])
        joins = rows.join(empty, on="id", how="left"), empty.join(rows, on="id", how="full")
        for result in empty.union(rows), *joins:
            self.assertEqual(rows_of(result), [{"id": 1, "fee": None}])

    def test_a_query_says_if_the_columns_of_a_stage_without_rows_are_unknown(self):
        rows = mobula.from_items([{"id": 1, "letter": "a"}])
        none = rows.filter(lambda row: False)
        with self.assertWarnsRegex(mobula.PipelineWarning, "has returned no rows.*`schema`"):
            rows_of(rows.join(none.map_rows(lambda row: {"id": 1, "risk": 0.5}), on="id"))
        with warnings.catch_warnings():
            warnings.simplefilter("error", mobula.PipelineWarning)
            self.assertEqual(rows_of(rows.join(none, on="id")), [])

    def test_a_filtered_data_frame_keeps_its_large_integers_and_loses_its_duplicates(self):
        ids = [2**60 + 1, 2**60 + 2, None]
        table = pa.table({"id": [*ids, ids[0]], "__index_level_0__": [0, 2, 3, 7]})
        frame = mobula.from_arrow(table).unique().to_pandas()
        self.assertEqual(pa.array(frame["id"]).to_pylist(), ids)

    def test_a_full_join_has_room_for_the_categories_of_both_sides(self):
        def side(names):
            return mobula.from_arrow(pa.table({"key": pa.DictionaryArray.from_arrays(codes, names)}))

        codes, names = pa.array(range(100), pa.int8()), [f"{n:03}" for n in range(200)]
        both = side(names[:100]).join(side(names[100:]), "key", how="full")
        self.assertEqual(both.to_arrow()["key"].to_pylist(), names)

    def test_the_stored_result_of_a_query_is_not_taken_for_that_of_other_columns(self):
        def write(column, stage):
            rows = mobula.read_parquet(self.folder / "in.parquet", columns=["id", column])
            rows.sort("id").map(stage).write_parquet(self.folder / "out", overwrite=True)

        pq.write_table(pa.table({"id": [1], "gross": [119], "net": [100]}), self.folder / "in.parquet")
        self.assertRaises(mobula.PipelineError, write, "gross", lambda table: table.take([7]))
        write("net", lambda table: table)
        self.assertEqual(pq.read_table(self.folder / "out").to_pylist(), [{"id": 1, "net": 100}])

    def test_a_killed_job_keeps_its_finished_step_and_refuses_other_code_for_it(self):
        # JT-1
        source = """
            import os, pathlib, signal, sys, mobula

            def double(row):
                with open("calls", "a") as calls:
                    calls.write(".")
                return {"n": row["n"] * 2}

            def wait(row):
                if "WAIT" in os.environ:
                    pathlib.Path("waiting").touch()
                    signal.pause()
                return row

            numbers = mobula.from_items({"n": n} for n in range(20))
            doubled = numbers.map_rows(double, version=os.environ["CODE"])
            doubled.sort("n", descending=True).map_rows(wait).write_parquet("out")
        """
        command, variables = [sys.executable, "-c", textwrap.dedent(source)], {**os.environ, "CODE": "1"}
        with subprocess.Popen(command, cwd=self.folder, env={**variables, "WAIT": "1"}) as first:
            eventually(lambda: (self.folder / "waiting").exists() or first.poll() is not None)
            first.send_signal(signal.SIGKILL)
        calls = (self.folder / "calls").read_text()
        self.assertEqual(self.run_program(source, CODE="1").returncode, 0)
        self.assertEqual(pq.read_table(self.folder / "out")["n"].to_pylist(), list(range(38, -1, -2)))
        self.assertIn("its earlier stage double", self.run_program(source, CODE="2").stderr)
        self.assertEqual(
            ((self.folder / "calls").read_text(), (self.folder / "out/.steps").exists()), (calls, False)
        )

    def test_two_steps_take_turns_on_one_gpu(self):
        # JT-2
        class Model:
            def __call__(self, table):
                return table

        first, second = (mobula.from_items([{"n": n}]).ask(Model, gpus=1) for n in range(2))
        self.assertEqual(rows_of(first.union(second), gpus=1), [{"n": 0}, {"n": 1}])

    def test_a_materialized_result_is_computed_once_and_removed_with_its_pipelines(self):
        noise = mobula.from_items(range(10)).map_rows(lambda _: {"x": os.urandom(8)}).materialize()
        folder, rest = Path(noise.source["Files"]["path"]), noise.skip(4)
        rows = rows_of(noise)
        self.assertRaisesRegex(mobula.PipelineError, "temporary", noise.write_csv, self.folder, append=True)
        del noise
        self.assertEqual(rows_of(rest), rows[4:])
        del rest
        gc.collect()
        self.assertFalse(folder.exists())

    def test_shards_are_equal_after_a_filter_and_a_warning_says_if_they_are_not(self):
        numbers = mobula.from_items({"n": n} for n in range(20))
        small = numbers.filter(lambda row: row["n"] < 7)
        shards = [[row["n"] for row in rows_of(small.shard(rank, 2, equal=True))] for rank in range(2)]
        self.assertEqual(shards, [[0, 1, 2], [3, 4, 5]])
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            rows_of(numbers.map(lambda table: table.slice(1)).shard(0, 2, equal=True))
        self.assertIn("the shards are not equal", str(caught[0].message))

    def test_a_shard_of_sql_comes_with_a_warning_until_it_is_materialized(self):
        query = mobula.sql("select * from t order by n % 2", t=mobula.from_items({"n": n} for n in range(4)))
        for pipeline, expected in [(query, 1), (query.sort("n"), 1), (query.materialize(), 0)]:
            with warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always")
                rows_of(pipeline.shard(0, 2))
            self.assertEqual(sum("shards can overlap" in str(it.message) for it in caught), expected)

    def test_the_rows_that_show_the_types_pass_each_stage_once(self):
        class FirstSeen:
            def __init__(self):
                self.seen = set()

            def __call__(self, table):
                is_new = [n not in self.seen and n > 2 for n in table["n"].to_pylist()]
                self.seen.update(table["n"].to_pylist())
                return table.filter(pa.array(is_new, pa.bool_()))

        numbers = mobula.from_items({"n": n} for n in range(20))
        kept = numbers.ask(FirstSeen, replicas=1).ask(FirstSeen, replicas=1).materialize()
        self.assertEqual([row["n"] for row in rows_of(kept)], list(range(3, 20)))

    def test_the_two_zeros_of_floats_are_sorted_as_one_key(self):
        rows = mobula.from_items({"x": x, "day": day} for day in (1, 2) for x in (-0.0, 0.0))
        self.assertEqual([row["day"] for row in rows_of(rows.sort(["x", "day"]))], [1, 1, 2, 2])

    def test_mistakes_are_refused_with_their_cause(self):
        numbers, texts = mobula.from_items([{"id": 7}]), mobula.from_items([{"id": "007"}])
        for pipeline, message in [
            (numbers.sort("Id"), "no column `Id`"),
            (numbers.join(texts, "id"), "give both one type"),
            (numbers.join(mobula.from_items([{"id": 7.0}]), "id"), "give both one type"),
            (numbers.group_by("id", all="ARRAY_AGG (id)"), "have no order"),
            (numbers.union(texts), "the pipelines of a union differ"),
        ]:
            with self.subTest(message):
                self.assertRaisesRegex(mobula.PipelineError, message, rows_of, pipeline)
