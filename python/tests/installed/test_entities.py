"""Entities, streams, queues, schedules and continuations in Python."""

import asyncio
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path

import bank_app
import mobula
import postgres
import shop_app
from bank_app import (
    DAY,
    Account,
    Approve,
    Booking,
    Reject,
    backlog,
    bulk,
    careless,
    crowd,
    payday,
    review,
    speech,
    tally,
    visit,
)
from mobula._runtime.driver import find_binary
from shop_app import notes

from support import PATIENCE_S, Launched, TestCase, eventually


class WithJournal(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.journal = Path(folder.name) / "bank.db"
        mobula.init(journal=cls.journal, cpus=1)
        cls.addClassCleanup(mobula.shutdown)

    def flows(self, *args):
        command = [find_binary(), "flows", f"--journal={self.journal}", *args]
        return subprocess.run(command, capture_output=True, text=True).stdout


class Entities(WithJournal):
    def test_calls_are_typed_run_one_at_a_time_and_survive_their_node(self):
        account = Account.at("typed")
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(sorted(pool.map(account.deposit, [1] * 40)), list(range(1, 41)))
        self.assertEqual([account.deposit.call_once("order", 5, text="tea") for _ in range(2)], [45, 45])
        mobula.shutdown()
        mobula.init(journal=self.journal, cpus=1)
        self.assertEqual(asyncio.run(account.deposit.call_once_async("order", 5, "tea")), 45)
        self.assertRaisesRegex(mobula.EntityError, "different request", account.deposit.call_once, "order", 6)
        bookings = asyncio.run(account.statement.call_async())
        self.assertEqual((len(bookings), bookings[-1]), (41, Booking("tea", Decimal("0.05"))))
        self.assertEqual(Account.at("nobody").statement(), [])

    def test_a_repeat_of_a_call_is_known_by_the_values_of_its_fields(self):
        book = Account.at("repeating").book
        first, plain, later = (Booking("tea", Decimal(1)) for _ in range(3))
        first.received, later.received = 1, 2
        for key, bookings, count in [("a", (first, plain, later), 1), ("b", (plain, later), 2)]:
            self.assertEqual({book.call_once(key, it) for it in bookings}, {count})
        with self.assertRaisesRegex(mobula.EntityError, "different request, so this one has no effect"):
            book.call_once("a", Booking("jam", Decimal(1)))

    def test_a_method_that_fails_stores_and_sends_nothing(self):
        account = Account.at("careful")
        for call, argument, why in [
            (account.deposit, 5_000, "^ValueError: too much$"),
            (lambda cents: account.transfer("lucky", cents), 5, "^Fatal: not covered$"),
            (account.misbehave, "exit", "the process of `misbehave` has ended"),
            (account.misbehave, "attribute", "`self.cache` would be lost"),
            (account.misbehave, "itself", "would wait for itself"),
        ]:
            self.assertRaisesRegex(mobula.EntityFailed, why, call, argument)
        self.assertRaisesRegex(mobula.SerializationError, "`cents` of `deposit`", account.deposit, "five")
        self.assertRaisesRegex(TypeError, "`deposit`: missing", account.deposit)
        self.assertRaisesRegex(AttributeError, "it has deposit", getattr, account, "borrow")
        self.assertEqual((account.deposit(0), Account.at("lucky").deposit(0)), (0, 0))

    def test_the_exceptions_of_entities_and_children_keep_their_class_and_their_fields(self):
        self.assertEqual(
            bank_app.refusals.start("refusals").result(PATIENCE_S),
            [
                "5 missing: NotCovered: not covered",
                "7 missing: step 'bank.account.withdraw': NotCovered: not covered",
                "('too much',): ValueError: too much",
            ],
        )

    def test_the_answer_to_a_step_expires_only_after_that_has_ended(self):
        def days_kept(key):
            query = "SELECT (expires_at - strftime('%s') * 1000) / 86400e3 FROM mobula_answer WHERE name = ?"
            with closing(sqlite3.connect(self.journal, timeout=PATIENCE_S)) as database:
                return [round(days) for (days,) in database.execute(query, [key])]

        bank_app.withdrawal.start("ended", 0).result(PATIENCE_S)
        self.assertEqual(days_kept("ended"), [1])
        bookings = bank_app.wrapped_deposit.start("wrapped").result(PATIENCE_S)
        self.assertEqual((bookings, days_kept("wrapped")), ([Booking("tea", Decimal("0.05"))], [1, 1]))
        bank_app.late_deposit.start("open")
        eventually(lambda: days_kept("open"))
        self.assertGreater(*days_kept("open"), 100 * 365)

    def test_a_refused_item_leaves_a_once_step_in_doubt_with_its_arguments(self):
        self.assertRaisesRegex(
            mobula.WorkflowStuck, "in doubt", bank_app.card.start("card").result, PATIENCE_S
        )
        self.assertIn("arguments: 500, to='anna'", self.flows("show", "card"))

    def test_the_words_of_a_fatal_do_not_leave_a_once_step_in_doubt(self):
        said = bank_app.declined.start("declined").result(PATIENCE_S)
        self.assertEqual(said, "Fatal: the confirmation timed out, unknown: False")

    def test_of_several_steps_in_doubt_the_one_that_is_named_is_settled(self):
        (self.folder / "hold late").touch()
        run = bank_app.pair.start("pair", self.folder)
        eventually(lambda: "arguments: 5" in self.flows("show", "pair"))
        (self.folder / "hold late").unlink()
        for name in "pay_late", "pay_card":
            eventually(lambda name=name: run.status().status == "stuck" and name in run.status().reason)
            self.flows("settle", "pair", "--done", json.dumps(name))
        self.assertEqual(run.result(PATIENCE_S), ["pay_late", "pay_card"])

    def test_messages_timers_and_workflows_follow_from_a_transaction(self):
        sender, receiver = Account.at("sender"), Account.at("receiver")
        sender.deposit(10)
        sender.transfer("receiver", 4)
        eventually(receiver.statement)
        receiver.promise("kept", DAY, 100)
        receiver.promise("retracted", DAY, 100)
        receiver.retract("retracted")
        receiver.promise("kept", timedelta(), 1)
        eventually(lambda: len(receiver.statement()) == 2)
        self.assertEqual([it.text for it in receiver.statement()], ["from sender", "cash"])
        receiver.close()
        eventually(lambda: "receiver" in self.flows())
        self.assertEqual(tally.at("receiver").result(PATIENCE_S), 5)

    def test_classes_that_would_lose_something_are_refused(self):
        def declare(**members):
            mobula.entity("bank.wrong")(type("Wrong", (), members))

        self.assertRaisesRegex(TypeError, "needs a default", declare, __annotations__={"cents": int})
        self.assertRaisesRegex(TypeError, "no type annotation", declare, items=[])
        self.assertRaisesRegex(TypeError, "no `__init__`", declare, __init__=lambda self: None)
        self.assertRaisesRegex(TypeError, "stored by name", declare, add=lambda self, *items: None)
        self.assertRaisesRegex(ValueError, "both have", mobula.entity("bank.tally/1"), type("Other", (), {}))


class Workflows(WithJournal):
    def test_a_reader_that_is_cut_off_at_any_position_misses_and_repeats_nothing(self):
        (self.folder / "hold speak").touch()
        run = speech.start("speech", self.folder)
        live = run.read()
        events = [next(live), next(live)]
        eventually(lambda: notes(self.folder))
        os.kill(int(notes(self.folder, 2)[0]), signal.SIGKILL)
        events.append(next(live))
        (self.folder / "hold speak").unlink()
        events += live
        one, two = ("item", "one"), ("item", {"then": b"\x02"})
        expected = [one, two, ("retry", None), one, two, ("item", "three"), ("end", "completed")]
        self.assertEqual([(it.type, it.value) for it in events], expected)
        self.assertEqual([it.writer for it in events], [1, 1, 1, 4, 4, 4, 0])
        for after in range(len(events) + 1):
            self.assertEqual(list(run.read(after)), events[after:])

        async def body(last_event_id):
            return b"".join([part async for part in run.sse_async(last_event_id)])

        rest = (
            b'event: message\nid: 6\ndata: {"step": "speak", "writer": 4, "value": "three"}\n\n'
            b'event: end\nid: 7\ndata: {"status": "completed"}\n\n'
        )
        self.assertEqual((b"".join(run.sse("5")), asyncio.run(body("5"))), (rest, rest))
        self.assertIn(b'"value": {"then": [2]}', asyncio.run(body(None)))
        self.assertIn(b"event: error", asyncio.run(body("five")))
        self.assertRaisesRegex(mobula.WorkflowError, "item 2 is not a valid str", list, run.read(kind=str))

    def test_a_failed_run_continues_with_its_other_tasks_and_its_stream(self):
        (self.folder / "hold bill").touch()
        run = bank_app.shipment.start("shipment", self.folder)
        eventually(lambda: "ConnectionError" in self.flows("show", "shipment"))
        (self.folder / "hold bill").unlink()
        self.assertEqual([it.value for it in run.read()], ["failed"])
        self.flows("retry", "shipment")
        eventually(lambda: run.status().status == "completed")
        self.assertEqual([it.value for it in run.read(1)], ["billed", "completed"])
        self.assertEqual(notes(self.folder), ["bill"])

    def test_a_signal_arrives_as_its_own_class_and_ambiguous_json_is_refused(self):
        run = review.start("review")
        run.signal("decision", Reject("anna"))
        eventually(lambda: "anna" in self.flows("show", "review") and run.status().status == "waiting")
        self.flows("signal", "review", "decision", '{"by": "ben"}')
        eventually(lambda: "could be Approve or Reject" in run.status().reason)
        self.flows("signal", "review", "decision", '{"__class__": "Reject", "by": "carl"}')
        run.signal("decision", Approve("dora"))
        self.assertEqual(run.result(PATIENCE_S), [Reject("anna"), Reject("carl"), Approve("dora")])

    def test_a_workflow_continues_as_new_with_its_signals_budget_and_stream(self):
        run = tally.start("tally", 0, budget={"tokens": 5})
        for added in [1, 2, 3, 0]:
            run.signal("add", added)
        self.assertEqual(run.result(PATIENCE_S), 6)
        self.assertEqual([it.value for it in run.read()], [1, 2, 3, "completed"])
        report = json.loads(self.flows("--json", "show", "tally"))
        self.assertEqual((report["continued"], report["used"], len(report["steps"])), (3, {"tokens": 3}, 1))
        why = "cannot continue as new while 'sleep'"
        self.assertRaisesRegex(mobula.WorkflowStuck, why, careless.start("careless").result, PATIENCE_S)

    def test_inputs_and_results_may_be_as_large_as_their_limits(self):
        seed = bytes(range(256)) * 1_600
        self.assertTrue(bulk.start("bulk", seed).result(PATIENCE_S) == (seed * 40)[1:] + seed[:1])
        larger = bulk.start("larger", seed + bytes(20_000))
        self.assertRaisesRegex(mobula.WorkflowFailed, "the limit is 16777216", larger.result, PATIENCE_S)

    def test_threads_of_asyncio_are_not_limited_by_the_cores(self):
        (self.folder / "hold crowd").touch()
        run = crowd.start("crowd", self.folder)
        eventually(lambda: len(notes(self.folder)) == 50)
        (self.folder / "hold crowd").unlink()
        self.assertEqual(run.result(PATIENCE_S), 50)

    def test_a_long_backlog_waits_and_its_replays_ask_no_queue_once_it_is_stuck(self):
        def asked():
            with closing(sqlite3.connect(self.journal)) as journal:
                records = "mobula_record JOIN mobula_actor ON id = actor WHERE kind = 'mobula.queue'"
                is_quiet = not journal.execute("SELECT id FROM mobula_message WHERE due_at = 0").fetchall()
                return is_quiet and journal.execute(f"SELECT max(sequence) FROM {records}").fetchone()

        run = backlog.start("backlog", self.folder)
        eventually(lambda: notes(self.folder) and run.status().status == "waiting")
        run.signal("pay")
        self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)
        eventually(asked)
        before = asked()
        self.assertRaisesRegex(mobula.WorkflowStuck, "in doubt", run.result, PATIENCE_S)
        self.assertEqual(asked(), before)

    def test_a_schedule_starts_workflows_until_it_is_removed(self):
        first = tally.schedule("often", "* * * * * *", 7)
        id = f"often/{first:%Y-%m-%dT%H:%M:%SZ}"
        eventually(lambda: "often/" in self.flows())
        self.assertIn("schedule often: next", self.flows())
        self.assertEqual([tally.unschedule("often"), tally.unschedule("often")], [True, False])
        started = min(it["id"] for it in json.loads(self.flows("--json"))["actors"] if "often/" in it["id"])
        self.assertGreaterEqual(started, id)
        tally.at(started).signal("add", 0)
        self.assertEqual(tally.at(started).result(PATIENCE_S), 7)
        noon = tally.schedule("daily", "0 12 * * *", 0, zone="Asia/Tokyo")
        self.assertTrue(noon.hour == 3 and noon - datetime.now(timezone.utc) <= DAY)
        tally.pause_schedule("daily")
        self.assertIn("schedule daily: paused", self.flows())
        tally.backfill("daily", noon - 2 * DAY, noon - 2 * DAY)
        self.flows("backfill", "daily", f"--from={(noon - DAY).isoformat()}")
        for day in noon - 2 * DAY, noon - DAY:
            eventually(lambda day=day: f"daily/{day:%Y-%m-%dT%H:%M:%SZ}" in self.flows())
        self.flows("resume", "daily")
        eventually(lambda: "schedule daily: next" in self.flows())
        self.assertRaisesRegex(mobula.WorkflowError, "no past time", tally.backfill, "daily", noon, noon)
        self.assertRaisesRegex(mobula.WorkflowError, "no cron pattern", tally.schedule, "a", "daily", 0)

    def test_replacing_the_schedule_of_another_workflow_warns(self):
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            for overlap in "wait", "queue":
                tally.schedule("yearly", "0 0 1 1 *", 0, overlap=overlap)
        with self.assertWarnsRegex(RuntimeWarning, f"has started {tally.kind}, and now starts bank.card/1"):
            bank_app.card.schedule("yearly", "0 0 1 1 *")
        self.assertTrue(tally.unschedule("yearly"))


