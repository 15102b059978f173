"""Generates whole definitions, and compares the table that a sink would have with a plain computation.

Declared stages get late events. Handlers also get exceptions, and a deploy that is rolled back and repeated.
`MOBULA_SEEDS=0..1000` runs more of both, and `MOBULA_SEEDS=7` runs one.
"""

import os
import random
from collections import Counter, defaultdict
from dataclasses import dataclass
from itertools import groupby
from math import inf

from mobula import streams
from streams_app import append, written
from test_streams import StreamCase

from support import eventually

DELAY_MAX_MS, LATENESS_S, SPAN_MS = 40, 0.06, 10


def chosen_seeds(default):
    first, _, end = os.environ.get("MOBULA_SEEDS", f"0..{default}").partition("..")
    return range(int(first), int(end or int(first) + 1))


def events(chance, count=120):
    now, made = 0, []
    for _ in range(count):
        now += chance.randrange(8)
        delay = chance.randint(0, DELAY_MAX_MS) * (chance.random() < 0.25)
        made.append({"time": now - delay, "key": chance.randrange(3), "value": chance.randrange(50)})
    return made


def is_kept(row):
    return row["value"] % 3


def rekeyed(row):
    """The key follows from the value, so a revision moves a result to another key."""
    return {"key": row["value"] % 3, "value": row["value"]}


def windowed(windows):
    """Returns the results for the values by key, start and end, each with its time."""
    return [
        (end - 1, {"key": key, "window_start": start, "window_end": end, "value": sum(values)})
        for (key, start, end), values in windows.items()
    ]


