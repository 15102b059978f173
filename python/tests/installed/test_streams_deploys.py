"""Deploys that change the columns, the stages or the code of declared windows, and reads of one window."""

import json
import random
import subprocess
import sys
import textwrap
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from urllib.error import HTTPError
from urllib.request import urlopen

import postgres
from mobula import streams
from mobula.streams import count, max_of, sum_of
from streams_app import append, written
from test_streams import StreamCase
from test_streams_generated import chosen_seeds

from support import Launched, TestCase, eventually

APP = """
from math import inf
from mobula import streams
{prelude}
FACTOR = {factor}

def scaled(row):
    {docstring}
    return {{**row, "n": row["n"] * FACTOR}}

events = streams.json_lines("in.jsonl").follow().time("time").disorder(0).idle_after(inf)
windows = events.group_by("k").tumbling(0.01).aggregate({columns}).map(scaled)
stream = windows.branch(lambda it: it.changes().write(streams.json_lines("out"))){further}
stream.workers(1).checkpoint_interval(0.05).declare("test")
"""
SETTERS = """
from rates import RATES, add

class Config:
    rate = 1
    set = classmethod(lambda cls, it: setattr(cls, "rate", it))

def load(it):
    global FACTOR
    FACTOR = it
"""
SHOW_DIGESTS = """
import app, runpy
from mobula._streams.versions import with_versions

for names in vars(app), runpy.run_path("app.py", run_name="__main__"):
    calls = with_versions(names["stream"]._calls)
    print(next(it["declared"]["way"] for it in calls if "way" in it.get("declared", ())))
"""
FURTHER = ".group_by().tumbling(1).aggregate(n=sum_of('n')).changes().write(streams.json_lines('all'))"
HARMLESS = {
    "prelude": "# A comment.\nfrom mobula.streams import sum_of\nOTHER = 1\ndef unused(): pass",
    "docstring": '"""Scales a row."""',
    "further": FURTHER,
}


def app(**changes):
    usual = {"prelude": "", "factor": 1, "docstring": "", "columns": "n=streams.count()", "further": ""}
    return APP.format(**{**usual, **changes})


@dataclass
class Values:
    values: list[int] = field(default_factory=list)

    def add(self, event):
        self.values.append(event["v"])

    def merge(self, other):
        self.values += other.values
        return self

    def result(self):
        return sorted(self.values)


#: The aggregates among which deploys choose, each with its plain computation.
AGGREGATES = [(count(), len), (sum_of("v"), sum), (max_of("v"), max), (Values, sorted)]


class Deploying(StreamCase):
    def setUp(self):
        super().setUp()
        self.path, self.records = self.folder / "in.jsonl", 0
        self.events = self.source([]).follow().time("time").disorder(0).idle_after(inf)

    @contextmanager
    def deployed(self, stream, times, **options):
        """Runs a version until it has handled the events of these times, all but the newest."""
        append(self.path, [{"time": time, "k": "a", "v": time} for time in times])
        self.records += len(times)
        with self.start(stream, **options) as handle:
            eventually(lambda: handle.status().records == self.records)
            yield handle

    def deploy(self, stream, times):
        with self.deployed(stream, times) as handle:
            eventually(lambda: handle.status().watermark == max(times) - 1)

    def table(self, *columns):
        """Returns these columns of the results that stand, by the starts of their windows."""
        rows = {}
        for row in written(self.folder / "out"):
            if row.get("retracted"):
                del rows[row["window_start"]]
            else:
                rows[row["window_start"]] = tuple(row.get(name, "absent") for name in columns)
        return rows


