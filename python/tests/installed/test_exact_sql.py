"""Generated arithmetic and aggregates over extreme values, beside DuckDB. Each is right, or is an error."""

import math
import os
import random
from decimal import Decimal

import duckdb
import mobula
import pyarrow as pa

from support import TestCase

SEEDS = range(int(os.environ.get("MOBULA_TEST_CHAINS", "2")))
INTEGERS = {
    "tiny": (pa.int8(), [-127, 127, 3]),
    "short": (pa.int16(), [-32_768, 32_767, 7]),
    "cents": (pa.int32(), [-(2**31), 2**31 - 1, 50_000]),
    "byte": (pa.uint8(), [0, 255, 200]),
    "units": (pa.uint16(), [0, 65_535, 9]),
}
SMALL = ["tiny", "short", "byte", "units"]
FLOATS = [math.nan, -math.nan, math.inf, -math.inf, 1.0, 9.0, -1e30]
OTHERS = {
    "price": (pa.decimal128(9, 2), [Decimal("9999999.99"), Decimal("-0.01")]),
    "single": (pa.float32(), FLOATS),
    "double": (pa.float64(), FLOATS),
}


def table_of(rng):
    def column(kind, values):
        return pa.array([rng.choice([*values, None]) for _ in range(60)], kind)

    columns = {name: column(*it) for name, it in {**INTEGERS, **OTHERS}.items()}
    return pa.table({"g": [rng.randrange(25) for _ in range(60)], **columns})


def aggregate(rng):
    if rng.random() < 0.4:
        value = f'"{rng.choice(["single", "double", "price", "cents"])}"'
        function = rng.choice(["min", "max"])
    else:
        operands = [rng.choice(["short", "cents", "price"]), rng.choice(SMALL), *rng.choice([[], ["tiny"]])]
        value = "".join(f"{name} {rng.choice('+-*')} " for name in operands)[:-3]
        function = "sum"
    distinct = "distinct " if rng.random() < 0.2 else ""
    return f"{function}({distinct}{value}){rng.choice(['', '', ' filter (where tiny > 0)'])}"


def exactly(query, table):
    """DuckDB refuses what overflows, so it gets the integers with 64 bits."""
    wide = [it.with_type(pa.int64()) if it.name in INTEGERS else it for it in table.schema]
    with duckdb.connect() as connection:
        connection.register("t", table.cast(pa.schema(wide)))
        return comparable(connection.sql(query).fetchall())


def comparable(rows):
    return [["NaN" if it != it else it for it in row] for row in rows]


def rows_of(pipeline):
    return comparable(row.values() for row in pipeline.to_arrow().to_pylist())


class Exact(TestCase):
    """QX-1, QX-2."""

    def test_aggregates_of_extreme_values_equal_those_of_duckdb(self):
        for seed in SEEDS:
            rng = random.Random(seed)
            table, aggregates = table_of(rng), {f"a{it}": aggregate(rng) for it in range(25)}
            selected = ", ".join(f"{sql} as {name}" for name, sql in aggregates.items())
            query, rows = f"select g, {selected} from t group by g order by g", mobula.from_arrow(table)
            with self.subTest(seed=seed, query=query):
                self.assertEqual(rows_of(rows.group_by("g", aggregates)), exactly(query, table))
                self.assertEqual(rows_of(mobula.sql(query, t=rows)), exactly(query, table))

    def test_the_rest_of_a_query_keeps_its_meaning(self):
        table = table_of(random.Random(1))
        for query in [
            "select cents * units > 0 as k, count(*) from t group by cents * units > 0 order by k nulls last",
            """select g, sum(cents * cents - cents * cents + byte * byte) over w, -- isn't sum(
                   'a - b * c', date '2020-01-31' - interval '1 day' < date '2020-01-31', max('sum(a)') over w
               from t /* sum( /* ' */ */ window w as (partition by g) order by 1, 2 nulls last""",
            """select g, max(date '2020-01-01'), $$a * b$$ from t o
               where cents * units >= (select max(cents * units) from t where g = o.g)
               group by g order by g;""",
            r"""select sum(cents) filter (where DATE'2020-01-01' > DATE'2020-01-02' or tiny > 0),
                   sum(short) filter (where E'it''s \n' = $a$ ) ' $a$ or tiny > 0),
                   max(cents * cents) > 3000000000
               from t""",
            "select g, max(double) over w, min(single) over w from t window w as (partition by g) order by 1",
            "select sum(distinct g) over (order by g rows 1 preceding) s from t group by g order by s",
            "select max(tiny) from (select double as tiny, g from t) group by g order by g",
        ]:
            with self.subTest(query):
                self.assertEqual(
                    rows_of(mobula.sql(query, t=mobula.from_arrow(table))), exactly(query, table)
                )

    def test_a_rewrite_changes_no_result_that_was_right(self):
        price = pa.array([Decimal("1.25"), Decimal("2.50")], pa.decimal64(9, 2))
        rows = mobula.from_arrow(pa.table({"n": pa.array([1, 2], pa.int32()), "price": price}))
        for query, table, expected in [
            ("select sum(n * price) from t", rows, [[Decimal("6.25")]]),
            ("select max(n + 0.0) ignore nulls over (order by n) m from t order by m", rows, [[1], [2]]),
            (
                "select ((r + r + r) / (r + r))::double from (select row_number() over () r from t)",
                mobula.from_arrow(pa.table({"n": [1]})),
                [[1]],
            ),
        ]:
            with self.subTest(query):
                self.assertEqual(rows_of(mobula.sql(query, t=table)), expected)

    def test_a_result_keeps_its_name_and_type_or_is_refused(self):
        # QX-3
        large = pa.array([Decimal(9 * 10**19)] * 2, pa.decimal128(38, 18))
        rows = mobula.from_arrow(pa.table({"n": pa.array([50_000, 1], pa.int32()), "d": large}))
        result = mobula.sql("select n + n from t", t=rows).to_arrow()
        self.assertEqual(result, pa.table({"t.n + t.n": pa.array([100_000, 2], pa.int32())}))
        for selected, remedy in ("n * n", "widen an operand"), ("sum(d)", "at most 38 digits"):
            with self.assertRaisesRegex(mobula.PipelineError, remedy):
                mobula.sql(f"select {selected} from t", t=rows).to_arrow()
