"""Late events, single records that fail, and streams that are more than one line."""

import json
import random
import time
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import groupby
from subprocess import check_output

import mobula
import postgres
from mobula import streams
from streams_app import Shop, append, written
from test_streams import StreamCase

from support import PATIENCE_S, eventually


@dataclass
class Sales:
    spans: streams.Tumbling = streams.tumbling(milliseconds=10)
    visits: streams.Session = streams.session(milliseconds=7)

    def handle(self, sale, ctx):
        ctx.wake_at(self.spans.add(ctx.time, sale["amount"]))
        ctx.wake_at(self.visits.add(ctx.time, sale["amount"]))

    def wake(self, ctx):
        for kind in "spans", "visits":
            if window := getattr(self, kind).close(ctx.time):
                ctx.emit([kind, ctx.key, window.start, window.end, window.value.count, window.value.sum])


@dataclass
class RollUp:
    spans: streams.Tumbling = streams.tumbling(milliseconds=50)

    def handle(self, result, ctx):
        ctx.wake_at(self.spans.add(ctx.time, result[-1]))

    def wake(self, ctx):
        if window := self.spans.close(ctx.time):
            ctx.emit(["rolled", ctx.key, window.start, window.end, window.value.count, window.value.sum])


@dataclass
class Forgetful:
    spans: streams.Tumbling = streams.tumbling(milliseconds=10)

    def handle(self, _, ctx):
        ctx.wake_at(self.spans.add(ctx.time, 1))

    def wake(self, ctx):
        if window := self.spans.close(ctx.time):
            ctx.emit([window.start, window.value.count, ctx.revision])
            ctx.forget()


@dataclass
class Counting:
    def handle(self, result, ctx):
        ctx.emit(result)


@dataclass
class Fragile:
    country: str = ""

    def handle(self, event, ctx):
        if ctx.key == "hangs":
            time.sleep(3_600)
        self.country = None if ctx.key == "null" else "DE"
        ctx.emit(ctx.key)


def delayed_sales(shops):
    """The sales of each shop are in order, but come in batches with random delays."""
    sales = []
    for shop in range(shops):
        draw, arrival = random.Random(shop).randrange, 0
        for at in sorted(draw(250) for _ in range(40)):
            arrival = max(arrival, at + (draw(150) if draw(10) == 0 else 0))
            sales.append((arrival, {"t": at, "shop": str(shop), "amount": draw(100)}))
    return [sale for _, sale in sorted(sales, key=lambda it: it[0])]


