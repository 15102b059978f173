#!/usr/bin/env python3
"""Plants bugs in a copy of the workspace, one at a time, and checks whether the tests find them.

    python3 tests/mutants/check.py supervision|simulation|nodes|usual_seeds [name ...]
    python3 tests/mutants/check.py --fit

Prints one line per bug, and exits with 1 if the tests miss one. It is an error (2) if a bug no
longer fits the code, or if the tests fail before a bug is planted. `--fit` builds nothing, and only
checks that all bugs fit. `CARGO` names another cargo."""

from __future__ import annotations

import contextlib
import importlib
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
# The modules beside this one that list bugs and the tests that should find them.
SUITES = ("supervision", "simulation", "nodes", "usual_seeds")

# Each bug is compiled and run only once.
FAST_BUILD = {"CARGO_INCREMENTAL": "1", "CARGO_PROFILE_TEST_DEBUG": "0",
              "CARGO_PROFILE_DEV_DEBUG": "0"}
# How many seeds one run of a simulation of whole nodes has.
SEEDS_PER_RUN = 50


def cargo_test(copy: Path, suite: ModuleType, *more: str, seed: int | None = None) -> subprocess.Popen[str]:
    """Starts the tests with the seeds from `seed` on, or else with their own."""
    environment = {**os.environ, "CARGO_TARGET_DIR": str(TARGET), **FAST_BUILD}
    environment.pop("MOBULA_SEEDS", None)
    if seed is not None:
        environment.update(MOBULA_SIM_SEED=str(seed), MOBULA_SEEDS=f"{seed}..{seed + SEEDS_PER_RUN}")
    command = [os.environ.get("CARGO", "cargo"), "test", "--offline", *more, *suite.TESTS]
    return subprocess.Popen(command, cwd=copy, env=environment, text=True, start_new_session=True,
                            stderr=subprocess.STDOUT, stdout=subprocess.PIPE)


def first_failure(copy: Path, suite: ModuleType) -> str | None:
    """Builds the tests and runs them with each first seed until one run fails."""
    build = cargo_test(copy, suite, "--no-run")
    output, _ = build.communicate()
    if build.returncode:
        sys.exit(f"does not compile:\n{output[-2000:]}")
    return next(filter(None, (failure(copy, suite, seed) for seed in suite.FIRST_SEEDS)), None)


def failure(copy: Path, suite: ModuleType, seed: int | None) -> str | None:
    """Runs the tests once and describes the first failure; None if all pass."""
    seeds = "with the usual seeds" if seed is None else f"from seed {seed}"
    with cargo_test(copy, suite, seed=seed) as run:
        assert run.stdout is not None
        timeout = threading.Timer(suite.SECONDS_MAX, kill, [run])
        timeout.start()
        try:
            for line in run.stdout:
                # A bug that fails one test often makes a later one hang.
                if failed := re.match(r"test (\S+) .*FAILED$", line):
                    return f"{failed[1]}, {seeds}"
            status = run.wait()
        finally:
            timeout.cancel()
            kill(run)
    if status == -signal.SIGKILL:
        return "a timeout of the tests"
    return f"a crash of the tests, {seeds}" if status else None


def kill(run: subprocess.Popen[str]) -> None:
    """Ends cargo and the tests, which are in its process group."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(run.pid, signal.SIGKILL)


def check(copy: Path, suite: ModuleType, names: set[str]) -> int:
    """Plants the bugs with these names, or all if there are none, and returns the exit status."""
    missed = 0
    if found_by := first_failure(copy, suite):
        print(f"the tests fail before a bug is planted: {found_by}")
        return 2
    for name, path, original, planted in suite.MUTANTS:
        if names and name not in names:
            continue
        file = copy / path
        text = file.read_text()
        file.write_text(text.replace(original, planted))
        found_by = first_failure(copy, suite)
        file.write_text(text)
        missed += found_by is None
        print(f"{name}: {f'found by {found_by}' if found_by else 'missed'}", flush=True)
    return 1 if missed else 0


def misfits() -> Iterator[str]:
    """Describes each bug whose place is not in the code exactly once."""
    for suite in SUITES:
        for name, path, original, _ in importlib.import_module(suite).MUTANTS:
            file = ROOT / path
            if not file.exists() or file.read_text().count(original) != 1:
                yield f"{name}: no longer fits {path}; update tests/mutants/{suite}.py"


def main() -> int:
    if outdated := list(misfits()):
        print(*outdated, sep="\n")
        return 2
    if sys.argv[1:] == ["--fit"]:
        return 0
    if len(sys.argv) < 2 or sys.argv[1] not in SUITES:
        print(__doc__)
        return 2
    suite = importlib.import_module(sys.argv[1])
    names = set(sys.argv[2:])
    if unknown := names.difference(name for name, *_ in suite.MUTANTS):
        print(f"no bug is named {', '.join(sorted(unknown))}")
        return 2
    copy = TARGET / "mutants" / "workspace"
    shutil.rmtree(copy, ignore_errors=True)
    # With new modification times, so that cargo does not reuse builds of an interrupted check.
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns("target", ".git"),
                    copy_function=shutil.copy)
    try:
        return check(copy, suite, names)
    finally:
        shutil.rmtree(copy, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