class Columns(Deploying):
    def test_a_replaced_column_behind_a_function_makes_the_next_stage_withhold_its_windows(self):
        def chain(extra):
            tens = self.events.group_by("k").tumbling(0.01).aggregate(n=count(), extra=extra)
            return tens.filter(lambda it: it["n"]).group_by("k").tumbling(0.02).aggregate(n=sum_of("n"))

        self.deploy(chain(count()), range(25))
        with self.deployed(chain(max_of("v")), range(25, 62)) as stream:
            eventually(lambda: (stream.status().watermark, stream.status().left_out) == (60, 1))
        self.assertEqual(self.table("n"), {0: (20,), 40: (20,)})

    def test_a_new_aggregate_that_fails_for_the_nulls_of_a_new_column_leaves_the_others_whole(self):
        def chain(first, second):
            tens = self.events.group_by("k").tumbling(0.01).aggregate(n=count(), **first)
            return tens.group_by().tumbling(0.04).aggregate(n=sum_of("n"), **second)

        self.deploy(chain({}, {}), range(15))
        self.deploy(chain({"v": count()}, {"all": Values}), range(15, 82))
        self.assertEqual(self.table("n", "all"), {0: (40, None), 40: (40, [10] * 4)})

    def test_a_top_list_whose_score_is_replaced_is_withheld_from_the_next_stage(self):
        def chain(score):
            tens = self.events.group_by("k").tumbling(0.01).aggregate(n=count(), score=score)
            return tens.group_by().top(1, by="score").group_by().tumbling(0.04).aggregate(n=sum_of("n"))

        self.deploy(chain(count()), range(15))
        self.deploy(chain(max_of("v")), range(15, 82))
        self.assertEqual(self.table("n"), {40: (40,)})

    def test_a_top_list_counts_the_results_without_a_score(self):
        events = self.source([{"time": 1, "k": "a", "v": None}, {"time": 1, "k": "b", "v": 1}]).time("time")
        best = events.group_by("k").tumbling(1).aggregate(v=max_of("v")).group_by().top(2, by="v")
        (warning,) = best.write(streams.json_lines(self.folder / "out")).run().warnings
        self.assertRegex(warning, r"score is null.*\(once\)")
        self.assertEqual(self.table("k"), {0: ("b",)})

    def test_a_new_column_is_null_in_earlier_windows_whose_other_columns_are_still_corrected(self):
        windows = self.events.group_by("k").tumbling(0.01)
        self.deploy(windows.aggregate(n=count(), sum=sum_of("v")).changes(), [1, 11, 12])
        added = windows.aggregate(all=Values, sum=sum_of("v"), high=max_of("v"), n=count()).changes()
        with self.deployed(added, [13, 2, 21, 22, 31]) as stream:
            self.assertEqual(stream.status().left_out, 0)
        expected = {0: (2, 3, None, None), 10: (3, 36, None, None), 20: (2, 43, 22, [21, 22])}
        self.assertEqual(self.table("n", "sum", "high", "all"), expected)
        (retraction,) = (row for row in written(self.folder / "out") if row["retracted"])
        self.assertEqual((retraction["n"], retraction["high"]), (1, None))

    def test_a_column_that_is_computed_otherwise_makes_the_ended_windows_final(self):
        windows = self.events.group_by("k").tumbling(0.01)
        self.deploy(windows.aggregate(n=count(), x=sum_of("v")).changes(), [1, 11, 12])
        with self.deployed(windows.aggregate(n=count(), x=max_of("v")).changes(), [2, 21, 22, 31]) as stream:
            eventually(lambda: stream.status().left_out == 1)
        self.assertEqual(self.table("n", "x"), {0: (1, 1), 10: (2, None), 20: (2, 22)})

    def test_a_later_stage_does_not_add_up_a_part_of_a_new_column(self):
        def chain(**new):
            first = self.events.group_by("k").tumbling(0.03).aggregate(n=count(), **new)
            best = first.group_by().top(1, by="n")
            return best.group_by().tumbling(0.02).aggregate(**{it: sum_of(it) for it in ["n", *new]})

        self.deploy(chain(), [1, 2])
        self.deploy(chain(x=sum_of("v")), [3, 31, 80])
        self.assertEqual(self.table("n", "x"), {20: (3, None), 40: (1, 31)})

    def test_a_corrected_top_list_has_null_in_results_from_before_a_new_column(self):
        def best(**new):
            windows = self.events.group_by("v").tumbling(0.01).aggregate(n=count(), **new)
            return windows.group_by().top(2, by="n").changes()

        self.deploy(best(), [1, 2, 11, 12])
        self.deploy(best(x=sum_of("v")), [2, 13])
        rows = [(it["v"], it["n"], it["x"], it["retracted"]) for it in written(self.folder / "out")[-2:]]
        self.assertEqual(rows, [(2, 2, None, False), (1, 1, None, False)])

    def test_generated_deploys_keep_each_column_that_they_do_not_change(self):
        for seed in chosen_seeds(1):
            with self.subTest(seed=seed):
                self.setUp()
                self.check_deploys(random.Random(seed))

    def check_deploys(self, chance):
        windows = self.events.group_by("k").hopping(0.02, every=0.01)
        now, times, columns, since, versions = 0, [], {}, {}, []
        for _ in range(5):
            former, names = columns, chance.sample("abcd", chance.randint(1, 4))
            kept = {name: it for name, it in former.items() if chance.random() < 0.8}
            columns = {name: kept.get(name) or chance.choice(AGGREGATES) for name in names}
            begun = now - 1 if times else -inf
            since = {name: since[name] if former.get(name) is it else begun for name, it in columns.items()}
            new = sorted(now + chance.randint(1, 45) for _ in range(8))
            self.deploy(windows.aggregate(**{name: it[0] for name, it in columns.items()}), new)
            now, times = new[-1], times + new
            versions.append((now, columns, since))
        values = defaultdict(list)
        for time in times:
            for start in time // 10 * 10, time // 10 * 10 - 10:
                values[start].append(time)
        expected = []
        for start in sorted(it for it in values if it + 20 < now):
            _, columns, since = next(it for it in versions if start + 20 < it[0])
            row = {
                name: it[1](values[start]) if start > since[name] else None for name, it in columns.items()
            }
            expected.append({"k": "a", "window_start": start, "window_end": start + 20, **row})
        self.assertEqual(written(self.folder / "out"), expected)

    def test_a_missing_field_that_is_optional_leaves_the_event_in_the_other_columns(self):
        events = self.source([{"time": 1, "v": 1, "device": {"id": 7}}, {"time": 2, "v": 2}], "other.jsonl")
        optional = {"n": count("device", optional=True), "id": max_of("device.id", optional=True)}
        (row,) = self.results(events.time("time").group_by().tumbling(1).aggregate(v=sum_of("v"), **optional))
        self.assertEqual((row["v"], row["n"], row["id"], self.status.bad), (3, 1, 7, 0))
        self.assertRaisesRegex(TypeError, "name of a field", count, optional=True)

    def test_an_aggregate_that_returns_its_new_state_is_refused(self):
        class Returning(Values):
            def merge(self, other):
                return Returning(self.values + other.values)

        events = self.source([{"time": 1, "v": 1}, {"time": 2, "v": 2}], "other.jsonl").time("time")
        self.assertEqual(self.results(events.group_by().tumbling(1).aggregate(all=Returning)), [])
        self.assertIn("`Returning.merge` must change `self`", self.reasons)


