"""Generated deploys: each field of a declaration gets a good change and a bad one, on each launcher.

Either the command succeeds and every answer comes from the new release, or it fails and the old release
still answers.

By default, one deploy makes all good changes, and each launcher gets two bad ones, which `MOBULA_TEST_SEED`
chooses. With `MOBULA_TEST_FIELDS=all`, or a list such as `listen,memory`, each change is a deploy of its own.
"""

import http.client
import json
import os
import random
import socket
import ssl
import subprocess
import sys
from contextlib import closing

import test_declared_changes
from declaring import WithPods, free_port
from mobula._runtime.driver import find_binary

from support import PATIENCE_S, eventually

FIELDS = os.environ.get("MOBULA_TEST_FIELDS")
SEED = int(os.environ.get("MOBULA_TEST_SEED", 0))
TOKEN = "a-long-secret-token"
NODE_FLAGS = ["--cpus=2", "--gpus=1", "--resource=licences=4", "--label=zone=a"]
MODEL = """
import os
{imports}

class Model:
    def __init__(self, weights: str = "first"):
        assert "broken" not in (weights, os.environ.get("FLAVOUR"), os.environ.get("REGION"))
        self.facts_of_release = {{"release": {release}, "weights": weights}}
        self.ballast = b"w" * ({mebibytes} << 20)

    def facts(self):
        return self.facts_of_release

class Other(Model): ...

async def app(scope, receive, send): ...
"""
STOCK = """
import dataclasses
import mobula
import helpers
{imports}

@dataclasses.dataclass
class {item}:
    count: int = 0

@mobula.actor(checkpoint=True, {options}{demands})
class Stock:
    def __init__(self, unit):
        assert unit != "broken", "broken unit"
        self.item = {item}()

    def __setstate__(self, state):
        self.item = state[{key!r}]

    def add(self):
        self.item.count += 1
        in_task = mobula.get(mobula.task(helpers.release, cpus=0).remote())
        return [self.item.count, {release}, helpers.release(), in_task]

stock = Stock.spec({unit!r})
"""
FIRST = {"target": "Model", "imports": "", "mebibytes": 0, "in place": "", "region": "eu"}
FIRST |= {"actor imports": "", "item": "Item", "key": "item", "unit": "kg", "options": "", "demands": ""}
# The good and the bad value of each field. Those that `FIRST` lacks are keys of the service.
CHANGES = {
    "target": ("Other", "Missing"),
    "kind": ({}, {"target": "app"}),
    "imports": ("import csv", "import not_installed"),
    "in place": ("import csv", "import not_installed"),
    "region": ("us", "broken"),
    "actor imports": ("import csv", "import not_installed"),
    "item": ("Item", "Renamed"),
    "key": ("item", "renamed"),
    "unit": ("g", "broken"),
    "options": ("", "concurrency=1, retries=3"),
    "demands": ("cpus=0.25, memory='400MiB'", "cpus=500"),
    "args": ({"weights": "second"}, {"weights": "broken"}),
    "env": ({"FLAVOUR": "mint"}, {"FLAVOUR": "broken"}),
    "replicas": (2, "2..1"),
    "listen": (free_port(), "a port that is taken"),
    "tokens": ("FOLDER/tokens", "FOLDER/missing"),
    "tls_cert": ("FOLDER/tls.pem", "FOLDER/tokens"),
    "cors": ("https://shop.example", "no origin"),
    "allow_host": ("shop.example", True),
    "compress": (True, "very"),
    "cpus": (0.5, 500),
    "gpus": (0.5, 8),
    "memory": ("400MiB", {"memory": "100MiB", "mebibytes": 150}),
    "resource": ("licences=1", "licences=9"),
    "label": ("zone=a", "zone=typo"),
    "start_timeout": (500, 0.001),
}
# Whatever else a service has can only be mistyped.
for flag, good in test_declared_changes.CHANGED.items():
    if flag not in ("file", "arg"):
        CHANGES.setdefault(flag.replace("-", "_"), (good, "mistyped"))
# These pass the trial, and so show only after a node has joined.
LATE = ["listen", "memory", "options", "demands", "label"]


def deploys(launcher):
    """Yields the fields that each deploy changes, and whether it is a good one."""
    if FIELDS:
        chosen = CHANGES if FIELDS == "all" else FIELDS.split(",")
        yield from (([field], is_good) for field in chosen for is_good in (False, True))
        return
    pick = random.Random(f"{launcher} {SEED}").choice
    yield [pick(LATE)], False
    yield [pick([field for field in CHANGES if field not in LATE])], False
    yield [field for field in CHANGES if field != "in place"], True


def to_toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {to_toml(it)}" for key, it in value.items()) + "}"
    return json.dumps(value)


