"""Keys, workflows, actors, streams and jobs that releases have written are read whole, and go on."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from datetime import datetime
from pathlib import Path
from zipfile import ZipFile

import mobula
import skips
import stored_additions_app as additions
import stored_jobs_app as jobs
import stored_windows_app
from mobula import streams
from mobula._runtime.driver import find_binary
from stored_app import Decision, Reject, claim, pay, start_stream
from streams_app import written

from support import PATIENCE_S, TestCase, eventually, get

FIXTURES = Path(__file__).parents[1] / "fixtures"
CLUSTER = "84577805fe999f066792e69df804dbb951c3166e5cddcc386a4b0c91dc1ad549"
REVOKED = "ab62856ec404fba6023f3f426a6f5e7390e9a5532d565e6cbd47cf4511cb896a"


class InFixtures(TestCase):
    def setUp(self):
        super().setUp()
        shutil.copytree(FIXTURES / f"release-{self.RELEASE}", self.folder, dirs_exist_ok=True)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        self.addCleanup(mobula.shutdown)


class StoredByTheThirdRelease(InFixtures):
    RELEASE = "0.3.0"

    def test_a_stream_keeps_its_position_its_open_windows_and_its_waiting_events(self):
        mobula.init(cpus=1)
        pay((14, 2), (200, 0), (201, 0))
        with stored_windows_app.start_stream() as stream:
            eventually(lambda: stream.status().records == 6)
        recent = [["recent", cents, "0.1.0"] for cents in (5, 12, 13, 15, 0)]
        windows = [["sales", 0, 5], ["sales", 10_000, 10], ["visit", 1_000, 15]]
        self.assertCountEqual(written(self.folder / "sales"), recent + windows)


class KeysOfTheFourthRelease(InFixtures):
    RELEASE = "0.4.0"

    def command(self, *words):
        return subprocess.check_output([find_binary(), *words], text=True, timeout=PATIENCE_S).strip()

    def test_a_cluster_key_signs_for_the_same_cluster_and_extends_its_revocations(self):
        (self.folder / "cluster.key").chmod(0o600)
        peer = self.command("keygen", "node.key")
        self.assertIn(
            CLUSTER, self.command("admit", peer, "--key=cluster.key", "--days=1", "--out=node.cert")
        )
        self.command("revoke", peer, "--key=cluster.key", "--list=revoked")
        self.assertEqual(
            self.command("show", "revoked"), f"revocations of cluster {CLUSTER}\nversion 2, 2 nodes"
        )
        self.assertIn(REVOKED, (self.folder / "revoked").read_text().replace("\n", ""))


class StoredByTheFourthRelease(InFixtures):
    RELEASE = "0.4.0"

    def test_a_workflow_keeps_its_classes_its_published_values_and_its_added_budget(self):
        mobula.init(journal="workflow.sqlite", cpus=1)
        run = claim.at("claim-1")
        self.assertEqual(run.published("decision", Decision), Reject("ben"))
        run.add_budget({"tokens": 100}, key="more")
        run.signal("go", None)
        seen = [
            "Reject(by='ben')",
            f"deque([Reject(by='{self.RELEASE}'), Approve(by='anna')], maxlen=3)",
            repr(self.RELEASE),
            "(Decimal('1.50'), datetime.date(2026, 1, 2))",
            "Reject(by='cleo')",
            "None",
        ]
        self.assertEqual(run.result(PATIENCE_S), seen)
        info = run.info()
        self.assertEqual((info.budget, info.used, info.warnings), ({"tokens": 110}, {"tokens": 60}, []))

    def test_a_stream_keeps_its_position_its_open_and_closed_windows_and_its_waiting_events(self):
        mobula.init(cpus=1)
        pay((2, 100), (14, 2), (200, 0), (201, 0))
        with start_stream() as stream:
            eventually(lambda: stream.status().records == 7)
        first = f"Reject(by='{self.RELEASE}')"
        stored = [["recent", 5, first], ["sales", 0, 5, 0], ["recent", 12, first]]
        recent = [["recent", cents, first] for cents in (13, 105, 115, 0)]
        windows = [["sales", 0, 105, 1], ["sales", 10_000, 10, 0], ["visit", 1_000, 115, 0]]
        results = written(self.folder / "sales")
        self.assertEqual(results[:3], stored)
        self.assertCountEqual(results[3:], recent + windows)


class StoredByTheFifthRelease(StoredByTheFourthRelease):
    RELEASE = "0.5.0"


def change_journal(file, statement, *values):
    with closing(sqlite3.connect(file)) as journal, journal:
        journal.execute(statement, values)


class StoredByTheSixthRelease(StoredByTheFourthRelease):
    RELEASE = "0.6.0"

    def test_a_witness_file_refuses_a_journal_that_is_behind_it(self):
        _, seen = Path("workflow.sqlite.witness").read_text().split()
        restore = "UPDATE mobula_progress SET reached = ? WHERE name = 'journal'"
        change_journal("workflow.sqlite", restore, int(seen) - 1)
        with self.assertRaisesRegex(mobula.MobulaError, "1ms older than this node last saw it"):
            mobula.init(journal="workflow.sqlite", cpus=1)

    def test_a_stream_keeps_the_columns_that_a_deploy_has_moved_and_added(self):
        mobula.init(cpus=1)
        additions.count_sales([2, 14, 23, 31, 32], 11, cents=streams.sum_of("cents"), n=streams.count())
        rows = written(self.folder / "columns/totals")
        results = [(row["window_start"], row["n"], row.get("cents"), row["retracted"]) for row in rows]
        stored = [(0, 1, None, False), (10, 3, None, False)]
        self.assertEqual(results[:2], stored)
        # The sum is null in the windows that had begun before it was added.
        corrected = [(0, 1, None, True), (0, 2, None, False), (10, 3, None, True), (10, 4, None, False)]
        self.assertEqual(results[2:], [*corrected, (20, 3, 21 + 22 + 23, False)])


class AdditionsOfTheSixthRelease(InFixtures):
    RELEASE = "0.6.0"

    def setUp(self):
        super().setUp()
        # The answers would have expired a day after the fixture was written.
        change_journal("additions.sqlite", "UPDATE mobula_answer SET expires_at = ?", 2**62)
        self.opened_at = time.time()
        mobula.init(journal="additions.sqlite", cpus=1)

    def test_a_recorded_error_of_mobula_is_caught_by_its_class(self):
        run = additions.rescue.at("rescue-1")
        run.signal("go", "rescued")
        self.assertEqual((run.result(PATIENCE_S), run.info().warnings), (["lost by 0.6.0", "rescued"], []))

    def test_a_key_keeps_its_pickled_state_and_its_answer(self):
        self.assertEqual(mobula.list_keys(additions.tills), ["back", "front"])
        till = additions.tills.keyed("front")
        self.assertEqual(till.pay.call_once("first", 5).text, "5 by 0.6.0")
        self.assertRaisesRegex(mobula.EntityError, "different request", till.pay.call_once, "first", 6)

        state = get(till.show.remote())
        self.assertCountEqual(state, ["cents", "error", "itself", "neighbour", "receipt"])
        self.assertEqual((state["cents"], state["itself"], state["receipt"].text), (5, True, "5 by 0.6.0"))
        self.assertIs(type(state["error"]), mobula.TaskCancelledError)
        self.assertEqual(state["error"].args, ("cancelled by 0.6.0",))
        receipts = get([till.pay.remote(10), state["neighbour"].pay.remote(10)])
        expected = [f"{cents} by {mobula.__version__}" for cents in (15, 12)]
        self.assertEqual([receipt.text for receipt in receipts], expected)

    def test_an_entity_keeps_a_subclass_a_changed_attribute_and_the_identity_of_a_call(self):
        basket, tea, jam = additions.Basket.at("anna"), additions.Gift("tea"), additions.Item("jam")
        self.assertEqual(basket.put.call_once("first", additions.received(additions.Gift("tea"), 2)), 1)
        self.assertRaisesRegex(mobula.EntityError, "different request", basket.put.call_once, "first", jam)
        self.assertEqual(basket.put(jam), 2)
        self.assertEqual(basket.show(), ([tea, jam], ["0.6.0", mobula.__version__]))

    def test_a_workflow_keeps_a_generic_value_and_the_identity_of_a_signal(self):
        run = additions.order.at("order-1")
        run.signal("extra", additions.received(additions.Item("jam"), 2), key="first")
        with self.assertRaisesRegex(mobula.WorkflowError, "different request"):
            run.signal("extra", additions.Item("tea"), key="first")
        run.signal("extra", additions.Item("tea"))
        lines = "[Item(name='0.6.0', cents=100), Gift(name='rose', cents=100)]"
        page = f"Page(lines={lines}, delay=datetime.timedelta(days=-1, seconds=86310))"
        extras = "[Item(name='jam', cents=100), Item(name='tea', cents=100)]"
        self.assertEqual(run.result(PATIENCE_S), [page, "12", extras])

    def test_a_retry_does_not_continue_a_child_that_was_cancelled_on_request(self):
        retry = [find_binary(), "flows", "--journal=additions.sqlite", "retry", "shipment-1"]
        refused = subprocess.run(retry, capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertIn('"shipment-1" cannot continue', refused.stderr)
        (child,) = mobula.list_workflows(additions.delivery)
        self.assertEqual(child.status, "cancelled")
        self.assertIn("cancelled on request", child.warnings[0])

    def test_a_queued_schedule_goes_on_with_the_oldest_time_that_it_holds(self):
        def runs():
            return [run.id for run in mobula.list_workflows(additions.report)]

        def time_of(run):
            return datetime.strptime(run, "reports/%Y-%m-%dT%H:%M:%S%z").timestamp()

        (first,) = runs()
        additions.report.at(first).signal("go")
        eventually(lambda: len(runs()) == 2)
        # It has a time for each second, and holds the latest 1,000.
        earliest, latest = (max(time_of(first) + 1, now - 999) for now in (self.opened_at - 1, time.time()))
        (second,) = set(runs()) - {first}
        self.assertTrue(earliest <= time_of(second) <= latest, second)


@skips.unless_installed("pyarrow")
class JobsOfTheSixthRelease(InFixtures):
    RELEASE = "0.6.0"

    def setUp(self):
        super().setUp()
        os.chdir("jobs")
        os.utime("orders.csv", (jobs.MODIFIED_S, jobs.MODIFIED_S))
        jobs.replace_folder(jobs.FOLDER, os.getcwd())

    def run_job(self, name, status=0, **variables):
        command, environment = [sys.executable, jobs.__file__, name], {**os.environ, **variables}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertEqual(done.returncode, status, done.stderr)
        return done

    def rows(self, folder):
        from pyarrow.parquet import read_table

        return [tuple(row.values()) for row in read_table(folder).to_pylist()]

    def assert_priced(self, folder):
        now = mobula.__version__
        self.assertEqual(self.rows(folder), [(1, 30, "0.6.0"), (2, 60, "0.6.0"), (3, 90, now), (4, 120, now)])

    def test_a_pipeline_whose_stage_holds_get_and_imports_a_module_late_continues(self):
        self.assertEqual(self.run_job("price_with_module").stdout, "1\n")
        self.assert_priced("module")

    def test_a_pipeline_is_refused_if_the_module_that_it_imports_late_has_changed(self):
        Path("rates.py").write_text("CENTS = 4")
        self.assertIn("had the code", self.run_job("price_with_module", status=1).stderr)

    def test_a_pipeline_whose_script_imports_get_continues_with_the_same_bytecode(self):
        variables = {}
        if sys.implementation.cache_tag != jobs.BYTECODE:
            self.assertIn("had the code", self.run_job("price_with_script", status=1).stderr)
            variables = {"MIX_VERSIONS": "yes"}
        self.assertEqual(self.run_job("price_with_script", **variables).stdout, "1\n")
        self.assert_priced("script")

    def test_a_sweep_keeps_its_trials_and_its_fingerprint(self):
        def fingerprint(trial):
            with ZipFile(f"trials/trial-{trial:06}.zip") as archive:
                return json.loads(archive.read("trial.json"))["code"]["fingerprint"]

        done, now = self.run_job("search"), mobula.__version__
        self.assertEqual(done.stdout.splitlines(), ["1 3 0.6.0", "2 6 0.6.0", f"3 9 {now}", f"4 12 {now}"])
        self.assertNotIn("changed since", done.stderr)
        self.assertEqual(fingerprint(3), fingerprint(0))

    def test_a_killed_write_of_ray_data_continues_if_its_digest_is_the_same(self):
        self.assertIn("continues a killed one", self.run_job("export_with_stored_digest").stderr)
        now = mobula.__version__
        self.assertEqual(self.rows("exported"), [(0, "0.6.0"), (1, "0.6.0"), (2, now), (3, now)])
        self.assertEqual(list(Path("exported").glob(".*")), [])

    def test_a_killed_write_of_ray_data_starts_again_in_another_folder(self):
        self.assertNotIn("continues a killed one", self.run_job("export").stderr)
        self.assertEqual(self.rows("exported"), [(number, mobula.__version__) for number in range(4)])
        self.assertEqual(list(Path("exported").glob(".*")), [])