class Reads(Deploying):
    def test_a_read_can_ask_for_the_window_that_ends_next(self):
        windows = self.events.group_by("k").hopping(0.03, every=0.01)
        self.deploy(windows.aggregate(n=count()), [1, 11, 22, 33, 34])
        with self.deployed(windows.aggregate(n=count(), all=Values), [35], listen=0) as stream:
            eventually(lambda: stream.status().watermark == 34)
            expected = {"k": "a", "window_start": 10, "window_end": 40, "n": 4, "all": None}
            self.assertEqual(stream.read_window("by-k", "a").state, expected)
            self.assertEqual(json.load(urlopen(f"{stream.url}/test/by-k/a?window=now")), expected)
            self.assertIsNone(stream.read_window("by-k", "b"))
            with self.assertRaisesRegex(HTTPError, "400"):
                urlopen(f"{stream.url}/test/by-k/a?window=later")
            with self.assertRaisesRegex(streams.StreamError, 'no stage "other"'):
                stream.read_window("other", "a")


class Digests(TestCase):
    def digests(self, source):
        """Returns the digests of the ways in a program, as a module and as a script."""
        (self.folder / "app.py").write_text(source[: source.index("stream.workers")])
        return subprocess.check_output([sys.executable, "-Bc", SHOW_DIGESTS], cwd=self.folder).split()

    def test_only_what_a_function_uses_changes_its_digest(self):
        first = self.digests(app())
        self.assertEqual(self.digests(app(**HARMLESS)), first)
        for changed in app(factor=2), app().replace("\ndef scaled", "if True:\n    FACTOR += 1\ndef scaled"):
            self.assertFalse(set(self.digests(changed)) & set(first))

    def test_a_call_in_an_assignment_counts_if_it_may_change_what_a_function_uses(self):
        def digest(call):
            code = f"{SETTERS}loaded = {call}\ndef scaled"
            return self.digests(app(docstring="Config.rate, RATES").replace("def scaled", code))[0]

        (self.folder / "rates.py").write_text("RATES = []\nadd = RATES.append")
        for call in "load({})", "list(map(load, [{}]))", "Config.set({})", "add({})":
            self.assertNotEqual(digest(call.format(2)), digest(call.format(3)), call)
        self.assertEqual(digest("abs(2)"), digest("abs(3)"))

    def test_neither_a_function_that_builds_the_stream_nor_a_local_variable_counts(self):
        def digests(columns):
            head, _, body = app(columns=columns, docstring="stream = None").partition("events =")
            body, start, rest = body.partition("stream.workers")
            body = textwrap.indent(f"global stream\nevents ={body}", "    ")
            return self.digests(f"{head}def build():\n{body}build()\n{start}{rest}")

        self.assertEqual(digests("n=streams.count()"), digests("n=streams.count(), m=streams.count()"))