class Deploys(WithPods):
    def setUp(self):
        super().setUp()
        (self.folder / "tokens").write_text(TOKEN)
        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=shop -keyout tls.key -out tls.pem"
        subprocess.run(request.split(), cwd=self.folder, check=True, capture_output=True)
        (self.folder / "ssh").write_text('for last; do :; done; exec sh -c "$last"')
        self.hosts, self.count = [free_port(), free_port()], 0
        self.taken = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.taken.close)
        self.first = {**FIRST, "listen": self.port, "release": 0, "home": 0}
        self.write(self.first)

    def test_on_hosts_with_ssh(self):
        self.addCleanup(self.command, "down", "hosts.toml")
        (self.folder / "hosts.toml").write_text((self.folder / "cluster.toml").read_text())
        self.assertEqual((done := self.command("up")).returncode, 0, done.stderr)
        self.deploy_all("up", "--restart")

    def test_on_this_machine(self):
        self.start("run", "-n2", "--dashboard=0", "-f", "cluster.toml", cwd=self.folder)
        eventually(lambda: "all nodes are ready" in (self.folder / "log").read_text())
        self.deploy_all("run", "--restart", "-f", "cluster.toml")

    def deploy_all(self, *words):
        running = self.first
        self.check(running)
        for release, (fields, is_good) in enumerate(deploys(words[0]), 1):
            declared = self.changed(running, release, fields, is_good)
            self.write(declared)
            done = self.command(*words)
            with self.subTest(fields=fields, is_good=is_good, said=done.stderr[-3000:]):
                running = declared if done.returncode == 0 else running
                self.check(running)
                self.assertEqual(done.returncode, 0 if is_good else 1)
                self.assertNotIn("either", done.stderr.splitlines()[-1], "a node was not restored")
            self.write(running)

    def changed(self, running, release, fields, is_good):
        """Each release has a folder of its own, unless its files are changed in place."""
        home = running["home"] if "in place" in fields else release
        # Any new process sees the files of its host, so a refusal cannot hide those that do load.
        release = running["release"] if "in place" in fields and not is_good else release
        declared = {**self.first, "release": release, "home": home}
        for field in fields:
            value = CHANGES[field][not is_good]
            is_several = isinstance(value, dict) and field not in ("args", "env")
            declared |= value if is_several else {field: value}
        if isinstance(declared["listen"], str):
            declared["listen"] = self.taken.getsockname()[1]
        return declared

    def write(self, declared):
        (home := self.folder / f"v{declared['home']}").mkdir(exist_ok=True)
        (home / "model.py").write_text(MODEL.format_map(declared))
        imports = declared["actor imports"] or declared["in place"]
        (home / "stock.py").write_text(STOCK.format_map({**declared, "imports": imports}))
        (home / "helpers.py").write_text(f"def release():\n    return {declared['release']}\n")
        service = {key: it for key, it in declared.items() if key not in [*FIRST, "release", "home"]}
        service |= {"name": "shop", "target": f"{home}/model.py:{declared['target']}"}
        service |= {"tls_key": "FOLDER/tls.key"} if "tls_cert" in service else {}
        file = {
            "name": "shop",
            "mobula": find_binary(),
            "args": [f"--python={sys.executable}", *NODE_FLAGS],
            # Python would take a file for unchanged that has the same size and second.
            "env": {"REGION": declared["region"], "PYTHONDONTWRITEBYTECODE": "1"},
            "actors": [f"{home}/stock.py:stock"],
            "ssh_command": ["sh", "FOLDER/ssh"],
            "directory": "FOLDER/hosts",
        }
        tables = [("service", service)]
        tables += [("host", {"ssh": "127.0.0.1", "name": f"host-{it}", "port": it}) for it in self.hosts]
        lines = [f"{key} = {to_toml(value)}" for key, value in file.items()]
        for name, table in tables:
            lines += [f"[[{name}]]", *(f"{key} = {to_toml(value)}" for key, value in table.items())]
        (self.folder / "cluster.toml").write_text("\n".join(lines).replace("FOLDER", str(self.folder)))

    def command(self, *words, program=None):
        options = {"cwd": self.folder, "env": self.variables, "timeout": 2 * PATIENCE_S, "text": True}
        return subprocess.run([program or find_binary(), *words], capture_output=True, **options)

    def check(self, running):
        expected = {"release": running["release"], "weights": running.get("args", {}).get("weights", "first")}
        self.assertEqual([self.ask(running, TOKEN) for _ in range(8)], [(200, expected)] * 8)
        self.assertEqual(self.ask(running, "another")[0], 401 if "tokens" in running else 200)
        add = "import mobula; print(mobula.get(mobula.lookup('stock').add.remote(), timeout=60))"
        self.count += 1
        done = self.command("-c", add, program=sys.executable)
        self.assertEqual(done.stdout.strip(), str([self.count, *[running["release"]] * 3]), done.stderr)

    def ask(self, running, token):
        address = "127.0.0.1", running["listen"]
        if "tls_cert" in running:
            context = ssl._create_unverified_context()
            connection = http.client.HTTPSConnection(*address, timeout=PATIENCE_S, context=context)
        else:
            connection = http.client.HTTPConnection(*address, timeout=PATIENCE_S)
        with closing(connection):
            connection.request("POST", "/facts", b"{}", {"authorization": f"Bearer {token}"})
            response = connection.getresponse()
            return response.status, json.load(response)
