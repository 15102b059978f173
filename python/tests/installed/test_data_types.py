"""After a job without stages, each program reads back what it has written."""

import datetime as dt
import decimal
import random
import unittest
import uuid

import mobula
import skips

from support import TestCase

if reason := skips.lacking(["pyarrow", "duckdb", "pandas", "polars"]):
    raise unittest.SkipTest(reason)

import duckdb
import pandas as pd
import polars as pl
import polars.testing
import pyarrow as pa
import pyarrow.parquet as pq

SEEDS = range(3)
ROWS = 60
START = dt.datetime(1970, 1, 1)


def integers(bits, signed=True):
    low, high = (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1) if signed else (0, 2**bits - 1)
    return lambda dice: dice.choice([low, high, dice.randint(low, high)])


def moment(dice):
    return START + dt.timedelta(microseconds=dice.randint(-(10**15), 10**15))


def text(dice):
    return "".join(dice.choices('aé=\0\n",', k=dice.randint(0, 5)))


def word(dice):
    return dice.choice("abc")


def money(dice):
    return decimal.Decimal(dice.randint(-(10**17), 10**17)).scaleb(-3)


def real(dice):
    return dice.choice([float("inf"), -0.0, 0.5, dice.randint(0, 999) / 8])


# For each type of Arrow: its values, and the name of the like type in DuckDB.
TYPES = [
    *((pa.type_for_alias(f"int{n}"), integers(n), f"INT{n // 8}") for n in (8, 16, 32, 64)),
    *((pa.type_for_alias(f"uint{n}"), integers(n, False), f"UINT{n}") for n in (8, 16, 32, 64)),
    (pa.float32(), real, "FLOAT"),
    (pa.float64(), real, "DOUBLE"),
    (pa.bool_(), lambda dice: dice.random() < 0.5, "BOOLEAN"),
    (pa.string(), text, "VARCHAR"),
    (pa.large_string(), lambda dice: str(uuid.UUID(int=dice.getrandbits(128))), "UUID"),
    (pa.string(), lambda dice: f'{{"a": {dice.randint(0, 9)}}}', "JSON"),
    (pa.dictionary(pa.int8(), pa.string()), word, "ENUM('a', 'b', 'c')"),
    (pa.binary(), lambda dice: dice.randbytes(3), "BLOB"),
    (pa.decimal128(20, 3), money, "DECIMAL(20, 3)"),
    (pa.date32(), lambda dice: moment(dice).date(), "DATE"),
    (pa.time64("us"), lambda dice: moment(dice).time(), "TIME"),
    (pa.time64("us"), lambda dice: moment(dice).time(), "TIMETZ"),
    (pa.timestamp("ms"), moment, "TIMESTAMP_MS"),
    (pa.timestamp("ns"), moment, "TIMESTAMP_NS"),
    (pa.timestamp("us", "Europe/Rome"), moment, "TIMESTAMPTZ"),
    (pa.duration("ms"), lambda dice: dt.timedelta(seconds=dice.randint(0, 10**6)), "INTERVAL"),
    (pa.list_(pa.string()), lambda dice: [str(uuid.UUID(int=7))] * dice.randint(0, 2), "UUID[]"),
    (
        pa.struct({"a": pa.int16(), "b": pa.string()}),
        lambda dice: {"a": 1, "b": text(dice)},
        "STRUCT(a INT2, b TEXT)",
    ),
    (pa.map_(pa.string(), pa.int64()), lambda dice: [(word(dice), 1)], "MAP(TEXT, INT8)"),
]


def generated(seed):
    dice = random.Random(seed)
    columns = {
        f"c{number}": pa.array([make(dice) if dice.random() < 0.8 else None for _ in range(ROWS)], kind)
        for number, (kind, make, _) in enumerate(TYPES)
    }
    vectors = pa.array([[real(dice)] * 2 for _ in range(ROWS)], pa.list_(pa.float32(), 2))
    return pa.table({**columns, "vector": vectors}, metadata={"huggingface": '{"info": {}}'})


