"""Nodes run the services that they are told to, each from its own files."""

import os
import socket
import subprocess
import sys
from contextlib import suppress
from unittest import mock
from urllib.request import urlopen

from mobula._runtime.driver import find_binary

from support import PATIENCE_S, Launched, TestCase, eventually, post

MODEL = """
class Model:
    def __init__(self):
        assert {version}, "the weights are broken"

    def version_{version}(self):
        return {version}
"""
ORDERS = """
import mobula

@mobula.workflow("order/1")
async def order(flow: mobula.Flow) -> None:
    raise KeyError("a mistake in the code")
"""


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def succeeds(request):
    with suppress(OSError):
        return request()


class Declared(TestCase):
    def setUp(self):
        super().setUp()
        self.port, self.seeds = free_port(), []
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
        self.variables = {**os.environ, "PATH": path}
        self.mobula("keygen", "--cluster", "cluster.key")

    def mobula(self, *words):
        return subprocess.check_output([find_binary(), *words], cwd=self.folder, text=True).strip()

    def start(self, *words, cwd, log="log", **variables):
        with open(cwd / log, "w") as file:
            options = {"cwd": cwd, "env": {**self.variables, **variables}, "stdout": file, "stderr": file}
            process = subprocess.Popen([find_binary(), *words], **options)
        self.addCleanup(process.wait, PATIENCE_S)
        self.addCleanup(process.terminate)
        return process

    def start_node(self, version, *, declares=True):
        """Returns a node with this version of the model, and the URL that tells whether it is ready."""
        name, address, probes = f"node-{version}", f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        (home := self.folder / name).mkdir()
        (home / "model.py").write_text(MODEL.format(version=version))
        peer = self.mobula("keygen", f"{name}/key")
        self.mobula("admit", peer, "--key=cluster.key", "--days=1", f"--out={name}/cert")
        flags = ["--key=key", "--certificate=cert", f"--listen={address}", f"--python={sys.executable}"]
        flags += [f"--join={it}" for it in self.seeds]
        if declares:
            flags += ["--serve", f"model.py:Model --listen {self.port}", "--drain-timeout=600"]
        self.seeds.append(address)
        variables = {"MOBULA_NAME": name, "MOBULA_PROBES": probes, "MOBULA_NODES": str(len(self.seeds))}
        return self.start("node", *flags, cwd=home, **variables), f"http://{probes}/readyz"

    def version(self, number):
        return post(f"http://127.0.0.1:{self.port}/version_{number}")

    # TY-1, DK-1, DK-2, DK-3
    def test_a_service_follows_the_files_of_its_nodes_and_a_broken_node_stays_out(self):
        first, probe = self.start_node(1)
        eventually(lambda: succeeds(lambda: urlopen(probe).read() or True))
        self.assertEqual(self.version(1), 1)

        (broken, _), (second, probe) = self.start_node(0), self.start_node(2)
        self.assertEqual(broken.wait(PATIENCE_S), 1)
        self.assertRegex((self.folder / "node-0/log").read_text(), "(?s)weights are broken.*does not join")
        eventually(lambda: succeeds(lambda: urlopen(probe).read() or True))
        self.assertEqual(self.version(1), 1)
        self.assertNotIn("applying the declaration", (self.folder / "node-2/log").read_text())

        first.terminate()
        eventually(lambda: succeeds(lambda: self.version(2)) == 2)

        _, probe = self.start_node(3, declares=False)
        eventually(lambda: succeeds(lambda: urlopen(probe).read() or True))
        second.terminate()
        self.assertEqual(second.wait(PATIENCE_S), 0)
        eventually(
            lambda: not succeeds(lambda: socket.create_connection(("127.0.0.1", self.port)).close() or True)
        )

    def test_mobula_run_starts_what_a_file_declares_and_mobula_check_tries_it(self):
        (self.folder / "model.py").write_text(MODEL.format(version=1))
        (self.folder / "cluster.toml").write_text(
            f"name = 'shop'\nargs = ['--python', '{sys.executable}']\n"
            f"[[service]]\ntarget = 'model:Model'\nlisten = {self.port}\n"
        )
        self.start("run", "-n1", "--dashboard=0", "-f", "cluster.toml", cwd=self.folder)
        eventually(lambda: succeeds(lambda: self.version(1)) == 1)

        (self.folder / "model.py").write_text(MODEL.format(version=0))
        check = self.start("check", "-f", "cluster.toml", cwd=self.folder, log="check")
        self.assertEqual(check.wait(PATIENCE_S), 2)
        self.assertIn("the weights are broken", (self.folder / "check").read_text())

    def test_a_metric_counts_the_stuck_workflows_of_an_app_until_they_are_cancelled(self):
        (self.folder / "orders.py").write_text(ORDERS)
        flags = ["--app=orders.py", "--journal=orders.db", f"--python={sys.executable}"]
        with mock.patch.dict(os.environ, MOBULA_PROBES=f"127.0.0.1:{self.port}"):
            cluster = Launched(self.folder, self.addCleanup, *flags, nodes=1)

        def is_counted(number):
            with urlopen(f"http://127.0.0.1:{self.port}/metrics") as answer:
                return f"mobula_durable_stuck {number}" in answer.read().decode().splitlines()

        cluster.python("import orders; orders.order.start('a'); orders.order.start('b')")
        eventually(lambda: is_counted(2))
        cluster.run("mobula", "flows", "cancel", "a")
        eventually(lambda: is_counted(1))
