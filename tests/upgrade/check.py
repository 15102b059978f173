#!/usr/bin/env python3
"""Checks that this checkout's nodes form one cluster with the previous release.

It compiles probe.rs and ledger.rs against each version. All nodes listen on loopback.
"""

from __future__ import annotations

import itertools
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

sys.dont_write_bytecode = True

from versions import CHECKOUT, PREVIOUS, TARGET, Version  # noqa: E402

HERE = Path(__file__).resolve().parent
PATIENCE_S = 60
CHILDREN = 20
HOSTS = 3


class Node:
    """A running probe."""

    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(self, command: str) -> str:
        assert self.process.stdin and self.process.stdout
        print(command, file=self.process.stdin, flush=True)
        return str(self.process.stdout.readline()).strip()

    def expect(self, command: str, expected: object, retry_s: float = 0) -> None:
        deadline = time.monotonic() + retry_s
        while (answer := self.ask(command)) != str(expected):
            if time.monotonic() >= deadline:
                raise SystemExit(f"FAILED: `{command}` gave {answer!r} instead of {expected}")
            time.sleep(0.02)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def main() -> None:
    probes = {name: build(Version(name)) for name in (PREVIOUS, CHECKOUT)}
    for first, other in itertools.permutations(probes):
        with ExitStack() as stack:
            check(probes, first, other, stack)
    with ExitStack() as stack:
        check_retirement(probes, stack)
    with ExitStack() as stack:
        check_ledger(probes, stack)


def check(probes: dict[str, Path], first: str, other: str, stack: ExitStack) -> None:
    """The first node supervises children on a worker, which is killed and changes its version twice."""
    cluster_key = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "cluster.key"

    def start(version: str, name: str, *seeds: Node) -> Node:
        node = Node([str(probes[version]), str(cluster_key), name, *(it.ask("address") for it in seeds)])
        stack.callback(node.kill)
        return node

    home = start(first, "home")
    peer = start(other, "peer", home)
    for kills, version in enumerate([other, first, other]):
        worker = start(version, "worker", peer)
        nodes = {"home": home, "peer": peer, "worker": worker}
        for node in nodes.values():
            node.expect("members", 3, PATIENCE_S)
        for caller, host in itertools.permutations(nodes, 2):
            nodes[caller].expect(f"spawn {host}", (nodes[host].process.pid, 2_100_000))
        if kills == 0:
            home.expect(f"supervise worker {CHILDREN}", "ok")
        for child in range(CHILDREN):
            home.expect(f"add {child} 0", (worker.process.pid, kills * child), PATIENCE_S)
            home.expect(f"add {child} {child}", (worker.process.pid, (kills + 1) * child))
        for node in nodes.values():
            node.expect("faults", 0)
        worker.kill()
        for node in (home, peer):
            node.expect("members", 2, PATIENCE_S)
        children = "restarted with their states" if kills else "started"
        print(f"ok: {first} home, {other} peer, {version} worker: joins, spawns, calls; children {children}")


def check_retirement(probes: dict[str, Path], stack: ExitStack) -> None:
    """Four of eight nodes die one after the other, and retiring them takes the votes of both versions."""
    cluster_key = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "cluster.key"
    nodes: list[Node] = []
    for number, version in enumerate([CHECKOUT, PREVIOUS] * 4):
        seeds = [node.ask("address") for node in nodes[:1]]
        probe = [str(probes[version]), str(cluster_key), f"node-{number}", *seeds]
        nodes.append(Node(["env", "MOBULA_RETIRE_AFTER=0", *probe]))
        stack.callback(nodes[-1].kill)
        nodes[0].expect("members", len(nodes), PATIENCE_S)
        if len(nodes) > 4:
            nodes.pop().kill()
            nodes[0].expect("members", 4, PATIENCE_S)
    # Founding a tree needs a majority, which four of eight are not.
    for number, node in enumerate(nodes):
        node.expect(f"found tree-{number}", "true", PATIENCE_S)
        node.expect("faults", 0)
    print(f"ok: dead members are retired by the votes of the checkout and of {PREVIOUS}")


def check_ledger(probes: dict[str, Path], stack: ExitStack) -> None:
    """The release's hosts are replaced one by one while a client writes, and then their types change."""
    cluster_key = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "cluster.key"
    hosts: list[Node] = []

    def start(version: str, role: str) -> Node:
        seeds = [host.ask("address") for host in hosts]
        node = Node([f"{probes[version]}-ledger", str(cluster_key), role, *seeds])
        stack.callback(node.kill)
        return node

    def settle() -> None:
        for host in hosts:
            host.expect("settled", f"Some({len(hosts)})", PATIENCE_S)

    for _ in range(HOSTS):
        hosts.append(start(PREVIOUS, "old"))
        settle()
    for host in hosts:
        host.expect("declare", "ok")
    client = start(CHECKOUT, "client")
    client.expect("stored", "true", PATIENCE_S)
    client.expect("write", 15)
    deploys = [(CHECKOUT, "old"), (CHECKOUT, "new"), (CHECKOUT, "old"), (PREVIOUS, "old")]
    numbers = itertools.count()
    for version, role in deploys:
        for _ in range(HOSTS):
            hosts.append(start(version, role))
            hosts[-1].expect("declare", "ok")
            settle()
            hosts.pop(0).expect("leave", "ok")
            settle()
            client.expect("stored", "true", PATIENCE_S)
            client.expect(f"once {next(numbers)}", "ok")
        client.expect("failures", 0)
        print(f"ok: all hosts replaced by {version} with the {role} types; no call failed")
    client.expect("compare", [])
    print("ok: each account has all entries that it has answered, once and in order")


def build(version: Version) -> Path:
    """Returns the probe of a version. Its ledger lies beside it."""
    probe = TARGET / "upgrade" / f"probe-{version.name}"
    probe.parent.mkdir(parents=True, exist_ok=True)
    for source, program in ("probe.rs", probe), ("ledger.rs", Path(f"{probe}-ledger")):
        if (compiler := version.compile(HERE / source, program)).returncode:
            raise SystemExit(f"FAILED: {source} does not compile with {version.name}\n{compiler.stderr}")
    return probe


if __name__ == "__main__":
    main()
