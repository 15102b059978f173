"""The command `tests/run`."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import ROOT, TARGET, cache, cargo, skips
from .install import PYTHON, VENV, create_environment, install
from .jobs import Job, Queue, Result
from .tiers import LONGEST, PYTHON_TESTS, TIERS, Tier

#: Two jobs share each core, since tests wait more than they compute.
JOBS = 2 * min(os.cpu_count() or 1, 8)
THREADS_PER_JOB = 2


def main() -> int:
    arguments = parse_arguments()
    tier = TIERS[arguments.tier].only(arguments.only) if arguments.only else TIERS[arguments.tier]
    cargo.use_lean_builds()
    try:
        if arguments.skips:
            return int(not skips.report_log(arguments.skips.read_text(errors="replace")))
        elif arguments.install:
            install(tier.requirements or "requirements.txt", arguments.install.absolute())
        elif arguments.no_run:
            prepare(tier)
        else:
            return int(not run(tier, arguments.only, arguments.jobs))
    except FileNotFoundError as error:
        sys.exit(f"FAILED: {error.filename} is missing; the tests need Rust, a C compiler and Python")
    return 0


def parse_arguments() -> argparse.Namespace:
    tiers = "\n".join(f"  {name:10}{tier.covers}" for name, tier in TIERS.items())
    parser = argparse.ArgumentParser(
        "tests/run",
        description="Builds the tests of a tier, and runs them from one queue.",
        epilog=f"tiers:\n{tiers}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("tier", nargs="?", default="quick", choices=TIERS, help="by default quick")
    parser.add_argument(
        "--only", metavar="TEXT", default="", help="build and run only jobs with this in their name"
    )
    parser.add_argument("--jobs", type=int, default=JOBS, help=f"jobs at a time, by default {JOBS}")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--no-run", action="store_true", help="only build and install")
    instead.add_argument("--skips", type=Path, metavar="LOG", help="only sum up the skips in a log")
    instead.add_argument("--install", type=Path, metavar="PROGRAM", help="only install the Python package")
    return parser.parse_args()


def run(tier: Tier, only: str, at_once: int) -> bool:
    began = time.monotonic()
    jobs = sorted(jobs_of(tier, prepare(tier)), key=urgency)
    if not jobs:
        sys.exit(f"FAILED: no job of this tier has {only!r} in its name")
    built = time.monotonic()
    print(f"\n{'':6} {'time':>6} {'CPU':>6} {'tests':>5}")
    results = [show(result) for result in Queue(at_once).run(jobs)]
    skipped = [line for result in results for line in skips.lines(result.output)]
    skips_are_fine = skips.report(skipped)
    failures = [result.job.name for result in results if not result.has_passed]
    for name in failures:
        print(f"FAILED: {name}")
    passed, failed = map(sum, zip(*(result.counts() for result in results)))
    print(f"Building took {built - began:.0f} s, and running {time.monotonic() - built:.0f} s.")
    print(f"{max(passed - len(skipped), 0)} passed, {failed} failed, {len(skipped)} skipped")
    return skips_are_fine and not failures


def prepare(tier: Tier) -> list[cargo.Program]:
    """Installs Python's packages while Rust compiles."""
    if tier.requirements is None:
        return build(tier)
    # This takes seconds, and must not fail only after a build of many minutes.
    create_environment()
    with ThreadPoolExecutor() as pool:
        installed = pool.submit(install, tier.requirements, TARGET / "debug/mobula")
        programs = build(tier)
        installed.result()
    return programs


def build(tier: Tier) -> list[cargo.Program]:
    cache.restore()
    programs = cargo.build(tier)
    cache.store()
    return programs


def jobs_of(tier: Tier, programs: list[cargo.Program]) -> list[Job]:
    jobs, threads = [], f"--test-threads={THREADS_PER_JOB}"
    # The tests of pipelines and streams find their tools there.
    python = {"MOBULA_TEST_PYTHON": str(PYTHON), "PATH": f"{VENV / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    for target, path, folder, variables in programs:
        variables = {**variables, **python}
        if target == PYTHON_TESTS:
            for name in filter(tier.has_python_test, tests_in(path, variables)):
                jobs.append(Job(f"python {name}", [path, "--exact", name], folder, variables))
        else:
            jobs.append(Job(target.job, [path, threads], folder, variables))
    if tier.has_doc_tests:
        command = ["cargo", "test", "--locked", *tier.flags, "--doc", "--", threads]
        jobs.append(Job("documentation", command, str(ROOT), {**os.environ, **python}))
    return jobs


def tests_in(program: str, variables: dict[str, str]) -> list[str]:
    listed = subprocess.check_output([program, "--list", "--format=terse"], env=variables, text=True)
    return [line.removesuffix(": test") for line in listed.splitlines()]


def urgency(job: Job) -> int:
    return next((place for place, name in enumerate(LONGEST) if job.name.endswith(name)), len(LONGEST))


def show(result: Result) -> Result:
    verdict, tests = "ok" if result.has_passed else "FAILED", sum(result.counts())
    times = f"{result.seconds:4.0f} s {result.processor_seconds:4.0f} s"
    print(f"{verdict:6} {times} {tests:5}  {result.job.name}")
    for line in skips.lines(result.output) if result.has_passed else [result.output]:
        print(line)
    return result
