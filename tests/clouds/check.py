"""Pipelines, tables and checkpoints in the stores of three clouds, and the roles of their machines.

    check.py [TEST...]

S3 is moto, Azure is `azurite-blob` from the PATH, and Google is `google_double.py`. The script moves into a
network namespace that has only loopback. There, a mock has the addresses of the metadata services.
"""

import base64
import hmac
import json
import logging
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar
from unittest import mock
from urllib.request import Request, urlopen

import mobula
import pyarrow as pa
import pyarrow.parquet as pq
from google_double import Google
from moto.server import ThreadedMotoServer
from pyiceberg.catalog.sql import SqlCatalog

ISOLATED = "MOBULA_TEST_ISOLATED"
METADATA_ADDRESSES = ["169.254.169.254", "169.254.170.2"]
ROOTS = ["s3://shop", "gs://shop", "az://shop"]
KEY = base64.b64encode(b"a key for the emulator").decode()
PIPELINE = """
import os, signal, sys, mobula
driver, out, is_killed = os.getpid(), sys.argv[2], sys.argv[3] == "kill"
def widen(rows):
    import random
    ids = rows["id"].to_pylist()
    if is_killed and 250 in ids:
        os.kill(driver, signal.SIGKILL)
    # The parts are too large for one request.
    return {"id": ids, "data": [random.Random(it).randbytes(100_000) for it in ids]}
rows = mobula.read_parquet(sys.argv[1]).map(widen, version="1", rows=10)
print(rows.write_parquet(out, piece_rows=100, memory="64MiB").pieces_written)
"""
TRAINING = """
import os, signal, sys, time, mobula
driver, place, is_killed = os.getpid(), sys.argv[1], sys.argv[2] == "kill"
def train(me):
    weight = me.restored or 1
    for step in range(me.first_step, 6):
        weight = 3 * weight + step
        me.report(step, state=weight, weight=weight)
        if is_killed and step == 2:
            time.sleep(600)
def kill_once_stored():
    while True:
        try:
            if mobula.train.load(place).checkpoint.step == 2:
                os.kill(driver, signal.SIGKILL)
        except mobula.MobulaError:
            pass
        time.sleep(0.05)
if is_killed:
    import threading
    threading.Thread(target=kill_once_stored, daemon=True).start()
print([it.metrics for it in mobula.train.run(train, checkpoints=place).reports])
"""


def serve(handler, address=("127.0.0.1", 0)):
    server = ThreadingHTTPServer(address, handler)
    # Killed programs break their connections.
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


