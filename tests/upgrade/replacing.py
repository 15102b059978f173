#!/usr/bin/env python3
"""Replaces the nodes of `mobula node` one at a time, from the previous release to the checkout and back.

Meanwhile a declared service answers and follows its declaration, a declared actor keeps its state and a
detached one its large state, and scripts and the `mobula submit` of either release run tasks and jobs on each
node. A keyed class switches to a journal beside a node of the other release, and `mobula check` then allows a
rollback only with that journal. Run it with the Python of `target/venv`. All nodes listen on loopback.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

sys.dont_write_bytecode = True

from check import PATIENCE_S  # noqa: E402
from versions import PREVIOUS, ROOT, Version  # noqa: E402

NODES = 2
JOURNAL = "--journal=keys.db"
MODEL = """
class Model:
    def __init__(self, deploy):
        self.number = int(deploy)

    def deploy(self):
        return self.number
"""
STOCK = """
import mobula

@mobula.actor
class Stock:
    def __init__(self):
        self.count = 0

    @mobula.stored
    def add(self):
        self.count += 1
        return self.count
"""
COUNT = """
import os, sys, mobula
mobula.init(sys.argv[1], key_file="client.key", certificate="client.cert")

@mobula.actor(name="till", detached=True)
class Till:
    def __init__(self):
        self.count, self.ballast = 0, os.urandom(2 << 20)

    @mobula.stored
    def add(self):
        self.count += 1
        return self.count

till = Till.remote() if sys.argv[2] == "1" else mobula.lookup("till")
print(*mobula.get([till.add.remote(), mobula.lookup("Stock").add.remote()], timeout=60))
"""
# The items are too large to travel in a message, so they stay on the node of their generator.
GENERATE = """
import sys, mobula.ray as ray
from mobula.ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy
ray.init(sys.argv[1], key_file="client.key", certificate="client.cert")

@ray.remote(max_retries=1)
def blocks():
    for number in range(3):
        yield bytes([number]) * (1 << 17)

for node in ray.nodes():
    if node["Alive"] and node["Resources"].get("CPU"):
        there = blocks.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node["NodeID"], soft=False))
        print([sum(ray.get(item, timeout=60)) >> 17 for item in there.remote()])
"""
# Its arguments are the address, where the class keeps its keys, and the ids of the calls.
PAY = """
import sys, mobula
mobula.init(sys.argv[1], key_file="client.key", certificate="client.cert")

@mobula.actor(name="Cart", journal=sys.argv[2] == "journal")
class Cart:
    def __init__(self):
        self.count = 0

    @mobula.stored
    def pay(self):
        self.count += 1
        return self.count

