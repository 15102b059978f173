#!/usr/bin/env python3
"""Checks that nodes of the last release and of this checkout form one cluster.

It builds probe.rs against both, with $CARGO if that is set. The release comes from the git history and
is kept in the target folder. All nodes listen on loopback.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

RELEASE = "9358b84"
ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PATIENCE_S = 60
CHILDREN = 20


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
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", type=Path, help="a probe that was built against the release")
    parser.add_argument("--new", type=Path, help="a probe that was built against the checkout")
    args = parser.parse_args()
    probes = {
        "old": args.old or build(unpack_release(), "released_probe"),
        "new": args.new or build(ROOT, "upgrade_probe"),
    }
    for first, other in itertools.permutations(probes):
        with ExitStack() as stack:
            check(probes, first, other, stack)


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


def build(workspace: Path, example: str) -> Path:
    cargo = [os.environ.get("CARGO", "cargo"), "build", "-p", "mobula", "--target-dir", str(TARGET)]
    subprocess.run([*cargo, "--example", example], cwd=workspace, check=True)
    return TARGET / "debug" / "examples" / example


def unpack_release() -> Path:
    """Gives the release the lock file and settings of the checkout, so that both share their libraries."""
    folder = TARGET / f"release-{RELEASE}"
    folder.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", RELEASE], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    shutil.copy(ROOT / "Cargo.lock", folder)
    shutil.copy2(Path(__file__).with_name("probe.rs"), folder)
    # With equal versions, cargo would take the crates of one tree for those of the other.
    old = (folder / "Cargo.toml").read_text().replace('version = "0.1.0"', 'version = "0.0.1"')
    new = (ROOT / "Cargo.toml").read_text().replace('path = "tests/kafka"', f'path = "{ROOT}/tests/kafka"')
    shared = re.compile(r"^\[(?:dev-dependencies|profile\.dev).*?(?=^\[|\Z)", re.MULTILINE | re.DOTALL)
    example = '[[example]]\nname = "released_probe"\npath = "probe.rs"\n'
    (folder / "Cargo.toml").write_text("\n".join([shared.sub("", old), *shared.findall(new), example]))
    return folder


if __name__ == "__main__":
    main()