class Case(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        own = {
            name: it for name, it in os.environ.items() if not name.startswith(("AWS_", "AZURE_", "GOOGLE_"))
        }
        self.enterContext(mock.patch.dict(os.environ, own, HOME=str(self.folder), clear=True))
        os.environ.update(AWS_ALLOW_HTTP="true", AWS_REGION="us-east-1")
        os.environ.update(AZURE_ALLOW_HTTP="true", AZURE_STORAGE_ACCOUNT_NAME="account")

    def catalog(self, root):
        uri = f"sqlite:///{tempfile.mkdtemp(dir=self.folder)}/catalog.db"
        catalog = self.enterContext(SqlCatalog("test", uri=uri, warehouse=f"{root}/iceberg"))
        catalog.create_namespace("shop")
        return catalog


class Stores(Case):
    @classmethod
    def setUpClass(cls):
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        (moto := ThreadedMotoServer("127.0.0.1", 9000, verbose=False)).start()
        cls.addClassCleanup(moto.stop)
        urlopen(Request("http://127.0.0.1:9000/shop", method="PUT")).close()
        cls.google = serve(Google)
        flags = ["--disableTelemetry", "--inMemoryPersistence", "--silent", "--skipApiVersionCheck"]
        variables = {**os.environ, "AZURITE_ACCOUNTS": f"account:{KEY}"}
        azurite = cls.enterClassContext(
            subprocess.Popen(["azurite-blob", *flags], env=variables, stdout=subprocess.PIPE)
        )
        cls.addClassCleanup(azurite.kill)
        next(line for line in azurite.stdout if b"listens" in line)
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        lines = [
            "PUT",
            *[""] * 11,
            *map(":".join, headers.items()),
            "/account/account/shop",
            "restype:container",
        ]
        signature = hmac.digest(base64.b64decode(KEY), "\n".join(lines).encode(), "sha256")
        headers["Authorization"] = f"SharedKey account:{base64.b64encode(signature).decode()}"
        urlopen(
            Request("http://127.0.0.1:10000/account/shop?restype=container", None, headers, method="PUT")
        ).close()

    def setUp(self):
        super().setUp()
        account = dict.fromkeys(["private_key", "private_key_id", "client_email"], "")
        account.update(gcs_base_url=self.google, disable_oauth=True)
        os.environ.update(
            AWS_ENDPOINT="http://127.0.0.1:9000",
            AWS_ACCESS_KEY_ID="a",
            AWS_SECRET_ACCESS_KEY="b",
            GOOGLE_SERVICE_ACCOUNT_KEY=json.dumps(account),
            AZURE_STORAGE_ENDPOINT="http://127.0.0.1:10000/account",
            AZURE_STORAGE_ACCOUNT_KEY=KEY,
        )

    def killed_and_continued(self, source, *arguments):
        """Returns the output and the errors of the second run."""
        command = [sys.executable, "-c", source, *map(str, arguments)]
        killed = subprocess.run([*command, "kill"], capture_output=True, text=True, cwd=self.folder)
        self.assertEqual(killed.returncode, -signal.SIGKILL, killed.stderr)
        done = subprocess.run([*command, "end"], capture_output=True, text=True, cwd=self.folder)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout, done.stderr

    def test_a_killed_pipeline_continues_and_equals_one_on_local_files(self):
        pq.write_table(pa.table({"id": range(300)}), self.folder / "in.parquet")
        results = []
        for root in [self.folder, *ROOTS]:
            with self.subTest(root):
                mobula.read_parquet(self.folder / "in.parquet").write_parquet(f"{root}/in put")
                written, _ = self.killed_and_continued(PIPELINE, f"{root}/in put/*.parquet", f"{root}/out")
                self.assertLess(int(written), 3)
                results.append(mobula.read_parquet(f"{root}/out").to_arrow())
                self.assertTrue(results[-1].equals(results[0]) and len(results[0]) == 300)

    def test_a_killed_training_run_continues_and_equals_one_on_local_files(self):
        for root in [self.folder, *ROOTS]:
            with self.subTest(root):
                reports, notes = self.killed_and_continued(TRAINING, f"{root}/run 7")
                self.assertIn("continuing after step 2", notes)
                self.assertEqual(reports, f"{[{'weight': it} for it in (3, 10, 32, 99, 301, 908)]}\n")

    def test_a_sweep_keeps_its_trials(self):
        self.addCleanup(mobula.shutdown)
        for root in ROOTS:
            with self.subTest(root):
                space = {"x": mobula.sweeps.Grid([3, 1, 2])}
                mobula.sweep(lambda it: it["x"], space, checkpoints=f"{root}/sweep")
                self.assertEqual([it.values[0] for it in mobula.sweeps.load(f"{root}/sweep")], [3, 1, 2])

    def test_tables_are_written_appended_to_and_read(self):
        rows = mobula.from_items([{"n": 1}])
        for root in ROOTS:
            iceberg = ("iceberg", "shop.sales", {"catalog": self.catalog(root)})
            for name, table, options in (
                ("delta", f"{root}/delta", {}),
                ("lance", f"{root}/lance", {}),
                iceberg,
            ):
                with self.subTest(root, format=name):
                    for mode in "error", "append":
                        getattr(rows, f"write_{name}")(table, mode=mode, **options)
                    read = getattr(mobula, f"read_{name}")(table, **options)
                    self.assertEqual(read.to_arrow().to_pydict(), {"n": [1, 1]})


class Metadata(BaseHTTPRequestHandler):
    """The metadata services of EC2, ECS, Google and Azure."""

    asked: ClassVar = []

    def do_GET(self):
        self.asked.append(self.path)
        key = {"AccessKeyId": "of-the-role", "SecretAccessKey": "s", "Token": "t", "Code": "Success"}
        token = {
            "access_token": "of-the-role",
            "expires_in": 3600,
            "expires_on": str(int(time.time()) + 3600),
        }
        is_text = self.path.endswith(("api/token", "security-credentials/"))
        body = (
            b"role"
            if is_text
            else json.dumps({**key, **token, "Expiration": "2999-01-01T00:00:00Z"}).encode()
        )
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_GET

    def log_message(self, *_):
        pass


class Refusing(BaseHTTPRequestHandler):
    """A store that notes the credentials of each request."""

    seen: ClassVar = []

    def do_GET(self):
        self.seen.append(self.headers.get("Authorization", ""))
        self.send_error(403)

    do_HEAD = do_PUT = do_POST = do_GET

    def log_message(self, *_):
        pass


class Roles(Case):
    """SK-1, LK-4."""

    @classmethod
    def setUpClass(cls):
        for address in METADATA_ADDRESSES:
            serve(Metadata, (address, 80))
        cls.store = serve(Refusing)

    def setUp(self):
        super().setUp()
        os.environ.update(
            AWS_ENDPOINT=self.store, GOOGLE_BASE_URL=self.store, AZURE_STORAGE_ENDPOINT=self.store
        )
        Metadata.asked.clear()

    def uses(self, root):
        yield "pipeline", mobula.read_parquet(f"{root}/*.parquet").count
        yield "delta", lambda: mobula.read_delta(f"{root}/delta")
        yield "lance", lambda: mobula.read_lance(f"{root}/lance")
        yield "iceberg", lambda: mobula.read_iceberg(f"{root}/v1.metadata.json")
        # In S3, checkpoints have always had pyarrow's chain.
        if not root.startswith("s3"):
            yield "checkpoints", lambda: mobula.train.load(f"{root}/run")

    def assert_role_is_used(self, root):
        for name, use in self.uses(root):
            with self.subTest(root, use=name):
                Refusing.seen.clear()
                self.assertRaises(mobula.MobulaError, use)
                self.assertTrue(
                    Refusing.seen and all("of-the-role" in it for it in Refusing.seen), Refusing.seen
                )

    def test_without_the_setting_no_metadata_service_is_asked_and_the_error_names_it(self):
        for root in ROOTS:
            for name, use in self.uses(root):
                with self.subTest(root, use=name):
                    self.assertRaisesRegex(Exception, "MOBULA_CREDENTIAL_CHAIN=true", use)
        self.assertEqual(Metadata.asked, [])

    def test_variables_that_the_clients_ignore_are_no_credentials(self):
        os.environ.update(AZURE_ACCOUNT_KEY="a2V5", AZURE_SAS_TOKEN="sig=a", AZURE_SKIP_SIGNATURE="no")
        self.test_without_the_setting_no_metadata_service_is_asked_and_the_error_names_it()

    def test_with_the_setting_the_role_of_the_machine_is_used(self):
        os.environ["MOBULA_CREDENTIAL_CHAIN"] = "true"
        for root in ROOTS:
            self.assert_role_is_used(root)

    def test_with_the_setting_the_role_of_an_ecs_task_is_used(self):
        os.environ.update(MOBULA_CREDENTIAL_CHAIN="true", AWS_CONTAINER_CREDENTIALS_RELATIVE_URI="/task")
        self.assert_role_is_used("s3://shop")
        self.assertIn("/task", Metadata.asked)

    def test_a_profile_takes_the_role_of_the_machine_only_with_the_setting(self):
        config = self.folder / "config"
        os.environ.update(AWS_CONFIG_FILE=str(config), AWS_CONTAINER_CREDENTIALS_RELATIVE_URI="/task")
        os.environ["AWS_ENDPOINT_URL_STS"] = self.store
        count = mobula.read_parquet("s3://shop/*.parquet").count
        for source in "Ec2InstanceMetadata", "ec2instancemetadata", "EcsContainer":
            with self.subTest(source):
                config.write_text(f"[default]\nrole_arn = r\ncredential_source = {source}\n")
                Metadata.asked.clear()
                Refusing.seen.clear()
                self.assertRaisesRegex(mobula.MobulaError, "MOBULA_CREDENTIAL_CHAIN=true", count)
                self.assertEqual(Metadata.asked, [])
                with mock.patch.dict(os.environ, MOBULA_CREDENTIAL_CHAIN="true"):
                    self.assertRaises(mobula.MobulaError, count)
                self.assertRegex(Refusing.seen[0], "of-the-role/.*/sts/")


if __name__ == "__main__":
    if ISOLATED not in os.environ:
        variables = {name: it for name, it in os.environ.items() if not name.lower().endswith("_proxy")}
        command = ["unshare", "--net", "--map-root-user", sys.executable, *sys.argv]
        os.execvpe("unshare", command, {**variables, ISOLATED: "1"})
    subprocess.run("ip link set lo up".split(), check=True)
    for address in METADATA_ADDRESSES:
        subprocess.run(f"ip address add {address}/32 dev lo".split(), check=True)
    unittest.main()