def plain_computation(sales):
    results, rolled = [], defaultdict(list)
    for shop, same in groupby(sorted(sales, key=lambda it: it["shop"]), lambda it: it["shop"]):
        own, visits = list(same), []
        for sale in own:
            if not visits or sale["t"] - visits[-1][-1]["t"] >= 7:
                visits.append([])
            visits[-1].append(sale)
        groups = [("visits", it[0]["t"], it[-1]["t"] + 7, it) for it in visits]
        groups += [("spans", at, at + 10, list(it)) for at, it in groupby(own, lambda it: it["t"] // 10 * 10)]
        for kind, start, end, group in groups:
            results.append([kind, shop, start, end, len(group), sum(it["amount"] for it in group)])
            rolled[f"{kind}/{int(shop) // 5}", (end - 1) // 50 * 50].append(results[-1][-1])
    results += [["rolled", key, at, at + 50, len(sums), sum(sums)] for (key, at), sums in rolled.items()]
    return sorted(results)


def after_revisions(results):
    latest = defaultdict(list)
    for result in results:
        kind, key, start, end, count, _ = result
        latest[kind, key] = [it for it in latest[kind, key] if it[3] <= start or end <= it[2]]
        latest[kind, key] += [result] if count else []
    return sorted(it for same in latest.values() for it in same)


class Time(StreamCase):
    def test_delayed_batches_change_no_window_and_no_roll_up(self):
        sales, first = delayed_sales(shops=100), self.folder / "first"
        shops = self.source(sales).time("t").disorder(0).by("shop", Sales).lateness(3_600)
        shops = shops.write(streams.json_lines(first))
        rolled = self.results(shops.by(lambda it: (it[0], int(it[1]) // 5), RollUp))
        self.assertGreater(self.status.late, 1_000)
        self.assertEqual((self.status.left_out, self.status.warnings), (0, []))
        self.assertTrue(after_revisions(written(first) + rolled) == plain_computation(sales))

    def test_a_late_event_revises_its_window_within_the_lateness_also_if_the_key_was_forgotten(self):
        events = [{"t": at, "k": key} for at, key in zip([1, 30, 2, 50, 3], "abaca")]
        counts = self.source(events).time("t").disorder(0).by("k", Forgetful).lateness(0.04)
        found = self.results(counts.by(lambda _: "", Counting))
        self.assertEqual(found, [[0, 1, 0], [0, 2, 1], [30, 1, 0], [50, 1, 0]])
        self.assertEqual((self.status.late, self.status.left_out), (2, 1))
        left_out, unseen = sorted(self.status.warnings, reverse=True)
        self.assertIn("forgetful has left events out", left_out)
        self.assertIn("counting has handled a revised result", unseen)

    def test_a_late_session_neither_forgets_an_open_one_nor_cancels_its_timer(self):
        @dataclass
        class Visit:
            visits: streams.Session = streams.session(milliseconds=10)
            due: int = 0

            def handle(self, _, ctx):
                ctx.cancel_wake(self.due)
                self.due = self.visits.add(ctx.time, 1)
                ctx.wake_at(self.due)

            def wake(self, ctx):
                if window := self.visits.close(ctx.time):
                    ctx.emit(window.start)
                    ctx.forget()

        events = [{"t": at, "k": key} for at, key in zip([100, 101, 20, 900, 901, 105], "abaaba")]
        found = self.results(self.source(events).time("t").disorder(0).by("k", Visit))
        self.assertEqual((found, self.status.left_out), ([20, 100, 101, 900, 901], 1))

    def test_a_late_event_leaves_the_window_of_another_field_its_timer(self):
        @dataclass
        class Tills:
            spans: dict[str, streams.Tumbling] = field(default_factory=dict)
            due: int = 0

            def handle(self, sale, ctx):
                ctx.cancel_wake(self.due)
                spans = self.spans.setdefault(sale["by"], streams.Tumbling(milliseconds=10))
                self.due = spans.add(ctx.time, 1) + sale["grace"]
                ctx.wake_at(self.due)

            def wake(self, ctx):
                for window in filter(None, (it.close(ctx.time) for it in self.spans.values())):
                    ctx.emit([ctx.key, window.start])

        sales = [{"t": at, "by": by, "grace": it} for at, by in [(61, "cash"), (2, "card")] for it in (0, 3)]
        found = self.results(self.source(sales).time("t").disorder(0).by("grace", Tills))
        self.assertEqual(sorted(found), [["0", 0], ["0", 60], ["3", 0], ["3", 60]])

    def test_each_event_is_in_one_session_or_left_out_whenever_keys_are_deleted(self):
        @dataclass
        class Visit:
            visits: streams.Session = streams.session(milliseconds=7)

            def handle(self, _, ctx):
                ctx.wake_at(self.visits.add(ctx.time, 1))

            def wake(self, ctx):
                if window := self.visits.close(ctx.time):
                    ctx.emit(["visits", ctx.key, window.start, window.end, window.value.count, 0])
                    if not hasattr(self, "keep"):
                        ctx.forget()

        class Brief(Visit):
            keep = 0.008

        draw = random.Random(1).randrange
        sales = [{"t": at // 8 - draw(20) * (draw(3) == 0), "shop": draw(40)} for at in range(3_000)]
        source = self.source(sales).time("t").disorder(0)
        for name, cls, lateness in ("a", Visit, 0), ("b", Visit, 0.008), ("c", Brief, 0.004):
            visits = after_revisions(self.results(source.by("shop", cls).lateness(lateness), name))
            self.assertEqual(sum(it[4] for it in visits) + self.status.left_out, len(sales), name)
            self.assertLess(self.status.left_out, self.status.late, name)

    def test_revisions_that_miss_their_earlier_results_are_counted(self):
        sales = [(1, "a", 9), (2, "b", 1), (3, "c", 9), (4, "d", 9), (60, "e", 0)]
        sales += [(5, "a", -9), (5, "b", 1), (5, "c", 1), (5, "d", -5)]
        source = self.source([{"t": at, "shop": shop, "amount": it} for at, shop, it in sales])
        spans = source.time("t").disorder(0).by("shop", Sales).filter(lambda it: it[0] == "spans")
        large = spans.filter(lambda it: it[-1] > 0).flat_map(lambda it: [it] * (it[-1] > 4))
        self.results(large.by(lambda it: it[4], RollUp).lateness(3_600))
        stray, dropped = sorted(self.status.warnings)
        self.assertRegex(dropped, r"^sales has a revision that a `filter` .* \(2 times\)$")
        self.assertRegex(stray, r"^rollup has got a revision under another key .* \(once\)$")

    def test_a_revision_that_changes_its_key_is_counted_after_a_restart(self):
        source = self.source([{"t": 1, "amount": 9}, {"t": 11, "amount": 1}, {"t": 120, "amount": 0}])
        sales = source.follow().time("t").disorder(0).idle_after(float("inf")).by(lambda _: "", Blind)
        rolled = sales.map(lambda it: [it["sum"]]).by(lambda it: int(it[0]), RollUp).lateness(3_600)
        with self.start(rolled):
            eventually(lambda: written(self.folder / "out"))
        # Only the second sale changes the sum, which is the key.
        self.source([{"t": 2, "amount": 0}, {"t": 12, "amount": 1}, {"t": 121, "amount": 0}])
        with self.start(rolled) as stream:
            eventually(lambda: len(written(self.folder / "out")) == 4)
            eventually(lambda: stream.status().warnings)
            [unmatched] = stream.status().warnings
        self.assertRegex(unmatched, r"^rollup has got a revision of an old window .* \(once\)$")

    def test_a_timer_without_a_window_that_may_fire_again_is_counted_unless_it_asks(self):
        @dataclass
        class ByHand:
            count: int = 0

            def handle(self, _, ctx):
                self.count += 1
                ctx.wake_at(ctx.time // 10 * 10 + 10)

            def wake(self, ctx):
                ctx.emit([self.count, ctx.is_late if ctx.key == "asks" else None])
                ctx.forget()

        events = [(1, "a"), (1, "asks"), (30, "b"), (2, "a"), (2, "asks")]
        source = self.source([{"t": at, "k": key} for at, key in events]).time("t").disorder(0)
        self.assertEqual(
            [it[1] for it in self.results(source.by("k", ByHand))], [None, False, None, True, None]
        )
        (warning,) = self.status.warnings
        self.assertRegex(warning, r"^byhand has emitted from a timer .*`ctx.is_late`.* \(once\)$")

    def test_a_result_that_is_made_of_two_windows_is_revised_whole_also_in_a_roll_up(self):
        @dataclass
        class Till:
            cash: streams.Tumbling = streams.tumbling(milliseconds=10)
            card: streams.Tumbling = streams.tumbling(milliseconds=10)

            def handle(self, sale, ctx):
                ctx.wake_at(getattr(self, sale["by"]).add(ctx.time, 1))

            def wake(self, ctx):
                if windows := [it for it in (self.cash.close(ctx.time), self.card.close(ctx.time)) if it]:
                    ctx.emit([sum(it.value.count for it in windows)])

        def receive(effects):
            append(folder / "got.jsonl", [(it.value[-2:], it.revision) for it in effects])

        sales = [{"t": at, "by": by} for at, by in [(1, "cash"), (60, "cash"), (2, "card"), (3, "cash")]]
        tills, folder = self.source(sales, "in").time("t").disorder(0).by(lambda _: "", Till), self.folder
        status = tills.by(lambda _: "", RollUp).write(streams.call(receive)).workers(1).run()
        self.assertEqual((written(folder), status.warnings), ([[[1, 1], 0], [[1, 3], 1], [[1, 1], 0]], []))

    def test_results_whose_revisions_a_roll_up_cannot_follow_are_reported(self):
        class Unclear(Sales):
            def wake(self, ctx):
                windows = self.spans.close(ctx.time), self.visits.close(ctx.time)
                if all(windows) and not ctx.revision:
                    ctx.emit([1])

        sales = self.source([{"t": at, "amount": 1} for at in (3, 60, 2)]).time("t").disorder(0)
        self.results(sales.by(lambda _: "", Unclear).by(lambda _: "", RollUp))
        self.assertRegex(" ".join(self.status.warnings), "closes unlike windows.*has emitted nothing")

    def test_the_end_of_the_input_fires_the_timers_that_timers_set(self):
        @dataclass
        class Visit:
            last: int = -1

            def handle(self, _, ctx):
                if self.last < 0:
                    ctx.wake_at(ctx.time + 100)
                self.last = ctx.time

            def wake(self, ctx):
                ctx.emit(self.last) if ctx.time >= self.last + 100 else ctx.wake_at(self.last + 100)

        visits = self.source([{"t": 0}, {"t": 60}]).time("t").by(lambda _: "", Visit)
        self.assertEqual((self.results(visits), self.status.warnings), ([60], []))

    def test_expired_keys_are_freed_when_time_has_advanced(self):
        class Brief(Shop):
            keep = 1

        def keys():
            return sum(stage["keys"] for stage in stream.status().stages)

        source = self.source([{"t": key // 999, "k": key} for key in range(1_000)]).follow()
        with self.start(source.time("t").disorder(0).idle_after(float("inf")).by("k", Brief)) as stream:
            eventually(lambda: keys() == 999)
            self.source([{"t": 60_000, "k": 0}])
            eventually(lambda: keys() == 0)


@dataclass
class Blind:
    """It knows nothing of revisions."""

    spans: streams.Tumbling = streams.tumbling(milliseconds=10)

    def handle(self, sale, ctx):
        ctx.wake_at(self.spans.add(ctx.time, sale["amount"]))

    def wake(self, ctx):
        if window := self.spans.close(ctx.time):
            ctx.emit({"start": window.start, "sum": window.value.sum})


class SinksThatAppend(StreamCase):
    ONCE, REVISED = [(0, 100), (30, 7)], [(0, 100), (0, 103), (30, 7)]

    def sales(self, cls, sales=((1, 100), (30, 7), (2, 1), (3, 2))):
        source = self.source([{"t": at, "amount": it} for at, it in sales], cls.__name__)
        return source.time("t").disorder(0).by(lambda _: "", cls)

    def sums(self, stream, name="out"):
        return [(it["start"], it["sum"]) for it in self.results(stream, name)]

    def test_a_window_is_sent_once_unless_the_stream_states_its_lateness(self):
        sales = self.sales(Blind)
        self.assertEqual((self.sums(sales), self.status.left_out), (self.ONCE, 2))
        (warning,) = self.status.warnings
        self.assertRegex(warning, r"^blind has left events out.*`lateness`.*`ctx.revision` \(2 times\)$")
        self.assertEqual((self.sums(sales.lateness(1), "stated"), self.status.warnings), (self.REVISED, []))

    def test_a_handler_that_closes_a_window_and_looks_at_its_revision_has_it_revised(self):
        class Large(Blind):
            def wake(self, ctx):
                if (window := self.spans.close(ctx.time)) and window.value.sum > 100:
                    ctx.emit({"start": window.start, "sum": window.value.sum, "revision": ctx.revision})

        class Marking(Counting):
            def handle(self, result, ctx):
                ctx.emit({**result, "revision": ctx.revision})

        large = self.sales(Large, [(1, 100), (30, 7), (2, 1), (31, 0), (32, 0), (3, 2)])
        self.assertEqual(self.sums(large.by("start", Counting), "large"), [(0, 101), (0, 103)])
        sales = self.sales(Blind)
        self.assertEqual(self.sums(sales.by("start", Marking), "marked"), self.ONCE)
        self.assertEqual(self.status.left_out, 2)

    def test_a_table_that_upserts_gets_the_revision_that_a_file_beside_it_misses(self):
        url = postgres.start(self.addCleanup)
        query = ["psql", "--no-psqlrc", "--no-align", "--tuples-only", url, "--command"]
        check_output([*query, "create table t (start int primary key, sum int)"])
        sums = self.sums(self.sales(Blind).write(streams.postgres(url, "t").upsert("start")))
        self.assertEqual((sums, self.status.left_out), (self.ONCE, 1))
        self.assertRegex(self.status.warnings[0], r"out only appends.*\(once\)$")
        self.assertEqual(check_output([*query, "table t order by start"], text=True), "0|103\n30|7\n")

    def test_a_function_that_gets_a_revision_without_looking_at_it_is_warned_about(self):
        sales = self.sales(Blind).workers(1).write(streams.call(len))
        (warning,) = sales.run().warnings
        self.assertIn("has not looked at `Effect.revision`", warning)
        self.assertEqual(sales.lateness(1).run().warnings, [])

    def test_each_sale_is_in_one_row_of_each_kind_or_is_left_out(self):
        @dataclass
        class Visits(Blind):
            spans: streams.Session = streams.session(milliseconds=7)

        @dataclass
        class Tills(Blind):
            others: streams.Tumbling = streams.tumbling(milliseconds=10)

            def handle(self, _, ctx):
                ctx.wake_at((self.spans, self.others)[ctx.time % 2].add(ctx.time, 1))

            def wake(self, ctx):
                if windows := [it for it in (self.spans.close(ctx.time), self.others.close(ctx.time)) if it]:
                    ctx.emit({"start": windows[0].start, "sum": sum(it.value.sum for it in windows)})

        draw = random.Random(1).randrange
        sales = [(5 * at + draw(5) - draw(30) * (draw(3) == 0), 1) for at in range(500)]
        for cls in Blind, Visits, Tills:
            sums = self.sums(self.sales(cls, sales), f"{cls.__name__}.out")
            self.assertEqual(sum(it for _, it in sums) + self.status.left_out, len(sales), cls)
            self.assertEqual(len(dict(sums)), len(sums), cls)
            self.assertLess(self.status.left_out, self.status.late, cls)

    def test_an_event_that_is_left_out_fires_no_timer_and_brings_no_forgotten_key_back(self):
        @dataclass
        class Trusting(Blind):
            total: int = 0

            def handle(self, sale, ctx):
                self.total += sale["amount"]
                Blind.handle(self, sale, ctx)

            def wake(self, ctx):
                ctx.emit({"start": self.spans.close(ctx.time).start, "sum": self.total})

        class Forgetting(Trusting):
            def wake(self, ctx):
                Trusting.wake(self, ctx)
                ctx.forget()

        sales = zip([1, 30, 2, 31, 32, 3, 50], "ababbaa", [100, 7, 1, 0, 0, 2, 5])
        source = self.source([{"t": at, "shop": shop, "amount": it} for at, shop, it in sales])
        for cls, last in (Trusting, 108), (Forgetting, 5):
            sums = self.sums(source.time("t").disorder(0).by("shop", cls), cls.__name__)
            self.assertEqual(sums, [(0, 100), (30, 7), (50, last)])
            self.assertEqual((self.status.left_out, self.status.bad), (2, 0))

    def test_a_plain_total_of_windows_counts_no_revision_that_nobody_has_asked_for(self):
        @dataclass
        class Total:
            sum: float = 0

            def handle(self, result, ctx):
                self.sum += result["sum"]
                ctx.emit({**result, "sum": self.sum})

        totals = self.sums(self.sales(Blind).by(lambda _: "", Total))
        self.assertEqual((totals, self.status.left_out), ([(0, 100), (30, 107)], 2))

    def test_a_late_event_between_two_sessions_costs_a_later_stage_no_event_that_was_in_time(self):
        @dataclass
        class Visits(Blind):
            spans: streams.Session = streams.session(milliseconds=10)

        visits = self.sales(Visits, [(1, 100), (15, 500), (8, 1), (20, 500), (100, 7)])
        self.assertEqual(self.sums(visits.by("start", Counting)), [(1, 100), (15, 1000), (100, 7)])
        self.assertEqual(self.status.left_out, 1)

    def test_an_event_that_is_left_out_keeps_its_other_timers(self):
        class Reminding(Blind):
            def handle(self, sale, ctx):
                Blind.handle(self, sale, ctx)
                if sale["amount"] < 3:
                    ctx.wake_at(ctx.time + 20 * sale["amount"])

            def wake(self, ctx):
                window = self.spans.close(ctx.time)
                ctx.emit({"start": ctx.time, "sum": window and window.value.sum})

        self.assertEqual(self.sums(self.sales(Reminding)), [(10, 100), (22, None), (40, 7), (43, None)])

    def test_a_window_stays_final_after_a_restart(self):
        source = self.source([{"t": 1, "amount": 100}, {"t": 30, "amount": 7}]).follow()
        sales = source.time("t").disorder(0).idle_after(float("inf")).by(lambda _: "", Blind)
        with self.start(sales):
            eventually(lambda: written(self.folder / "out"))
        self.source([{"t": 2, "amount": 1}, {"t": 35, "amount": 0}])
        with self.start(sales) as stream:
            eventually(lambda: stream.status().left_out == 1)
        self.assertEqual(written(self.folder / "out"), [{"start": 0, "sum": 100}])


class Records(StreamCase):
    def test_without_a_deadline_a_slow_event_is_named_and_may_return_or_be_skipped(self):
        gate = self.folder / "gate"

        @dataclass
        class Slow:
            def handle(self, _, ctx):
                while ctx.key == "slow" and not gate.exists():
                    time.sleep(0.05)
                ctx.emit(ctx.key)

        def wait_until_named(stream, key):
            eventually(lambda: f'"{key}" has been at work on one event' in (stream.status().reason or ""))
            self.assertEqual(stream.status().state, "waiting")
            self.assertRegex(stream.status().reason, r"line 1.*streams skip")

        patient = self.source([{"k": "slow"}], "slow").by("k", Slow).workers(1)
        patient = patient.write(streams.json_lines(self.folder / "patient"))
        hung = self.source([{"k": "hangs"}, {"k": "a"}]).by("k", Fragile).bad_rows_max(1)
        with patient.start("patient", journal=self.folder / "first.db") as first, self.start(hung) as second:
            wait_until_named(first, "slow")
            gate.touch()
            wait_until_named(second, "hangs")
            second.skip()
            self.assertEqual((first.finished().bad, second.finished().bad), (0, 1))
        self.assertEqual((written(self.folder / "patient"), written(self.folder / "out")), (["slow"], ["a"]))

    def test_skip_sets_a_hung_event_and_a_null_aside_and_reads_go_on_meanwhile(self):
        cards = self.source([{"k": "a"}]).follow().by("k", Fragile).deadline(1).bad_rows_max(1)
        with self.start(cards.bad(streams.json_lines(self.folder / "bad"))) as stream:
            eventually(lambda: written(self.folder / "out"))
            for key, words in (
                ("hangs", 'jsonl, line 2, in fragile "hangs", .* within 1s'),
                ("null", '"null" cannot be stored'),
            ):
                self.source([{"k": key}, {"k": f"after {key}"}])
                self.assertRaisesRegex(streams.StreamStuck, words, stream.finished, PATIENCE_S)
                self.assertEqual(stream.read(Fragile, "a").state, Fragile("DE"))
                stream.skip()
                eventually(lambda key=key: f"after {key}" in written(self.folder / "out"))
        letters = written(self.folder / "bad")
        self.assertEqual([json.loads(it["record"]) for it in letters], [{"k": "hangs"}, {"k": "null"}])
        self.assertRegex(letters[1]["position"], "in.jsonl, line 4$")
        self.assertEqual(written(self.folder / "out"), ["a", "after hangs", "after null"])

    def test_a_record_has_one_dead_letter_however_many_of_its_events_fail_and_can_be_sent_again(self):
        source, letters = self.source([[1, 0, 0], [2]]), self.folder / "letters"
        self.results(source.flat_map(lambda it: it).map(lambda it: 2 // it).bad(streams.json_lines(letters)))
        again = streams.dead_letters(letters).flat_map(lambda it: it)
        self.assertEqual((self.status.bad, self.results(again, "again")), (1, [1, 0, 0]))

    def test_skipping_a_timer_gives_up_the_window_at_which_it_fails(self):
        class Unlucky(Forgetful):
            def wake(self, ctx):
                if window := self.spans.close(ctx.time):
                    ctx.emit(window.start) if window.start else time.sleep(3_600)

        counts = self.source([{"t": 1}, {"t": 11}]).time("t").by(lambda _: "", Unlucky)
        with self.start(counts.deadline(1).bad_rows_max(1)) as stream:
            self.assertRaisesRegex(streams.StreamStuck, "at 10,", stream.finished, PATIENCE_S)
            stream.skip()
            stream.finished(PATIENCE_S)
        self.assertEqual(written(self.folder / "out"), [10])

    def test_a_decoder_waits_through_an_outage_and_is_stuck_at_a_fatal_error(self):
        (outage := self.folder / "outage").touch()

        def decode(record):
            if record == b"2" and outage.exists():
                raise ValueError("no schema") from ConnectionRefusedError()
            if record == b"3":
                raise mobula.Fatal("never")
            return int(record)

        with self.start(self.source([1, 2, 3, 4]).decode(decode).bad_rows_max(1)) as stream:
            eventually(lambda: "no schema" in (stream.status().reason or ""))
            outage.unlink()
            self.assertRaisesRegex(
                streams.StreamStuck, r"in.jsonl, line 3, .*never", stream.finished, PATIENCE_S
            )
            stream.skip()
            self.assertEqual(stream.finished(PATIENCE_S).bad, 1)
        self.assertEqual(written(self.folder / "out"), [1, 2, 4])


class Shapes(StreamCase):
    def test_orders_are_split_into_items_that_have_compound_keys_and_go_to_several_sinks(self):
        def items(order):
            for name in order["items"]:
                yield {"shop": {"id": order["shop"]}, "name": name}

        orders = self.source([{"shop": 1, "items": ["a/b", "c", "a/b"]}, {"shop": 2, "items": []}])
        counted = orders.flat_map(items).by(("shop.id", "name"), Shop)
        again = streams.json_lines(self.folder / "again")
        stream = counted.branch(lambda it: it.filter(lambda it: it["number"] > 1).map(len).write(again))
        with self.start(stream) as running:
            running.finished(PATIENCE_S)
            self.assertEqual(running.read(Shop, (1, "a/b")).state, Shop(2))
            self.assertEqual(running.read(Shop, "1/c").state, Shop(1))
            self.assertRaisesRegex(streams.StreamError, "from a time on", running.rewind, "2026-01-01")
            self.assertRaisesRegex(streams.StreamError, "like seconds", running.rewind, 1_767_225_600)
        self.assertEqual([it["number"] for it in written(self.folder / "out")], [1, 1, 2])
        self.assertEqual(written(self.folder / "again"), [4])
