"""Declared windows, top lists, joins and lookups."""

import json
import os
import sys
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal
from itertools import count
from math import inf
from pathlib import Path
from subprocess import check_output
from urllib.request import urlopen

import duckdb
import postgres
from mobula import streams
from streams_app import append, written
from test_streams import StreamCase

from support import eventually

EXAMPLE = Path(__file__).parents[3] / "examples/trending"
CLICKED = """
    WITH clicked AS (
        SELECT greatest(i.time, c.time) AS time, user_id, item, category
        FROM 'impressions.jsonl' AS i JOIN 'clicks.jsonl' AS c USING (impression_id)
        JOIN 'items.csv' USING (item) WHERE abs(c.time - i.time) <= 600000)"""
TOP_ITEMS = f"""{CLICKED}, popular AS (
        SELECT category, item, (time // 300000 - hop) * 300000 AS start,
            count(*) AS clicks, count(DISTINCT user_id) AS users
        FROM clicked, range(12) AS hops (hop) GROUP BY ALL)
    SELECT category, start,
        row_number() OVER (PARTITION BY category, start ORDER BY clicks DESC, item) AS rank,
        item, clicks, users
    FROM popular QUALIFY rank <= 10"""
VISITS = f"""{CLICKED}, marked AS (
        SELECT *, time - lag(time) OVER (PARTITION BY user_id ORDER BY time) >= 1800000 AS is_new FROM clicked
    ), numbered AS (
        SELECT *, sum(coalesce(is_new, false)::int) OVER (PARTITION BY user_id ORDER BY time) AS visit
        FROM marked)
    SELECT user_id, min(time), max(time) + 1800000, string_agg(item, ' ' ORDER BY time, item)
    FROM numbered GROUP BY user_id, visit"""


def sql(url, query):
    lines = check_output(["psql", "--no-psqlrc", "-At", url, "--command", query], text=True).splitlines()
    return sorted(tuple(line.split("|")) for line in lines)


def milliseconds(column):
    return f"(extract(epoch from {column}) * 1000)::bigint"


@dataclass
class Longest:
    length: float = -inf
    words: set[str] = field(default_factory=set)

    def add(self, event):
        self.merge(Longest(len(event["word"]), {event["word"]}))

    def merge(self, other):
        if other.length > self.length:
            self.length, self.words = other.length, set()
        if other.length == self.length:
            self.words |= other.words

    def result(self):
        return sorted(self.words)


@dataclass
class Word:
    time: int
    word: str


@dataclass
class Sale:
    time: datetime
    amount: Decimal
    took: timedelta


@dataclass
class Total:
    value: float = 0.0

    def add(self, event):
        self.value += event["n"]

    def merge(self, other):
        self.value += other.value

    def result(self):
        return self.value


