"""Keys, a workflow and streams that releases have written are read whole, and go on."""

import os
import shutil
import subprocess
from pathlib import Path

import mobula
import stored_windows_app
from mobula._runtime.driver import find_binary
from stored_app import Decision, Reject, claim, pay, start_stream
from streams_app import written

from support import PATIENCE_S, TestCase, eventually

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
