#!/usr/bin/env python3
"""Runs the unedited Rust tests, examples and pages of the last release against the crates of this checkout.

Those are the tests outside of `src`, which can use only public items. They are laid over a copy of the
checkout, and use the Python of `target/venv`. `excuses.ini` lists those that may fail.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

sys.dont_write_bytecode = True

from excuses import Outcomes, objections, read_excuses  # noqa: E402
from versions import PREVIOUS, ROOT, TARGET, unpack  # noqa: E402

# isort: split
from runner import cache, cargo, run_command, skips, tiers  # noqa: E402
from runner.jobs import Queue, Result  # noqa: E402
from runner.main import JOBS, jobs_of, show, urgency  # noqa: E402

FOLDER = TARGET / "upgrade" / "rust"
#: The files that come from the release. The manifests of the crates are those of the checkout.
OF_THE_RELEASE = re.compile(r"(?!.*Cargo\.(toml|lock)$)((?!src/)[^/]+/)*?(tests|examples|docs|rigs)/")
OF_THE_CHECKOUT = (
    # These two look for files in the target folder, whose layout depends on the version of Cargo.
    "tests/cluster/methods/compiler.rs",
    "tests/gpu/src/tests.rs",
    # It lists the places in the source that run code.
    "tests/cluster/code/paths.rs",
)
#: A user's program has its own postcard and rcgen. These tests get those of the checkout, which are newer.
RENAMED_BY_LIBRARIES = {
    "postcard::to_allocvec": "postcard::to_vec",
    ".key_pair.serialize_pem": ".signing_key.serialize_pem",
}
#: These two read the source and call the private decoders.
PRIVATE = ("tidy", "corpus")
PUBLIC = tiers.Tier(
    "the tests that use only public items",
    tiers.ALL_BUT_SQL,
    lambda it: it.kind in ("test", "example") and it.name not in PRIVATE and not tiers.is_rig(it),
    # `programs.py` runs the modules of Python.
    lambda name: not name.startswith(("quick::", "features::")),
    has_doc_tests=True,
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", metavar="TEXT", help="build and run only jobs with this in their name")
    only = parser.parse_args().only
    cargo.use_lean_builds()
    os.environ["CARGO_TARGET_DIR"] = str(FOLDER / "target")
    root = overlay()
    cache.restore(FOLDER / "target")
    return int(not run(PUBLIC.only(only) if only else PUBLIC, root))


def overlay() -> Path:
    """Returns a copy of the checkout with the tests of the release. All its files are new to Cargo."""
    root = FOLDER / "source"
    shutil.rmtree(root, ignore_errors=True)
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    copy(ROOT, subprocess.check_output(listed, cwd=ROOT, text=True).split("\0"), root)
    with tempfile.TemporaryDirectory() as folder:
        unpack(PREVIOUS, release := Path(folder))
        names = [str(file.relative_to(release)) for file in release.rglob("*")]
        names = [name for name in names if OF_THE_RELEASE.match(name) and name not in OF_THE_CHECKOUT]
        copy(release, names, root)
    for file in (root / name for name in names if name.endswith((".rs", ".md"))):
        for old, new in RENAMED_BY_LIBRARIES.items():
            file.write_text(file.read_text().replace(old, new))
    return root


def copy(source: Path, names: list[str], destination: Path) -> None:
    for name in names:
        if (source / name).is_file():
            (destination / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source / name, destination / name)


def run(tier: tiers.Tier, root: Path) -> bool:
    jobs = sorted(jobs_of(tier, cargo.build(tier, root), root), key=urgency)
    if not jobs:
        sys.exit("FAILED: no job has this text in its name")
    excuses = [it for it in read_excuses(Path(__file__).with_name("excuses.ini")) if it.is_of_rust]
    totals, skipped, failures = Counter(), [], {}
    for result in map(show, Queue(JOBS).run(jobs)):
        program = result.job.name.split()[-1]
        outcomes = Outcomes([], failures_of(program, result), {})
        found = objections(outcomes, [it for it in excuses if (it.release, it.file) == (PREVIOUS, program)])
        totals.update(
            passed=result.counts()[0], failed=len(found), excused=len({*outcomes.failed} - {*found})
        )
        skipped += skips.lines(result.output)
        failures.update(found)
    skips_are_fine = skips.report(skipped)
    for test, objection in failures.items():
        print(f"FAILED: {PREVIOUS}: {test}\n{objection}")
    print(", ".join(f"{count} {what}" for what, count in totals.items()))
    return skips_are_fine and not failures


def failures_of(program: str, result: Result) -> dict[str, list[str]]:
    """Returns what each failed test has printed. A program that has crashed fails as a whole."""
    failed = re.findall(r"(?ms)^---- ([^\n]+) stdout ----$(.*?)(?=^---- |^failures:$)", result.output)
    if not result.has_passed and len(failed) < result.counts()[1]:
        return {program: [result.output]}
    return {f"{program}.{test}": [output] for test, output in failed}


if __name__ == "__main__":
    run_command(main)
