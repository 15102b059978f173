"""The previous release and the checkout, and how to run a user's program with each of them.

The release comes from the git history. It is built in the machine's cache, and therefore only once.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from runner import ROOT, TARGET, cache, cargo
from runner.install import PYTHON

PREVIOUS = "0.6.0"
PREVIOUS_COMMIT = "d7c0f7a6"
CHECKOUT = "checkout"
#: What a Rust file can use.
CRATES = (
    "bytes",
    "futures",
    "metrics_exporter_prometheus",
    "mobula",
    "postcard",
    "serde",
    "serde_json",
    "tempfile",
    "tokio",
    "tracing",
)


@dataclass(frozen=True)
class Version:
    """The previous release or the checkout. It is built when it is first used."""

    name: str
    #: It has all other features in any case.
    has_sql: bool = False

    @property
    def root(self) -> Path:
        """The folder with its source."""
        return ROOT if self.name == CHECKOUT else cache.CACHE / "releases" / PREVIOUS_COMMIT

    @property
    def program(self) -> Path:
        """Its command `mobula`."""
        return Path(next(it["executable"] for it in self.units if it.get("executable") and is_command(it)))

    def compile(self, source: Path, program: Path) -> subprocess.CompletedProcess[str]:
        """Compiles a Rust file with a `main`. In a package of its own, it would compile Mobula again."""
        command = ["rustc", *self.compiler_flags(), "--cap-lints=allow", str(source), "-o", str(program)]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)

    def compiler_flags(self) -> list[str]:
        """Returns the flags with which rustc and rustdoc use its libraries, and see its features."""
        folders = {Path(file).parent for unit in self.units for file in unit.get("filenames", ())}
        return [
            "--edition=2024",
            *(f"-Ldependency={folder}" for folder in folders),
            *(f"-L{path}" for unit in self.units for path in unit.get("linked_paths", ())),
            *(f"--extern={name}={self.library(name)['filenames'][0]}" for name in CRATES),
            *(f'--cfg=feature="{feature}"' for feature in self.library("mobula")["features"]),
        ]

    def library(self, name: str) -> dict:
        named = [unit for unit in self.units if unit.get("target", {}).get("name") == name]
        builds = [unit for unit in named if not is_command(unit)]
        # A macro may use another build of the same library, which has fewer features.
        return max(builds, key=lambda unit: len(unit["features"]))

    def create_environment(self, folder: Path) -> Path:
        """Creates an environment with its package, its command and the libraries of `target/venv`.

        Returns the interpreter. Child processes find the same package, whatever their variables are.
        """
        subprocess.run([PYTHON, "-m", "venv", "--without-pip", folder], check=True)
        packages = next(folder.glob("lib/python*/site-packages"))
        (packages / "mobula").symlink_to(self.root / "python/mobula")
        (packages / "libraries.pth").write_text(f"{PYTHON.parents[1] / packages.relative_to(folder)}\n")
        (folder / "bin/mobula").symlink_to(self.program)
        return folder / "bin/python"

    @cached_property
    def units(self) -> list[dict]:
        """Builds it, and returns Cargo's report on each library and program."""
        cargo.use_lean_builds()
        if self.name == CHECKOUT:
            return build(ROOT, TARGET, self.has_sql)
        with cache.locked(self.root.with_suffix(".lock")):
            if not self.root.exists():
                print(f"Building {self.name} once, in {self.root}", file=sys.stderr)
                unpack_previous(partial := self.root.with_suffix(".partial"))
                partial.rename(self.root)
            return build(self.root, self.root / "target", self.has_sql)


def unpack_previous(folder: Path) -> None:
    """Writes the files of the previous release into a folder."""
    folder.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", PREVIOUS_COMMIT], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)


def build(root: Path, target: Path, has_sql: bool) -> list[dict]:
    """Uses the features of that version's own tests, so that it shares their libraries."""
    features = "EVERYTHING" if has_sql else "ALL_BUT_SQL"
    ask = [sys.executable, "-B", "-c", f"from runner import tiers; print(*tiers.{features})"]
    flags = subprocess.check_output(ask, cwd=root / "tests", text=True).split()
    cache.restore(target)
    # With an example, Cargo also builds the dev-dependencies.
    command = ["cargo", "build", "--locked", *flags, "--bin=mobula", "--example=counter"]
    command.append("--message-format=json-render-diagnostics")
    variables = {**os.environ, "CARGO_TARGET_DIR": str(target), "CARGO_TERM_QUIET": "true"}
    lines = subprocess.check_output(command, cwd=root, env=variables, text=True).splitlines()
    return [json.loads(line) for line in lines]


def is_command(unit: dict) -> bool:
    return unit["target"]["kind"] == ["bin"]
