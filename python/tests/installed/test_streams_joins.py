"""The sides, the names and the keys of joins and lookups."""

import json
import subprocess
from datetime import date, datetime, timezone
from decimal import Decimal
from itertools import count
from math import inf
from uuid import UUID

import postgres
import pyarrow
import pyarrow.parquet
from mobula import streams
from streams_app import append, written
from test_streams import StreamCase
from test_streams_declared import sql

from support import eventually

SHOP = UUID("6f1c1f0e-8a55-4c0e-9d0b-3f2b7a1c9e42")
DAY_MS = 1_767_225_600_000
TEN_MS = DAY_MS + 10 * 3_600_000
TENS = ["2026-01-01T10:00:00Z", "2026-01-01 10:00:00", "2026-01-01T12:00:00+02:00", TEN_MS]


class Names(StreamCase):
    def setUp(self):
        super().setUp()
        payments = [{"time": 1, "shop": 7, "country": "FR"}, {"time": 2, "shop": 7}]
        self.payments = self.source(payments).time("time")
        self.shops = self.source([{"time": 0, "shop": 7, "country": "US"}], "shops.jsonl").time("time")

    def test_a_prefix_names_all_fields_of_the_other_side_and_allows_further_joins(self):
        stream = self.payments.lookup(self.shops, on="shop", prefix="a_")
        for prefix in "b_", "c_":
            stream = stream.join(self.shops, on="shop", within=1, prefix=prefix)
        added = {f"{it}_{name}": value for it in "abc" for name, value in [("time", 0), ("country", "US")]}
        expected = [{"time": 1, "shop": 7, "country": "FR", **added}, {"time": 2, "shop": 7, **added}]
        self.assertEqual((self.results(stream), self.status.warnings), (expected, []))

    def test_without_a_prefix_the_names_stay_and_one_that_changes_is_reported(self):
        for name, stream in [
            ("lookup", self.payments.lookup(self.shops, on="shop")),
            ("join", self.payments.join(self.shops, on="shop", within=1)),
        ]:
            rows = self.results(stream, name)
            self.assertEqual(
                [(it["country"], it.get("country_right")) for it in rows], [("FR", "US"), ("US", None)]
            )
            (warning,) = self.status.warnings
            self.assertRegex(warning, f'{name}.* the field "country" .* state a `prefix`')