class Chain:
    """Adds the same steps to a definition and to a plain list of times and rows."""

    def __init__(self, stream, rows, other, other_rows):
        self.stream, self.rows, self.other, self.other_rows = stream, rows, other, other_rows
        self.steps = []

    def filter(self, _):
        self.stream, self.rows = self.stream.filter(is_kept), [it for it in self.rows if is_kept(it[1])]

    def rekey(self, _):
        self.stream, self.rows = self.stream.map(rekeyed), [(time, rekeyed(row)) for time, row in self.rows]

    def hopping(self, chance):
        every = chance.randint(1, 20)
        length, windows = every + chance.choice([0, chance.randrange(30)]), defaultdict(list)
        for time, row in self.rows:
            for start in range(time // every * every, time - length, -every):
                windows[row["key"], start, start + length].append(row["value"])
        grouped = self.stream.group_by("key").hopping(length / 1000, every=every / 1000)
        self.stream, self.rows = grouped.aggregate(value=streams.sum_of("value")), windowed(windows)

    def sessions(self, chance):
        gap, sessions = chance.randint(1, 20), []
        for time, row in sorted(self.rows, key=lambda it: (it[1]["key"], it[0])):
            if not sessions or sessions[-1][0] != row["key"] or time >= sessions[-1][2]:
                sessions.append([row["key"], time, None, []])
            sessions[-1][2] = time + gap
            sessions[-1][3].append(row["value"])
        self.stream = (
            self.stream.group_by("key").sessions(gap / 1000).aggregate(value=streams.sum_of("value"))
        )
        self.rows = windowed({(key, start, end): values for key, start, end, values in sessions})

    def top(self, chance):
        self.hopping(chance)
        count = chance.randint(1, 2)
        best = sorted(self.rows, key=lambda it: (it[0], -it[1]["value"], it[1]["key"]))
        lists = (list(rows)[:count] for _, rows in groupby(best, lambda it: it[0]))
        self.rows = [(time, {**row, "rank": n + 1}) for it in lists for n, (time, row) in enumerate(it)]
        self.stream = self.stream.group_by().top(count, by="value")

    def join(self, chance):
        within = chance.randrange(10)
        self.stream = self.stream.join(self.other, on="key", within=within / 1000).map(
            lambda it: {"key": it["key"], "value": it["value"] + 2 * it["value_right"]}
        )
        self.rows = [
            (max(time, right["time"]), {"key": left["key"], "value": left["value"] + 2 * right["value"]})
            for time, left in self.rows
            for right in self.other_rows
            if left["key"] == right["key"] and abs(time - right["time"]) <= within
        ]


@dataclass
class Old:
    kind = "shop"
    views: streams.Tumbling = streams.tumbling(milliseconds=SPAN_MS)

    def handle(self, event, ctx):
        ctx.wake_at(self.views.add(ctx.time, event["value"]))
        if event["value"] % 13 == 0:
            raise ValueError("it is unlucky")

    def wake(self, ctx):
        self.close("views", ctx)

    def close(self, name, ctx):
        if window := getattr(self, name).close(ctx.time):
            ctx.emit([name, int(ctx.key), window.start, window.value.sum, ctx.time])
            if window.value.sum % 17 == 0 and name == "views":
                raise ZeroDivisionError


@dataclass
class New(Old):
    sales: streams.Tumbling = streams.tumbling(milliseconds=SPAN_MS)

    def handle(self, event, ctx):
        self.sales.add(ctx.time, event["value"])
        super().handle(event, ctx)

    def wake(self, ctx):
        super().wake(ctx)
        self.close("sales", ctx)


class Generated(StreamCase):
    def test_the_final_table_of_declared_stages_is_that_of_a_plain_computation(self):
        seeds, compared = chosen_seeds(12), 0
        for seed in seeds:
            chance = random.Random(seed)
            left, right = events(chance), events(chance)
            source, other = (
                self.source(it, f"{seed}-{id(it)}.jsonl").time("time").disorder(0) for it in (left, right)
            )
            chain = Chain(source, [(it["time"], it) for it in left], other, right)
            for _ in range(chance.randint(1, 4)):
                before = chance.choice([[], [], ["filter"], ["rekey"]])
                for step in *before, chance.choice(["hopping", "sessions", "top", "join"]):
                    getattr(chain, step)(chance)
                    chain.steps.append(step)
            table, about = Counter(), f"MOBULA_SEEDS={seed}: {chain.steps}"
            for row in self.results(chain.stream.changes().lateness(LATENESS_S), f"out-{seed}"):
                is_retracted = row.pop("retracted")
                table[tuple(row.items())] += -1 if is_retracted else 1
                self.assertGreaterEqual(table[tuple(row.items())], 0, about)
            self.assertEqual(self.status.bad, 0, about)
            if self.status.left_out:
                # A part of a split session may end before the lateness.
                self.assertIn("sessions", chain.steps[1:], about)
            else:
                self.assertEqual(+table, Counter(tuple(row.items()) for _, row in chain.rows), about)
                compared += 1
        self.assertGreaterEqual(compared, len(seeds) * 3 // 4)

    def test_handlers_send_whole_windows_in_time_through_exceptions_and_a_rollback(self):
        for seed in chosen_seeds(3):
            chance, path, out = (
                random.Random(seed),
                self.folder / f"{seed}.jsonl",
                self.folder / f"out-{seed}",
            )
            made = sorted(events(chance), key=lambda it: it["time"])
            cuts = [0, *sorted(chance.sample(range(1, 100), 3)), len(made)]
            made.append({"time": 10_000, "key": 9, "value": 1})
            source = streams.json_lines(path).follow().time("time").disorder(0).idle_after(inf)
            for cls, first, end in zip([Old, New, Old, New], cuts, [*cuts[1:-1], len(made)]):
                append(path, made[first:end])
                shops = source.by("key", cls).write(streams.json_lines(out)).workers(1).bad_rows_max(1)
                with shops.start("shops", journal=self.folder / f"{seed}.db") as stream:
                    eventually(lambda stream=stream, end=end: stream.status().records == end)
            sums = Counter()
            for event in [it for it in made[:-1] if it["value"] % 13]:
                sums[event["key"], event["time"] // SPAN_MS * SPAN_MS] += event["value"]
            sent, about = written(out), f"MOBULA_SEEDS={seed}"
            for name, key, start, total, time in sent:
                self.assertEqual((total, time), (sums[key, start], start + SPAN_MS), f"{about}: {name}")
            sendable = sorted(window for window, total in sums.items() if total % 17)
            self.assertEqual(sorted((it[1], it[2]) for it in sent if it[0] == "views"), sendable, about)
            # All windows that begin after the last deploy are whole.
            sales = {(it[1], it[2]) for it in sent if it[0] == "sales"}
            self.assertLessEqual({it for it in sendable if it[1] > made[cuts[3] - 1]["time"]}, sales, about)