class RoundTrips(TestCase):
    def copies(self, write):
        """Yields a file that a program has written, and the parts that a job has made of it."""
        for seed in SEEDS:
            file, out = self.folder / f"{seed}.parquet", self.folder / f"{seed}"
            write(generated(seed), str(file))
            mobula.read_parquet(file).write_parquet(out, piece_rows=25)
            yield str(file), sorted(map(str, out.glob("*.parquet")))

    def test_pyarrow_and_the_metadata_of_hugging_face(self):
        for file, parts in self.copies(pq.write_table):
            before, after = pq.read_table(file), pq.read_table(parts)
            self.assertEqual((after.schema, after.to_pylist()), (before.schema, before.to_pylist()))
            self.assertEqual(after.schema.metadata, before.schema.metadata)

    def test_the_conventions_of_spark(self):
        def write(table, file):
            pq.write_table(table.select(["c20", "c16"]), file, flavor="spark", store_schema=False)

        for file, parts in self.copies(write):
            self.assertEqual(pq.read_table(parts), pq.read_table(file, coerce_int96_timestamp_unit="us"))

    def test_pandas(self):
        def write(table, file):
            frame = table.drop_columns("c26").to_pandas().convert_dtypes()
            frame["month"] = pd.period_range("2020-01", periods=ROWS, freq="M")
            frame["span"] = pd.cut(range(ROWS), 3).astype("interval")
            frame.set_index("month").to_parquet(file)

        for file, parts in self.copies(write):
            pd.testing.assert_frame_equal(pd.read_parquet(parts), pd.read_parquet(file))

    def test_ordered_categories_keep_their_order_and_their_unused_values(self):
        sizes = pd.CategoricalDtype(["small", "unused", "medium", "large", "huge"], ordered=True)
        values = ["huge", None, "small", "large", "medium"] * 4_000
        frame = pd.DataFrame({"id": range(len(values)), "size": pd.Series(values, dtype=sizes)})
        frame.to_parquet(self.folder / "in.parquet", row_group_size=7_000)
        rows = mobula.read_parquet(self.folder / "in.parquet")
        pipelines = [rows, rows.shuffle(1).map(lambda it: it.to_pandas(), rows=3_000).map_rows(lambda it: it)]
        pipelines.append(mobula.sql("select * from t order by id desc", t=rows))
        for number, pipeline in enumerate(pipelines):
            self.assertEqual(pipeline.write_parquet(self.folder / str(number)).notes, [])
            written = mobula.read_parquet(self.folder / str(number)).shuffle(2).to_pandas()
            for found in pd.read_parquet(self.folder / str(number)), written:
                pd.testing.assert_frame_equal(found.sort_values("id", ignore_index=True), frame)

    def test_an_order_that_cannot_be_kept_is_named(self):
        numbers = mobula.from_pandas(pd.DataFrame({"n": pd.Categorical([1, 2], [2, 1], ordered=True)}))
        self.assertIn("`n` lose their order", str(numbers.write_parquet(self.folder / "a")))
        own = numbers.map(lambda it: {"s": pd.Categorical([str(it["n"][0])], ordered=True)}, rows=1)
        self.assertIn("`s` differ between batches", str(own.write_parquet(self.folder / "b")))
        ranked = mobula.sql("select * from t order by n", t=numbers)
        self.assertIn("compares the categories of `n`", str(ranked.write_parquet(self.folder / "c")))

    def test_footers_without_a_count_of_rows_or_without_repetitions(self):
        table = pa.table({"n": [1, 2, 3]}, pa.schema([pa.field("n", pa.int64(), nullable=False)]))
        pq.write_table(table, self.folder / "a.parquet", store_schema=False)
        content = (self.folder / "a.parquet").read_bytes()
        start = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
        for right, flawed in (b"\x16\x06\x19\x1c", b"\x16\x00\x19\x1c"), (b"\x25\x00\x18\x01n", b"\x38\x01n"):
            self.assertEqual(content[start:].count(right), 1)
            footer = content[start:-8].replace(right, flawed)
            tail = len(footer).to_bytes(4, "little") + b"PAR1"
            (self.folder / "a.parquet").write_bytes(content[:start] + footer + tail)
            self.assertEqual(mobula.read_parquet(self.folder).to_arrow().to_pydict(), {"n": [1, 2, 3]})

    def test_polars(self):
        def write(table, file):
            grade = pl.col("c14").cast(pl.String).cast(pl.Enum(["c", "b", "a", "unused"]))
            pl.from_arrow(table).with_columns(grade=grade).write_parquet(file)

        for file, parts in self.copies(write):
            polars.testing.assert_frame_equal(pl.read_parquet(parts), pl.read_parquet(file))

    def test_duckdb(self):
        def write(table, file):
            columns = ", ".join(f"c{number}::{name} as c{number}" for number, (*_, name) in enumerate(TYPES))
            duckdb.from_arrow(table).select(columns).write_parquet(file)

        def read(files):
            rows = duckdb.read_parquet(files)
            return rows.types, rows.select("columns(*)::varchar").fetchall()

        for file, parts in self.copies(write):
            self.assertEqual(read(parts), read(file))

    def test_intervals_with_months_are_refused(self):
        duckdb.sql("select 1 as id, interval 14 months as term").write_parquet(str(self.folder / "a.parquet"))
        with self.assertRaisesRegex(mobula.PipelineError, "`term` have months"):
            mobula.read_parquet(self.folder).head()
        self.assertEqual(len(mobula.read_parquet(self.folder, columns="id").head()), 1)