class Stored(TestCase):
    def test_entities_queues_streams_and_schedules_of_the_first_format_continue(self):
        shutil.copy(Path(__file__).parents[1] / "fixtures/entities-1.sqlite", self.folder / "bank.db")
        self.addCleanup(os.chdir, os.getcwd())
        # The visits in the fixture note their steps in the working directory of the node.
        os.chdir(self.folder)
        mobula.init(journal="bank.db", cpus=1)
        self.addCleanup(mobula.shutdown)
        self.assertEqual([visit.at(id).result(PATIENCE_S) for id in "abc"], ["a", "b", "c"])
        # A timer of the fixture has become due.
        eventually(lambda: len(Account.at("anna").statement()) == 2)
        self.assertEqual(Account.at("anna").deposit(0), 12)
        tally.at("tally").signal("add", 0)
        self.assertEqual([it.value for it in tally.at("tally").read()], [1, 2, "completed"])
        self.assertEqual(tally.at("tally").result(), 3)
        self.assertTrue(payday.unschedule("far"))

    def test_a_deadline_a_retry_a_doubt_and_a_pause_are_read_from_their_first_format(self):
        journal = self.folder / "bank.db"
        shutil.copy(Path(__file__).parents[1] / "fixtures/notes-1.sqlite", journal)
        mobula.init(journal=journal, cpus=1)
        self.addCleanup(mobula.shutdown)
        self.assertEqual(bank_app.reminder.at("reminder").result(PATIENCE_S), "reminded")
        flows = [find_binary(), "flows", f"--journal={journal}"]
        self.assertIn(b"schedule daily: paused", subprocess.check_output(flows))
        self.assertIn(b"arguments: 500, to='anna'", subprocess.check_output([*flows, "show", "card"]))

    def test_a_child_that_was_left_open_is_read_from_its_first_format(self):
        journal = self.folder / "bank.db"
        shutil.copy(Path(__file__).parents[1] / "fixtures/left-open-1.sqlite", journal)
        mobula.init(journal=journal, cpus=1)
        self.addCleanup(mobula.shutdown)
        (child,) = [it.id for it in mobula.list_workflows(status="stuck")]
        settle = [find_binary(), "flows", f"--journal={journal}", "settle", child, "--done", "null"]
        subprocess.run(settle, capture_output=True, check=True)
        self.assertIsNone(bank_app.card.at(child).result(PATIENCE_S))
        bank_app.checkout.at("checkout").signal("checked")
        self.assertEqual(bank_app.checkout.at("checkout").result(PATIENCE_S), ["bank.card/1"])

    def test_a_node_has_imported_its_app_before_the_first_call(self):
        lines = ["import mobula, os, pathlib", "pathlib.Path(f'{os.getpid()}.pid').touch()"]
        lines += ["@mobula.entity('probe')", "class Probe:", "    def pid(self) -> int: return os.getpid()"]
        lines += ["if __name__ == '__main__':", "    mobula.init(journal='p.db', cpus=1)"]
        lines += ["    imported = os.listdir()", "    assert f'{Probe.at(\"a\").pid()}.pid' in imported"]
        (self.folder / "probe.py").write_text("\n".join(lines))
        subprocess.run([sys.executable, "probe.py"], cwd=self.folder, timeout=PATIENCE_S, check=True)

    def test_older_code_keeps_the_fields_that_it_does_not_know(self):
        def run(field, call):
            lines = ["import mobula", "@mobula.entity('note')", "class Note:", "    old: int = 0"]
            lines += [f"    {field}: int = 0"]
            lines += ["    def add(self) -> int:", f"        self.{field} += 1; return self.{field}"]
            lines += ["if __name__ == '__main__':", f"    mobula.init(journal='n.db', cpus=1); print({call})"]
            (self.folder / "notes.py").write_text("\n".join(lines))
            options = {"cwd": self.folder, "text": True, "timeout": PATIENCE_S}
            return subprocess.check_output([sys.executable, "notes.py"], **options)

        self.assertEqual(
            [run(it, "Note.at('a').add()") for it in ("new", "old", "new")], ["1\n", "1\n", "2\n"]
        )