class Cluster(TestCase):
    def test_three_nodes_keep_their_columns_and_check_says_what_becomes_final(self):
        journal, path = postgres.start(self.addCleanup), self.folder / "in.jsonl"
        keys = range(12)

        def run(source, times, records):
            (self.folder / "app.py").write_text(source)
            cluster = Launched(self.folder, self.addCleanup, "--app=app.py", f"--journal={journal}")

            def shows(**wanted):
                found = json.loads(cluster.run("mobula", "streams", "--json")[0])["streams"]
                return found and wanted.items() <= found[0].items()

            eventually(lambda: shows(nodes=3, state="running"))
            append(path, [{"time": time, "k": key} for time in times for key in keys])
            eventually(lambda: shows(records=records * len(keys), watermark=max(times) - 1))
            return cluster

        def checked(source):
            (self.folder / "new").mkdir(exist_ok=True)
            (self.folder / "new/app.py").write_text(source)
            return cluster.run("mobula", "check", "--", "mobula", "node", "--app=new/app.py")[0]

        append(path, [])
        cluster = run(app(), [1, 11, 12], 3)
        eventually(lambda: len(written(self.folder / "out")) == len(keys))
        second = app(**HARMLESS, columns="last=streams.max_of('time'), n=streams.count()")
        self.assertRegex(checked(app(factor=2)), "by-k could no longer retract its earlier results")
        findings = checked(second)
        self.assertIn("by-k.last is null in the windows that have begun before", findings)
        self.assertNotIn("retract", findings)
        cluster.stop()
        run(second, [2, 21, 31], 6)
        eventually(lambda: len(written(self.folder / "out")) == 5 * len(keys))
        rows = [it for it in written(self.folder / "out") if not it["retracted"]][len(keys) :]
        expected = [(0, 2, None), (10, 2, None), (20, 1, 21)] * len(keys)
        self.assertCountEqual([(it["window_start"], it["n"], it["last"]) for it in rows], expected)