class Aggregates(StreamCase):
    def test_each_aggregate_leaves_none_out_and_does_not_depend_on_the_order_of_arrival(self):
        values = [(2, 2**62), (1, 2**62), (3, None), (4, -1), (12, None), (21, 0.5), (22, 1)]
        events = [{"time": time, "k": 7, "n": n} for time, n in values]
        names = "count count_distinct sum_of mean_of min_of max_of first_of last_of list_of".split()
        windows = self.source(events).time("time").disorder(0).group_by("k").tumbling(0.01)
        rows = self.results(
            windows.aggregate(all=streams.count(), **{it: getattr(streams, it)("n") for it in names})
        )
        self.assertEqual(list(rows[0])[:3], ["k", "window_start", "window_end"])
        large = 2**62
        self.assertEqual(
            [list(row.values()) for row in rows],
            [
                [7, 0, 10, 4, 3, 2, 2 * large - 1, 2 * large / 3, -1, large, large, -1, [large, large, -1]],
                [7, 10, 20, 1, 0, 0, None, None, None, None, None, None, []],
                [7, 20, 30, 2, 2, 2, 1.5, 0.75, 0.5, 1, 0.5, 1, [0.5, 1]],
            ],
        )

    def test_an_event_that_does_not_fit_one_column_counts_in_none(self):
        events = [{"time": 1, "n": 1}, {"time": 2, "n": "two"}, {"time": 3}]
        windows = self.source(events).time("time").group_by().tumbling(1)
        (row,) = self.results(windows.aggregate(events=streams.count(), sum=streams.sum_of("n")))
        self.assertEqual((row["events"], row["sum"]), (1, 1))
        self.assertRegex(self.reasons, '"two" is no number.*\n.*lacks the field "n"')

    def test_decimals_times_and_durations_count_as_what_they_are(self):
        values = [("00", 9.5, 9_000), ("00.5", 100, 100_000), ("00.7", 0.1, 25_000)]
        events = [{"time": f"2024-01-01T10:00:{s}Z", "amount": n, "took": ms} for s, n, ms in values]
        minutes = self.source(events).typed(Sale).time("time").group_by().tumbling(60)
        highest = {it: streams.max_of(it) for it in ("time", "amount", "took")}
        (row,) = self.results(minutes.aggregate(**highest, sum=streams.sum_of("amount")))
        self.assertEqual((row["amount"], row["sum"]), ("100", "109.6"))
        self.assertRegex(f"{row['time']} {row['took']}", r"00\.70*Z PT100")

    def test_values_of_one_millisecond_are_in_the_order_of_the_source(self):
        states = ["created", "paid", "delivered"]
        seconds = self.source([{"time": 1, "state": it} for it in states]).time("time").group_by().tumbling(1)
        columns = {it: getattr(streams, it)("state") for it in ("first_of", "last_of", "list_of")}
        (row,) = self.results(seconds.aggregate(**columns))
        self.assertEqual([row[it] for it in columns], ["created", "delivered", states])

    def test_any_value_is_a_key_and_none_has_no_partner(self):
        keys = [None, True, 1.5, "null", None, 1.5]
        events = self.source([{"time": 1, "order": it and {"k": it}} for it in keys]).time("time")
        rows = self.results(events.group_by("order.k").tumbling(1).aggregate(n=streams.count()))
        self.assertEqual({it["order.k"]: it["n"] for it in rows}, {None: 2, True: 1, 1.5: 2, "null": 1})
        self.assertEqual(len(self.results(events.join(events, on="order.k", within=1), "pairs")), 6)

    def test_a_retraction_has_the_very_value_of_its_result_unless_a_deploy_has_made_that_final(self):
        path = self.folder / "in.jsonl"
        events = streams.json_lines(path).follow().time("time").disorder(0).idle_after(inf)
        totals = events.group_by().hopping(0.02, every=0.01).aggregate(total=Total)
        timely, records = [(0, 0.1), (10, 0.2), (11, 0.3), (50, 0)], 0
        rounds = [(1, timely), (1, [(5, 1), (51, 0)]), (2, [(6, 1), (52, 0)])]
        for factor, values in rounds:
            append(path, [{"time": time, "n": n} for time, n in values])
            records += len(values)
            scaled = totals.map(lambda it, factor=factor: {**it, "total": it["total"] * factor})
            with self.start(scaled.changes(), listen=0) as stream:
                eventually(lambda stream=stream, records=records: stream.status().records == records)
                eventually(lambda stream=stream, factor=factor: stream.status().left_out == factor - 1)
                view = json.load(urlopen(f"{stream.url}/test/by-all/all"))
        first, retraction, second = (it for it in written(self.folder / "out") if it["window_start"] == 0)
        self.assertEqual(retraction, {**first, "retracted": True})
        self.assertAlmostEqual(second["total"], 1.6)
        self.assertEqual(view[-1]["total"], 0)

    def test_a_day_begins_at_local_midnight(self):
        times = ["2025-03-29T23:30:00+01:00", "2025-03-30T00:30:00+01:00", "2025-03-30T23:30:00+02:00"]
        days = self.source([{"time": it} for it in times]).time("time").group_by().days("Europe/Berlin")
        rows = self.results(days.aggregate(events=streams.count()))
        midnight = datetime.fromisoformat("2025-03-30T00:00:00+01:00").timestamp() * 1000
        self.assertEqual(
            rows[1], {"window_start": midnight, "window_end": midnight + 23 * 3_600_000, "events": 2}
        )

    def test_an_own_aggregate_is_merged_at_checkpoints(self):
        path = self.folder / "words.jsonl"
        words = streams.json_lines(path).follow().time("time").disorder(0).idle_after(inf)
        longest = words.group_by().tumbling(1).aggregate(longest=Longest).changes()
        append(path, [{"time": 1, "word": "a"}] * 500 + [{"time": 2, "word": "dog"}, {"time": 3}])
        with self.start(longest.bad_rows_max(1)) as stream:
            eventually(lambda: stream.status().records == 502 and stream.status().checkpoint_at)
        append(path, [{"time": 1_500, "word": "be"}, {"time": 1_600, "word": "be"}])
        with self.start(longest.bad_rows_max(1)) as stream:
            eventually(lambda: written(self.folder / "out"))
            stored = next(it["bytes"] for it in stream.status().stages if it["name"] == "by-all")
            append(path, [{"time": 4, "word": "cat"}, {"time": 1_700, "word": "be"}])
            eventually(lambda: len(written(self.folder / "out")) == 3)
            self.assertEqual(stream.status().bad, 1)
        changes = [(it["longest"], it["retracted"]) for it in written(self.folder / "out")]
        self.assertEqual(changes, [(["dog"], False), (["dog"], True), (["cat", "dog"], False)])
        self.assertLess(stored, 2_000)

    def test_the_view_of_a_key_has_its_windows_so_far(self):
        events = self.source([{"time": it, "a": "x/y", "b": 1} for it in (1, 12, 13, 14)])
        windows = events.follow().time("time").disorder(0).idle_after(inf).group_by("a", "b").tumbling(0.01)
        with self.start(windows.aggregate(n=streams.count()).changes(), listen=0) as stream:
            eventually(lambda: stream.status().watermark == 13)
            view = json.load(urlopen(f"{stream.url}/test/by-a-b/x%2Fy/1"))
        self.assertEqual([(it["window_start"], it["n"]) for it in view], [(0, 1), (10, 2)])

    def test_mistakes_are_refused_where_they_are_made(self):
        source = self.source([])
        windows = source.group_by("k").tumbling(1)
        for mistake, part in [
            (lambda: source.group_by(len), "names of fields"),
            (lambda: streams.sum_of(len), "name of a field"),
            (lambda: windows.aggregate(n=streams.count), "must be an aggregate"),
            (lambda: windows.aggregate(k=streams.count()), "have a field `k`"),
            (lambda: source.lookup(source.map(len), on="k"), "without steps"),
            (lambda: source.join([], on="k", within=1), "takes a source"),
        ]:
            with self.assertRaisesRegex((TypeError, ValueError), part):
                mistake()