class ThreeNodes(TestCase):
    def test_a_queue_keeps_its_limit_and_entities_their_state_when_a_node_is_killed(self):
        url = postgres.start(self.addCleanup)
        shutil.copy(shop_app.__file__, self.folder)
        flags = "--cpus=1", f"--journal={url}", f"--app={shutil.copy(bank_app.__file__, self.folder)}"
        cluster = Launched(self.folder, self.addCleanup, *flags)
        for id in "abcdef":
            (self.folder / f"hold {id}").touch()
        cluster.python("""
            import pathlib, bank_app
            bank_app.tally.schedule("far", "0 0 0 1 1 * 2999", 0)
            for id in "abcdef":
                bank_app.visit.start(id, pathlib.Path.cwd())
                bank_app.Account.at(id).deposit.call_once("first", 5)
        """)
        eventually(lambda: len(set(notes(self.folder))) >= 2)
        eventually(lambda: cluster.page("workflows").count("for its turn in the queue") == 4)
        self.assertEqual(len(set(notes(self.folder))), 2)
        eventually(lambda: "Next run" in cluster.page("workflows"))
        calls, worker = len(notes(self.folder)), notes(self.folder, 2)[-1]
        os.kill(int(Path(f"/proc/{worker}/stat").read_text().rpartition(")")[2].split()[1]), signal.SIGKILL)
        eventually(lambda: len(notes(self.folder)) > calls)
        eventually(lambda: cluster.page("workflows").count("for its turn in the queue") == 4)
        for id in "abcdef":
            (self.folder / f"hold {id}").unlink()
        printed, _ = cluster.python("""
            from bank_app import Account, visit
            print([(visit.at(id).result(), Account.at(id).deposit.call_once("second", 1)) for id in "abcdef"])
        """)
        self.assertEqual(printed.strip(), str([(id, 6) for id in "abcdef"]))
