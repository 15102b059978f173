"""Tests that start and end the nodes of their cluster themselves."""

import subprocess
import sys

import mobula
from mobula._runtime.driver import find_binary

from support import TestCase, eventually


class Nodes(TestCase):
    def setUp(self):
        super().setUp()
        self.command("keygen", "--cluster", "cluster.key")
        self.addresses, self.nodes = [], {}

    def tearDown(self):
        mobula.shutdown()

    def command(self, *args):
        return subprocess.check_output([find_binary(), *args], cwd=self.folder, text=True).strip()

    def admit(self, name, *rights):
        peer = self.command("keygen", f"{name}.key")
        self.command("admit", peer, "--key=cluster.key", "--days=1", f"--out={name}.cert", *rights)
        return {"key_file": self.folder / f"{name}.key", "certificate": self.folder / f"{name}.cert"}

    def start(self, name, interpreter=sys.executable, arguments=("python",), cwd="/"):
        key, certificate = self.admit(name).values()
        flags = {"key": key, "certificate": certificate, "listen": "127.0.0.1:0", "cpus": 2, "label": name}
        command = [find_binary(), *arguments, f"--python={interpreter}"]
        command += [f"--{flag}={value}" for flag, value in flags.items()]
        command += [f"--join={address}" for address in self.addresses]
        node = subprocess.Popen(command, cwd=cwd, stdout=subprocess.PIPE, text=True)
        self.addCleanup(node.communicate)
        self.addCleanup(node.kill)
        node.address = node.stdout.readline().strip()
        self.addresses.append(node.address)
        self.nodes[node.pid] = node

    def join(self, name="driver", *rights, **options):
        mobula.shutdown()
        mobula.init(self.addresses[0], **self.admit(name, *rights), **options)
        eventually(lambda: len(mobula.status()["nodes"]) == len(self.nodes) + ("cpus" in options))

    def end(self, pid, signal):
        """Sends a signal to a node, and returns when it has exited."""
        node = self.nodes.pop(pid)
        node.send_signal(signal)
        node.wait()
        self.addresses.remove(node.address)