class Sides(StreamCase):
    def side(self, name, *times):
        events = [{"time": time, "id": 1, name: time} for time in times]
        return self.source(events, name).follow().time("time").disorder(0).idle_after(inf)

    def test_dead_letters_enter_only_the_side_of_their_source(self):
        (self.folder / "bad").mkdir()
        left, right = (self.source([{"time": 1, "id": 1, it: 1}], it).time("time") for it in "ab")
        names = {it: f"file:{self.folder / it}" for it in "ab"}
        records = {it: json.dumps({"time": 2, "id": 1, it: 2}) for it in "ab"}
        lines = [{"source": names[it], "position": "", "reason": "", "record": records[it]} for it in "ab"]
        append(self.folder / "bad" / "1.jsonl", lines)
        letters = streams.dead_letters(self.folder / "bad").time("time")

        def pairs(left, right, name):
            rows = self.results(left.join(right, on="id", within=1), name)
            return sorted((it["a"], it["b"]) for it in rows)

        self.assertEqual(pairs(left.merge(letters), right, "left"), [(1, 1), (2, 1)])
        self.assertRegex("\n".join(self.status.warnings), "the dead letters of .*b are left out")
        self.assertEqual(pairs(left, right.merge(letters.option("source", names["a"])), "wrong"), [(1, 1)])
        own = [it.merge(letters.option("source", names[name])) for name, it in zip("ab", (left, right))]
        self.assertEqual(pairs(*own, "both"), [(1, 1), (1, 2), (2, 1), (2, 2)])
        self.assertEqual(self.status.warnings, [])

    def test_a_deploy_that_moves_a_source_to_another_side_is_stuck(self):
        def joined(first, *others):
            for number, other in enumerate(others):
                first = first.join(other, on="id", within=1, prefix=f"{number}_")
            return self.start(first)

        a, b, c = (self.side(name, 1, 5_000) for name in "abc")
        with joined(a, b):
            eventually(lambda: written(self.folder / "out"))
        for sides in (a, c, b), (b, a):
            with joined(*sides) as stream:
                eventually(lambda: stream.status().state == "stuck")
                self.assertRegex(stream.status().reason, "kind join-id has the events of .* no longer feeds")
        with joined(a, b) as stream:
            eventually(lambda: stream.status().state == "running")
        with joined(b, a) as stream:
            eventually(lambda: stream.status().state == "stuck")
            stream.accept()
            self.side("a", 20_000)
            self.side("b", 20_000)
            eventually(lambda: len(written(self.folder / "out")) > 1)
        pair = {"time": 5_000, "id": 1, "b": 5_000, "0_time": 5_000, "0_a": 5_000}
        self.assertEqual(written(self.folder / "out")[1:], [pair])

    def test_a_side_without_time_is_reported(self):
        events = [{"time": 1, "id": 1}]
        self.results(self.source(events).time("time").join(self.source(events, "b"), on="id", within=1))
        self.assertRegex("\n".join(self.status.warnings), "b has no `time`.* no partner in join-id")

    def test_a_key_whose_pairs_exceed_the_memory_is_named(self):
        events = self.source([{"time": 1, "device": "" if n else "rare"} for n in range(400)]).time("time")
        pairs = events.join(events, on="device", within=1).group_by().tumbling(1).aggregate(n=streams.count())
        with self.assertRaisesRegex(streams.StreamStuck, 'join-device makes more pairs.* the key ""'):
            self.results(pairs.memory("1MiB"), "small")
        self.assertEqual(self.results(pairs)[0]["n"], 399**2 + 1)


