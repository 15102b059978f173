"""Nodes that are started and replaced one by one, each with its own files, as the pods of a manifest are."""

import json
import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.request import urlopen

from mobula._runtime.driver import find_binary

from support import PATIENCE_S, TestCase, eventually


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def succeeds(request):
    with suppress(OSError):
        return request()


class Pod(NamedTuple):
    name: str
    home: Path
    process: subprocess.Popen
    probes: str
    socket: str

    @property
    def log(self):
        return (self.home / "log").read_text()

    def get(self, path):
        with urlopen(f"http://{self.probes}{path}") as answer:
            return answer.read().decode()

    def why_not_ready(self):
        try:
            self.get("/readyz")
        except HTTPError as refusal:
            return refusal.read().decode()
        except OSError:
            return None

    def ready(self):
        def is_ready():
            assert self.process.poll() is None, self.log
            # It prints its address once its programs can reach it.
            return succeeds(lambda: self.get("/readyz") or True) and "\n/ip4" in self.log

        eventually(is_ready)
        return self

    def drain(self):
        self.process.terminate()
        assert self.process.wait(PATIENCE_S) == 0, self.log


class WithPods(TestCase):
    def setUp(self):
        super().setUp()
        self.port, self.seeds, self.pods = free_port(), [], []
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
        self.addCleanup(process.kill if words[0] == "node" else process.terminate)
        return process

    def start_pod(self, files, *flags, **variables):
        name, address, probes = f"node-{len(self.pods)}", *(f"127.0.0.1:{free_port()}" for _ in range(2))
        (home := self.folder / name).mkdir()
        for file, text in files.items():
            (home / file).write_text(text)
        peer = self.mobula("keygen", f"{name}/key")
        self.mobula("admit", peer, "--key=cluster.key", "--days=1", f"--out={name}/cert")
        own = ["--key=key", "--certificate=cert", f"--listen={address}", f"--python={sys.executable}"]
        own += ["--drain-timeout=600", *(f"--join={seed}" for seed in self.seeds)]
        self.seeds.append(address)
        variables |= {"MOBULA_NAME": name, "MOBULA_PROBES": probes, "MOBULA_SOCKET": f"test-{peer[-16:]}"}
        nodes = str(min(len(self.seeds), 2))
        process = self.start("node", *own, *flags, cwd=home, MOBULA_NODES=nodes, **variables)
        self.pods.append(Pod(name, home, process, probes, variables["MOBULA_SOCKET"]))
        return self.pods[-1]

    def run_in(self, pod, *command, status=0):
        """Runs a command as `kubectl exec` would, and returns all its output."""
        options = {"cwd": pod.home, "env": {**self.variables, "MOBULA_SOCKET": pod.socket}, "text": True}
        done = subprocess.run(command, capture_output=True, timeout=PATIENCE_S, **options)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout if status == 0 else done.stderr

    def listed(self, pod):
        (service,) = json.loads(self.run_in(pod, find_binary(), "services", "--json"))
        return service
