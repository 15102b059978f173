"""Timers and results of windows that fail, null keys, and events that are changed after they were given."""

import json
import sys
from dataclasses import dataclass
from subprocess import check_output

import postgres
from mobula import streams
from streams_app import written
from test_streams import StreamCase
from test_streams_declared import EXAMPLE, sql

from support import PATIENCE_S, eventually

MINUTE_MS = 60_000


@dataclass
class Ratio:
    """Notes that its timer is set, and fails for a minute in which all sales were free."""

    paid: int = 0
    has_timer: bool = False

    def handle(self, sale, ctx):
        self.paid += sale["cents"]
        if not self.has_timer:
            self.has_timer = True
            ctx.wake_at(ctx.time + MINUTE_MS)

    def wake(self, ctx):
        paid, self.paid, self.has_timer = self.paid, 0, False
        ctx.emit(6 // paid)


@dataclass
class Doubling:
    def handle(self, result, ctx):
        ctx.emit(2 * result["cents"])


class Failures(StreamCase):
    def sales(self, minutes, cents=lambda minute, shop: 1):
        """Each of three shops has six sales in each minute."""
        times = range(minutes.start * MINUTE_MS, minutes.stop * MINUTE_MS, 10_000)
        sales = [{"t": t, "shop": it, "cents": cents(t // MINUTE_MS, it)} for t in times for it in range(3)]
        return self.source(sales).time("t")

    def totals(self, sales):
        return sales.group_by("shop").tumbling(60).aggregate(total=streams.sum_of("cents"))

    def run_to_end(self, stream):
        return stream.workers(2).write(streams.json_lines(self.folder / "out")).run()

    def test_results_that_all_fail_come_once_the_code_is_corrected(self):
        totals = self.totals(self.sales(range(20)))
        with self.start(totals.map(lambda it: it["cents"])) as stream:
            words = "results in or after by-shop keep failing, such as at the timer of .*cents"
            self.assertRaisesRegex(streams.StreamStuck, words, stream.finished, PATIENCE_S)
        with self.start(totals.map(lambda it: it["total"])) as stream:
            status = stream.finished(PATIENCE_S)
        self.assertEqual((written(self.folder / "out"), status.bad, status.warnings), ([6] * 60, 0, []))

    def test_one_skip_sets_all_results_aside_that_have_failed_so_far(self):
        totals = self.totals(self.sales(range(20), lambda _, shop: shop))
        with self.start(totals.map(lambda it: 12 // it["total"])) as stream:
            self.assertRaisesRegex(streams.StreamStuck, "keep failing", stream.finished, PATIENCE_S)
            stream.skip()
            status = stream.finished(PATIENCE_S)
        self.assertEqual((sorted(written(self.folder / "out")), status.bad), ([1] * 20 + [2] * 20, 20))

    def test_code_that_always_fails_is_not_hidden_by_code_that_works(self):
        totals = self.totals(self.sales(range(30)))

        def rare(results):
            return results.filter(lambda it: it["window_start"] == 0).map(lambda it: it["cents"])

        for name, stream, words in [
            ("after a filter", rare(totals), "results in or after by-shop"),
            ("in a branch", totals.branch(rare), "results in or after by-shop"),
            ("in a later handler", totals.by("shop", Doubling), "results in or after doubling"),
        ]:
            with self.subTest(name):
                self.assertRaisesRegex(streams.StreamStuck, words, self.run_to_end, stream)

    def test_timers_that_all_fail_make_the_stream_stuck(self):
        ratios = self.sales(range(5), lambda minute, shop: 0).by("shop", Ratio)
        words = "timers of ratio keep failing, .*ZeroDivisionError"
        self.assertRaisesRegex(streams.StreamStuck, words, self.run_to_end, ratios)

    def test_a_rare_timer_that_fails_is_a_warning(self):
        sales = self.sales(range(10), lambda minute, shop: int((minute, shop) != (0, 1)))
        status = self.run_to_end(sales.by("shop", Ratio))
        self.assertEqual((written(self.folder / "out"), status.bad), ([1] * 20, 1))
        self.assertRegex("\n".join(status.warnings), r"ratio has set timers aside .*`wake`.*\(once\)")

    def test_a_live_stream_whose_results_have_worked_outlasts_a_spell_of_failures(self):
        def cents(minute, _):
            return int(not 30 <= minute < 34)

        totals = self.totals(self.sales(range(30), cents).follow().idle_after(float("inf")))
        with self.start(totals.map(lambda it: 6 // it["total"])) as stream:
            for minute in range(30, 36):
                eventually(lambda minute=minute: stream.status().records == 18 * minute)
                self.sales(range(minute, minute + 1), cents)
            eventually(lambda: len(written(self.folder / "out")) == 3 * 31)
            status = stream.status()
        self.assertEqual((status.state, status.bad), ("running", 12))
        self.assertRegex("\n".join(status.warnings), r"by-shop or a step after it has set .*\(12 times\)")

    def test_a_restart_keeps_the_credit_of_code_that_has_worked(self):
        for minutes, sent in (range(30), 29), (range(30, 36), 31):
            sales = self.sales(minutes, lambda minute, _: int(not 29 <= minute < 33))
            totals = self.totals(sales.follow().idle_after(float("inf")))
            with self.start(totals.map(lambda it: 6 // it["total"])):
                eventually(lambda sent=sent: len(written(self.folder / "out")) == 3 * sent)

    def test_a_higher_share_of_bad_records_also_holds_for_results(self):
        totals = self.totals(self.sales(range(20), lambda _, shop: shop))
        self.assertEqual(self.run_to_end(totals.map(lambda it: 12 // it["total"]).bad_rows_max(0.5)).bad, 20)


class NullKeys(StreamCase):
    def test_one_skip_sets_all_results_with_a_null_key_aside_even_after_a_restart(self):
        url = postgres.start(self.addCleanup)
        columns = "category text, window_start bigint, window_end bigint, clicks bigint"
        sql(url, f"create table hours ({columns}, primary key (category, window_start))")
        clicks = self.source([{"t": 0, "category": None}, {"t": 0, "category": "garden"}]).time("t")
        hours = clicks.follow().idle_after(float("inf")).group_by("category").hopping(120, every=1)
        counts = hours.aggregate(clicks=streams.count()).write(streams.postgres(url, "hours", upsert=True))
        counts = counts.bad(streams.json_lines(self.folder / "bad")).workers(1).checkpoint_interval(0.05)

        def wait_for_rows(count):
            eventually(lambda: sql(url, "select count(*) from hours") == [(str(count),)])

        self.source([{"t": 10 * MINUTE_MS, "category": it} for it in (None, "garden")])
        with counts.start("test", journal=self.folder / "journal.db") as stream:
            words = "no `category`.*all later ones with null"
            self.assertRaisesRegex(streams.StreamStuck, words, stream.finished, PATIENCE_S)
            stream.skip()
            wait_for_rows(120)
        self.source([{"t": 20 * MINUTE_MS, "category": "garden"}])
        with counts.start("test", journal=self.folder / "journal.db") as stream:
            wait_for_rows(240)
            eventually(lambda: "has set results of windows" in "\n".join(stream.status().warnings))
        letters = [json.loads(it["record"]) for it in written(self.folder / "bad")]
        self.assertEqual([(it["category"], it["clicks"]) for it in letters], [(None, 1)] * 240)

    def test_the_recommender_leaves_an_unknown_item_out_of_its_top_lists(self):
        url = postgres.start(self.addCleanup)
        sql(url, (EXAMPLE / "tables.sql").read_text())
        events = [{"time": 1_767_225_600_000, "impression_id": it} for it in range(2)]
        shown = [{**it, "user_id": 7, "item": item} for it, item in zip(events, ["kettle", "toaster"])]
        self.source(shown, "impressions.jsonl")
        self.source(events, "clicks.jsonl")
        (self.folder / "items.csv").write_text("item,category\nkettle,kitchen\n")
        check_output([sys.executable, EXAMPLE / "trending.py", self.folder, url])
        self.assertEqual(sql(url, "select item, count(*) from top_items group by item"), [("kettle", "12")])
        self.assertEqual(sql(url, "select cardinality(items) from visits"), [("2",)])


class ChangedEvents(StreamCase):
    def test_an_event_is_taken_when_it_is_yielded_or_emitted(self):
        def each_item(order):
            for item in order.pop("items"):
                order["line"]["item"] = item
                yield order

        @dataclass
        class Splitting:
            def handle(self, order, ctx):
                for line in each_item(order):
                    ctx.emit(line)

        orders = self.source([{"line": {}, "items": items} for items in (["kettle", "lamp"], [], ["mug"])])
        expected = [{"line": {"item": it}} for it in ("kettle", "lamp", "mug")]
        self.assertEqual(self.results(orders.flat_map(each_item), "yielded"), expected)
        self.assertEqual(self.results(orders.by(lambda _: "", Splitting), "emitted"), expected)