class Keys(StreamCase):
    def found(self, table, **keys):
        """Looks up each list of keys in the column of that name, and returns the `n` of the rows."""
        events = [{**dict.fromkeys(keys), name: it, "of": name} for name, its in keys.items() for it in its]
        name = f"run-{len(list(self.folder.iterdir()))}"
        stream = self.source(events, f"{name}.jsonl")
        for column in keys:
            stream = stream.lookup(table, on=column, prefix=f"{column}.")
        rows = self.results(stream, name)
        return {column: [it[f"{column}.n"] for it in rows if it["of"] == column] for column in keys}

    def check_values(self, table):
        found = self.found(
            table,
            day=["2026-01-01", DAY_MS, "2026-01-02"],
            at=[*TENS, "2026-01-01T10:00:00.001Z"],
            shop=[str(SHOP), str(SHOP).upper(), SHOP.hex, str(UUID(int=0))],
            price=["1.10", "1.1", "1.100", 1.1, "11"],
            code=["007", "7", 7],
        )
        expected = {"day": [1, 1, None], "at": [1, 1, 1, 1, None], "shop": [1, 1, 1, None]}
        self.assertEqual(found, {**expected, "price": [1, 1, 1, 1, None], "code": [1, None, None]})
        (warning,) = self.status.warnings
        self.assertRegex(warning, r"has found no row .* \(6 times\)")

    def test_parquet_matches_by_value(self):
        columns = {
            "day": [date(2026, 1, 1)],
            "at": [datetime(2026, 1, 1, 10, tzinfo=timezone.utc)],
            "shop": pyarrow.array([SHOP.bytes], pyarrow.binary(16)),
            "price": [Decimal("1.1000")],
        }
        pyarrow.parquet.write_table(
            pyarrow.table({**columns, "code": ["007"], "n": [1]}), self.folder / "t.parquet"
        )
        self.check_values(streams.parquet(self.folder / "t.parquet"))

    def test_json_lines_match_by_value(self):
        row = {"day": "2026-01-01", "at": TENS[0], "shop": str(SHOP), "price": 1.1, "code": "007", "n": 1}
        self.check_values(self.source([row], "table.jsonl"))

    def test_postgres_matches_by_value(self):
        url = postgres.start(self.addCleanup)
        sql(
            url, "create table t (day date, at timestamptz, shop uuid, price numeric(9, 4), code text, n int)"
        )
        sql(url, f"insert into t values ('2026-01-01', '{TENS[0]}', '{SHOP}', 1.1, '007', 1)")
        self.check_values(streams.postgres(url, "t"))

    def test_csv_matches_as_it_is_written_and_as_it_is_read(self):
        lines = ["n,day,at,code,zip,size,on", f"1,31.01.2026,{TENS[1]},1.10,007,2.0,TRUE", "2,,,1.1,7,3.5,"]
        (self.folder / "t.csv").write_text("\n".join(lines))
        found = self.found(
            streams.csv(self.folder / "t.csv"),
            day=["31.01.2026", "2026-01-31", DAY_MS + 30 * 86_400_000, ""],
            at=TENS,
            code=["1.10", "1.1", "1.100"],
            zip=["007", "7", 7, "07"],
            size=["2.0", 2, 3.5, "3.50"],
            on=["TRUE", True, False],
        )
        expected = {"day": [1, 1, 1, None], "at": [1] * 4, "code": [1, 2, None], "zip": [1, 2, 2, None]}
        self.assertEqual(found, {**expected, "size": [1, 1, 2, None], "on": [1, 1, None]})
        self.assertRegex("\n".join(self.status.warnings), 'the key "1.1" and another with the same value')

    def test_each_part_of_a_key_has_its_own_spelling(self):
        (self.folder / "t.csv").write_text("day,code,path,n\n2026-01-01,1.10,a/b,1\n2026-01-02,1.1,a,2\n")
        table = streams.csv(self.folder / "t.csv").option("columns", "day,code,path,n").time("day")
        keys = [("2026-01-01", 1.1, "a/b"), (DAY_MS, "1.10", "a/b"), ("2026-01-01", "1.10/a", "b")]
        events = self.source([dict(zip(("day", "code", "path"), it)) for it in keys])
        rows = self.results(events.lookup(table, on=("day", "code", "path")))
        self.assertEqual([it["n"] for it in rows], [1, 1, None])


class Reloads(StreamCase):
    def setUp(self):
        super().setUp()
        self.url, self.times = postgres.start(self.addCleanup), count(1)
        sql(self.url, "create table shops as select 1 as shop, 'DE' as country")
        # A reload that held the stream up would do so for longer than the test waits.
        shops = streams.postgres(self.url, "shops").option("refresh", 0.1).option("timeout", 3_600)
        payments = self.source([]).follow().time("time").disorder(0).idle_after(inf)
        self.stream = payments.lookup(shops, on="shop")

    def next_country(self):
        """Each event lets the one before it pass."""
        times = [next(self.times), next(self.times)]
        append(self.folder / "in.jsonl", [{"time": time, "shop": 1} for time in times])
        eventually(lambda: any(it["time"] == times[0] for it in written(self.folder / "out")))
        return written(self.folder / "out")[-1]["country"]

    def test_a_locked_table_does_not_halt_the_stream(self):
        with self.start(self.stream):
            self.assertEqual(self.next_country(), "DE")
            with subprocess.Popen(["psql", "-qX", self.url], stdin=subprocess.PIPE, text=True) as loader:
                print("begin; truncate shops;", file=loader.stdin, flush=True)
                waiting = "select from pg_locks where not granted and mode = 'AccessShareLock'"
                eventually(
                    lambda: self.next_country() and sql(self.url, f"select exists ({waiting})") == [("t",)]
                )
                self.assertEqual(self.next_country(), "DE")
                print("insert into shops values (1, 'FR'); commit;", file=loader.stdin)
            eventually(lambda: self.next_country() == "FR")
