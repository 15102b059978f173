"""Builds the test programs of a tier, and learns from Cargo how to start them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from . import ROOT
from .tiers import SET_FEATURES, Target, Tier

#: Cargo calls this in place of each test program, with a file and the program as its arguments.
RECORDER = """
import json, os, sys
with open(sys.argv[1], "a") as file:
    print(json.dumps([sys.argv[2], os.getcwd(), dict(os.environ)]), file=file)
"""


class Program(NamedTuple):
    target: Target
    path: str
    folder: str
    variables: dict[str, str]


def use_lean_builds() -> None:
    """Without incremental state and debug information, the target folder is a fraction of the size."""
    os.environ.setdefault("CARGO_INCREMENTAL", "0")
    os.environ.setdefault("CARGO_PROFILE_DEV_DEBUG", "false")
    os.environ.setdefault("RUSTC_WRAPPER", str(Path(__file__).with_name("rustc-wrapper")))
    # Kafka's client would otherwise compile an OpenSSL of its own.
    if subprocess.call("pkg-config --atleast-version=3 openssl 2>/dev/null", shell=True) == 0:
        os.environ.setdefault("OPENSSL_NO_VENDOR", "1")


def build(tier: Tier) -> list[Program]:
    """Compiles the tests of a tier. Raises `CalledProcessError` if that fails."""
    packages = json.loads(output("metadata", "--no-deps", "--format-version=1"))["packages"]
    names = {package["id"]: package["name"] for package in packages}
    tested = [target_of(it["name"], target) for it in packages for target in it["targets"] if target["test"]]
    programs = []
    for selection in selections(tier, list(filter(tier.has_target, tested))):
        command, targets = ["test", "--locked", *selection], {}
        lines = output(*command, "--no-run", "--message-format=json-render-diagnostics")
        for message in map(json.loads, lines.splitlines()):
            if message.get("executable") and message["profile"]["test"]:
                targets[message["executable"]] = target_of(names[message["package_id"]], message["target"])
        programs += [Program(targets[path], path, *place) for path, *place in ways_to_start(command)]
    if tier.examples:
        output("build", "--locked", *tier.flags, *(f"--example={name}" for name in tier.examples))
    return [program for program in programs if tier.has_target(program.target)]


def selections(tier: Tier, targets: list[Target]) -> Iterator[list[str]]:
    """Yields the arguments of Cargo that select these targets.

    `--lib` builds the unit tests of all selected packages, so it is used with as few packages as possible.
    """
    if named := [f"--{target.kind}={target.name}" for target in targets if target.kind != "lib"]:
        yield [*tier.flags, *named]
    if libraries := [target.package for target in targets if target.kind == "lib"]:
        features = [flag for flag in tier.flags if "features" in flag]
        yield [*(f"--package={package}" for package in [*SET_FEATURES, *libraries]), *features, "--lib"]


def target_of(package: str, target: dict) -> Target:
    kind = target["kind"][0]
    return Target(package, "lib" if kind.endswith("lib") else kind, target["name"])


def ways_to_start(command: list[str]) -> list[list]:
    """Returns each program with the folder and the variables that Cargo would give it."""
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], cwd=ROOT, text=True).strip()
    with tempfile.NamedTemporaryFile() as file:
        recorder = json.dumps([sys.executable, "-I", "-c", RECORDER, file.name])
        output(*command, "--quiet", "--config", f"target.{host}.runner={recorder}")
        return [json.loads(line) for line in Path(file.name).read_text().splitlines()]


def output(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments], cwd=ROOT, text=True)