print(*(Cart.keyed("anna").pay.call_once(payment) for payment in sys.argv[3:]))
"""


class Release(NamedTuple):
    name: str
    program: Path
    package: Path

    def variables(self) -> dict[str, str]:
        return {**os.environ, "PYTHONPATH": str(self.package), "MOBULA_BINARY": str(self.program)}


class Node(NamedTuple):
    name: str
    address: str
    process: subprocess.Popen[bytes]


class Cluster:
    def __init__(self, stack: ExitStack, release: Release) -> None:
        self.stack, self.release = stack, release
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.nodes: list[Node] = []
        self.port, self.started, self.count = free_port(), 0, 0
        (self.folder / "model.py").write_text(MODEL)
        (self.folder / "stock.py").write_text(STOCK)
        self.run(release, "keygen", "--cluster", "cluster.key")
        self.admit("client")

    def run(self, release: Release, *words: str, program: Path | None = None) -> str:
        command = [str(program or release.program), *words]
        variables = release.variables()
        return subprocess.check_output(
            command, cwd=self.folder, env=variables, text=True, timeout=120
        ).strip()

    def admit(self, name: str) -> None:
        peer = self.run(self.release, "keygen", f"{name}.key")
        self.run(self.release, "admit", peer, "--key=cluster.key", "--days=1", f"--out={name}.cert")

    def add(self, release: Release, deploy: int, *more_flags: str) -> None:
        """Starts a node, and waits until it is ready."""
        self.started += 1
        name, address, probes = f"node-{self.started}", f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.admit(name)
        flags = [f"--key={name}.key", f"--certificate={name}.cert", f"--listen={address}", "--cpus=4"]
        flags += [f"--python={sys.executable}", *(f"--join={node.address}" for node in self.nodes)]
        flags += [f"--serve=model.py:Model --listen {self.port} --arg deploy={deploy}", "--drain-timeout=60"]
        flags += ["--actor=stock.py:Stock", *more_flags]
        variables = {
            **release.variables(),
            "MOBULA_NAME": name,
            "MOBULA_PROBES": probes,
            "MOBULA_LOG": "warn",
        }
        variables["MOBULA_NODES"] = str(len(self.nodes) + 1)
        process = subprocess.Popen([release.program, "node", *flags], cwd=self.folder, env=variables)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.nodes.append(Node(name, address, process))
        wait_until(f"{name} is ready", lambda: urlopen(f"http://{probes}/readyz").status == 200)

    def drain_oldest(self) -> None:
        process = self.nodes.pop(0).process
        process.terminate()
        expect("the status of a drained node", process.wait(2 * PATIENCE_S), 0)

    def deployed(self) -> int:
        with urlopen(f"http://127.0.0.1:{self.port}/deploy", b"{}", timeout=PATIENCE_S) as answer:
            return int(json.load(answer))

    def await_deploy(self, number: int) -> None:
        wait_until(f"deploy {number} is applied", lambda: self.deployed() == number)

    def rehearse(self, release: Release, *more_flags: str) -> tuple[int, list[str]]:
        """Returns the status of `mobula check` for a node of this release, and its lines about keys."""
        flags = ["--key=client.key", "--certificate=client.cert", f"--address={self.nodes[-1].address}"]
        node = [str(release.program), "node", f"--python={sys.executable}", *more_flags]
        command = [str(release.program), "check", *flags, "--", *node]
        variables = release.variables()
        done = subprocess.run(
            command, cwd=self.folder, env=variables, text=True, timeout=120, stdout=subprocess.PIPE
        )
        return done.returncode, [line for line in done.stdout.splitlines() if "keyed" in line]

    def pay(self, release: Release, place: str, *payments: str) -> str:
        """Returns the answer to each call of a keyed actor, whose class is in `memory` or a `journal`."""
        words = ["-c", PAY, self.nodes[-1].address, place, *payments]
        return self.run(release, *words, program=Path(sys.executable))

    def check(self, releases: list[Release]) -> None:
        self.deployed()
        for release in releases:
            self.count += 1
            words = ["-c", COUNT, self.nodes[-1].address, str(self.count)]
            count = self.run(release, *words, program=Path(sys.executable))
            expect(f"the counts in {release.name}", count, f"{self.count} {self.count}")
            items = self.run(release, "-c", GENERATE, self.nodes[-1].address, program=Path(sys.executable))
            expect(f"the items in {release.name}", items.splitlines(), ["[0, 1, 2]"] * len(self.nodes))
            for node in self.nodes:
                flags = ["--key=client.key", "--certificate=client.cert", f"--address={node.address}"]
                output = self.run(release, "submit", *flags, f"--label=node={node.name}", "echo", "done")
                expect(f"a job of {release.name} on {node.name}", output, "done")


def check_deploys(old: Release, new: Release) -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, old)
        cluster.add(old, 0)
        for flags in [], [JOURNAL]:
            expect("the check of an upgrade", cluster.rehearse(new, *flags), (0, []))
    with ExitStack() as stack:
        cluster = Cluster(stack, new)
        cluster.add(new, 0, JOURNAL)
        expect("the check of a rollback", cluster.rehearse(old), (0, []))
        cluster.pay(new, "journal", "first")
        expect("the check of a rollback after a switch", cluster.rehearse(old, JOURNAL), (0, []))
        lost = "lost: state of keyed Python classes in the journal: the new program does not keep it"
        expect("the check of a rollback without the journal", cluster.rehearse(old), (1, [lost]))
    print("ok: `mobula check` refuses only a rollback that lacks the journal of a keyed class", flush=True)


def check_switch(keeper: Release, other: Release) -> None:
    """A key moves into the journal of one release beside a node of the other, and survives a full stop."""
    with ExitStack() as stack:
        cluster = Cluster(stack, keeper)
        cluster.add(keeper, 0, JOURNAL)
        cluster.add(other, 0)
        expect("a repeat in memory", cluster.pay(other, "memory", "first", "first"), "1 1")
        expect("a repeat after the switch", cluster.pay(other, "journal", "first", "second"), "1 2")
        while cluster.nodes:
            process = cluster.nodes.pop().process
            process.kill()
            process.wait()
        cluster.add(other, 0, JOURNAL)
        expect("a repeat after a full stop", cluster.pay(keeper, "journal", "second", "third"), "2 3")
    print(f"ok: calls take effect once, and {other.name} opens the keys of {keeper.name}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the program `mobula`, as `tests/run features` builds it")
    new = Release("the checkout", parser.parse_args().program.resolve(), ROOT / "python")
    previous = Version(PREVIOUS)
    old = Release(PREVIOUS, previous.program, previous.root / "python")
    check_deploys(old, new)
    check_switch(old, new)
    check_switch(new, old)
    with ExitStack() as stack:
        cluster = Cluster(stack, old)
        for _ in range(NODES):
            cluster.add(old, 0)
        cluster.check([old, new])
        for deploy, release in enumerate([new, new, old], 1):
            for _ in range(NODES):
                cluster.add(release, deploy)
                cluster.check([old, new])
                cluster.drain_oldest()
            cluster.await_deploy(deploy)
            cluster.check([old, new])
            print(
                f"ok: all nodes replaced by {release.name}; the service, the actors, tasks and jobs continue",
                flush=True,
            )


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise SystemExit(f"FAILED: {what} is {found!r} instead of {expected!r}")


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 2 * PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(OSError):
            if holds():
                return
        time.sleep(0.1)
    raise SystemExit(f"FAILED: waited in vain until {what}")


if __name__ == "__main__":
    main()