class Joins(StreamCase):
    def test_each_side_has_its_own_steps_and_classes(self):
        events = [{"time": 1, "word": "ask"}, {"time": 3, "word": "answer"}, {"time": 9, "word": "answer"}]
        words = self.source(events).typed(Word).time("time")

        def only(word):
            return words.filter(lambda it: it.word == word).map(lambda it: {"time": it.time, "id": 1})

        rows = self.results(only("ask").join(only("answer"), on="id", within=0.005))
        self.assertEqual(rows, [{"time": 1, "id": 1, "time_right": 3}])

    def test_a_lookup_reloads_a_file_and_a_table(self):
        url, path, times = postgres.start(self.addCleanup), self.folder / "in.jsonl", count(1)
        sql(url, "create table prices (item int, price int); insert into prices values (7, 100)")
        (self.folder / "items.csv").write_text("item,name\n7,kettle\n")
        views = streams.json_lines(append(path, [{"time": 0, "item": 8}])).follow().time("time").disorder(0)
        named = views.idle_after(inf).lookup(streams.csv(self.folder / "items.csv"), on="item")

        def is_latest(name, price):
            append(path, [{"time": next(times), "item": "7"}])
            return [(it["name"], it["price"]) for it in written(self.folder / "out")[-1:]] == [(name, price)]

        with self.start(named.lookup(streams.postgres(url, "prices").option("refresh", 0.5), on="item")):
            eventually(lambda: is_latest("kettle", 100))
            (self.folder / "items.csv").write_text("item,name\n7,teapot\n")
            sql(url, "update prices set price = 80")
            eventually(lambda: is_latest("teapot", 80))
        self.assertEqual(written(self.folder / "out")[0], {"time": 0, "item": 8, "name": None, "price": None})

    def test_a_lookup_adds_every_column_of_its_table_even_without_rows(self):
        url = postgres.start(self.addCleanup)
        sql(url, "create table codes (item char(5), code int); insert into codes values ('AB', 1)")
        sql(url, "create table nothing (item text, price int)")
        (self.folder / "blocked.csv").write_text("item,reason\n")
        notes = append(self.folder / "notes.jsonl", [{"item": "AB", "a": 1}, {"item": "CD", "b": 2}])
        events = self.source([{"item": "AB"}])
        blocked = streams.csv(self.folder / "blocked.csv").option("header", True)
        tables = [streams.postgres(url, it) for it in ("codes", "nothing")]
        for table in [blocked, streams.json_lines(notes), *tables]:
            events = events.lookup(table, on="item")
        expected = {"item": "AB", "reason": None, "a": 1, "b": None, "code": 1, "price": None}
        self.assertEqual(self.results(events), [expected])


class Example(StreamCase):
    def test_the_tables_of_the_recommender_equal_those_of_duckdb(self):
        url = postgres.start(self.addCleanup)
        check_output([sys.executable, EXAMPLE / "generate.py", self.folder])
        sql(url, (EXAMPLE / "tables.sql").read_text())
        printed = check_output([sys.executable, EXAMPLE / "trending.py", self.folder, url], text=True)
        self.assertRegex(printed, r"top_items: \d+ events, \d{3} of them late, 0 left out")
        start, end = map(milliseconds, ["window_start", "window_end"])
        plain = duckdb.connect(config={"file_search_path": os.fspath(self.folder)})
        for ours, theirs in [
            (f"select category, {start}, rank, item, clicks, users from top_items", TOP_ITEMS),
            (f"select user_id, {start}, {end}, array_to_string(items, ' ') from visits", VISITS),
        ]:
            expected = sorted(tuple(map(str, row)) for row in plain.sql(theirs).fetchall())
            self.assertGreater(len(expected), 1_000)
            self.assertEqual(sql(url, ours), expected)
