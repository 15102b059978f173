#!/usr/bin/env python3
"""Runs a Python program or a Rust file on the previous release and on the checkout, and shows what differs.

Each run begins in an empty folder, with its own `mobula` on PATH. Python has the libraries of `target/venv`.
The exit code is 0 if both runs have ended with the same output, errors and exit code, and 1 otherwise.
"""

from __future__ import annotations

import argparse
import difflib
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

sys.dont_write_bytecode = True

from versions import CHECKOUT, CRATES, PREVIOUS, Version  # noqa: E402

# isort: split
from runner import run_command  # noqa: E402
from runner.install import VENV, install_libraries  # noqa: E402
from runner.jobs import kill  # noqa: E402


class Outcome(NamedTuple):
    """What a user sees of a run."""

    output: str
    errors: str
    end: str

    def lines(self) -> list[str]:
        errors = [f"stderr: {line}" for line in self.errors.splitlines()]
        return [*self.output.splitlines(), *errors, self.end]


def main() -> int:
    arguments = parse_arguments()
    install_libraries()
    old, new = (run(Version(name), arguments) for name in (PREVIOUS, CHECKOUT))
    if old == new and not new.end.startswith("exit code"):
        print(*new.lines(), "-- nothing was compared", sep="\n")
        return 1
    if old == new:
        print(*new.lines(), f"-- the same on {PREVIOUS} and on the checkout", sep="\n")
        return 0
    print(*difflib.unified_diff(old.lines(), new.lines(), PREVIOUS, CHECKOUT, lineterm=""), sep="\n")
    print(f"-- {PREVIOUS} and the checkout differ")
    return 1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"A Rust file can use {', '.join(CRATES)}.")
    parser.add_argument("--timeout", type=float, default=300, help="the seconds for each run, by default 300")
    parser.add_argument("program", type=Path, help="a file whose name ends with .py or .rs")
    parser.add_argument("arguments", nargs=argparse.REMAINDER, help="the arguments of that program")
    arguments = parser.parse_args()
    if arguments.program.suffix not in (".py", ".rs") or not arguments.program.is_file():
        parser.error(f"{arguments.program} is no file whose name ends with .py or .rs")
    return arguments


def run(version: Version, arguments: argparse.Namespace) -> Outcome:
    source = arguments.program.resolve()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(name)
        python = version.create_environment(folder / "venv")
        command = [str(python), str(source)]
        if source.suffix == ".rs":
            command = [str(folder / source.stem)]
            if (compiler := version.compile(source, folder / source.stem)).returncode:
                return Outcome("", compiler.stderr, "it does not compile")
        outcome = observe([*command, *arguments.arguments], folder, arguments.timeout)
    # The two runs have different folders, which is no difference in behaviour.
    return Outcome(*(text.replace(name, "FOLDER") for text in outcome))


def observe(command: list[str], folder: Path, timeout: float) -> Outcome:
    variables = {name: it for name, it in os.environ.items() if name not in ("MOBULA_BINARY", "PYTHONPATH")}
    variables["PATH"] = os.pathsep.join([str(folder / "venv/bin"), str(VENV / "bin"), os.environ["PATH"]])
    # Sets of texts then have the same order in both runs.
    variables.setdefault("PYTHONHASHSEED", "0")
    variables["PYTHONUNBUFFERED"] = "1"
    (work := folder / "work").mkdir()
    # A pipe would stay open as long as any process that the program has left behind.
    with open(folder / "stdout", "wb") as output, open(folder / "stderr", "wb") as errors:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": errors}
        process = subprocess.Popen(command, cwd=work, env=variables, start_new_session=True, **streams)
    try:
        end = f"exit code {process.wait(timeout)}"
    except subprocess.TimeoutExpired:
        end = f"it has not ended within {timeout:g} s"
    finally:
        kill(process.pid)
        process.wait()
    return Outcome(*((folder / it).read_text(errors="backslashreplace") for it in ("stdout", "stderr")), end)


if __name__ == "__main__":
    run_command(main)
