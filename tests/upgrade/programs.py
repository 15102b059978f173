#!/usr/bin/env python3
"""Runs the unedited Python tests and manual pages of the releases against the package of this checkout.

They come from the git history, and run with this Python and again with the oldest one that Mobula supports.
A test that a newer release has unchanged runs only there. `excuses.ini` lists the tests that may fail.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.insert(0, str(HERE.parent))

from excuses import Excuse, Outcomes, objections, read_excuses  # noqa: E402
from runner import ROOT, TARGET, run_command, skips  # noqa: E402
from runner.jobs import Job, Queue, Result  # noqa: E402
from runner.main import JOBS, urgency  # noqa: E402
from unchanged import tests_of  # noqa: E402
from versions import RELEASES, unpack  # noqa: E402

THIS_PYTHON, OLDEST_PYTHON = "{}.{}".format(*sys.version_info), "3.9"
FOLDER = TARGET / "upgrade" / "programs"
#: How tests fail that need a library which does not exist for the oldest Python, or only in an older version.
#: They count as skipped there.
NEEDS_NEWER_LIBRARY = (
    "queries need DataFusion",
    *(f"No module named '{it}'" for it in ("agents", "dask.task_spec", "langgraph", "mcp", "pydantic_ai")),
    # Polars 1.36 does not know the order that Parquet now states for columns of floats.
    "parquet: File out of specification: Invalid thrift",
    # pyarrow 21 marks the times of day in a test's input as UTC, and misreads Spark's times before 1970.
    '["TimeInUtc"]',
    "in test_the_conventions_of_spark",
    # DuckDB 1.4 lacks a setting, and pydantic 2.13 takes a dict in a nested union for the model beside it.
    'Could not set option "file_search_path"',
    "('dic[69 chars]', ('Class0', ('dict',",
    # These run queries in child processes, whose errors are not part of the failure.
    "in test_a_killed_job_keeps_its_finished_step_and_refuses_other_code_for_it",
    "in write_in_two_runs",
    # A test's own task uses what `importlib.metadata` has only from Python 3.10 on.
    "'PathDistribution' object has no attribute 'name'",
)


class Run(NamedTuple):
    """A module of tests or a page of one release, with one version of Python."""

    release: str
    python: str
    name: str
    file: Path
    #: The tests in it that run as those of a newer release.
    left_out: list[str]

    def is_covered_by(self, excuse: Excuse) -> bool:
        return (excuse.release, excuse.file) == (self.release, self.name) and excuse.python in (
            "",
            self.python,
        )

    def __str__(self) -> str:
        return f"{self.release} on Python {self.python}: {self.name}"


def main() -> int:
    arguments = parse_arguments()
    program = arguments.program.resolve()
    if not program.is_file():
        sys.exit(f"FAILED: {program} is missing; `tests/run features --no-run` builds it")
    files = {release: files_of(folder_of(release, program)) for release in RELEASES}
    excuses = read_excuses(HERE / "excuses.ini", files)
    chosen = choose(
        {release: files[release] for release in RELEASES if release in arguments.release}, arguments.only
    )
    chosen = list(without_repeats(chosen, excuses))
    environments = {python: prepare(python, program) for python in arguments.python}
    runs = [
        Run(release, it, *rest) for it in environments if environments[it] for release, *rest in chosen
    ]
    return int(not run_all(runs, environments, excuses, program, arguments.jobs))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the program `mobula`, as `tests/run features` builds it")
    for flag, choices in ("--release", list(RELEASES)), ("--python", [THIS_PYTHON, OLDEST_PYTHON]):
        parser.add_argument(flag, nargs="+", choices=choices, default=choices, help="by default all")
    only = "run only these modules and pages, such as test_tasks or 'docs/start/*'"
    parser.add_argument("--only", nargs="+", metavar="NAME", default=["*"], help=only)
    parser.add_argument("--jobs", type=int, default=JOBS, help=f"jobs at a time, by default {JOBS}")
    return parser.parse_args()


def folder_of(release: str, program: Path) -> Path:
    """Returns a folder with the files of a release, but with the package and the programs of the checkout."""
    folder = FOLDER / release
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "target").mkdir(parents=True)
    unpack(release, folder)
    # Some tests put this folder on the path of their child processes, which would then run the release.
    shutil.rmtree(folder / "python/mobula")
    (folder / "python/mobula").symlink_to(ROOT / "python/mobula")
    # Pages run the examples in Rust from there.
    (folder / "target/debug").symlink_to(program.parent)
    return folder


def files_of(folder: Path) -> dict[str, Path]:
    """Returns the modules and pages by their names. The pages replace `test_manual`, which runs them all."""
    modules = [*folder.glob("python/tests/test*.py"), *folder.glob("python/tests/installed/test*.py")]
    modules = [module for module in modules if not is_run_by_quick_tier(module)]
    pages = [folder / "README.md", folder / "python/README.md", *folder.glob("docs/**/*.md")]
    return {
        **{module.stem: module for module in sorted(modules) if module.stem != "test_manual"},
        **{str(page.relative_to(folder)): page for page in sorted(pages)},
    }


def is_run_by_quick_tier(module: Path) -> bool:
    """One module needs a program with few features. `tests/run` builds that, and has the same module."""
    own = ROOT / "python/tests/installed/test_missing_features.py"
    return module.name == own.name and module.read_bytes() == own.read_bytes()


def choose(files: dict[str, dict[str, Path]], patterns: list[str]) -> list[tuple[str, str, Path]]:
    everything = [(release, name, file) for release in files for name, file in files[release].items()]
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for _, name, _ in everything):
            sys.exit(f"FAILED: {' and '.join(files)} have no module or page with the name {pattern!r}")
    return [it for it in everything if any(fnmatchcase(it[1], pattern) for pattern in patterns)]


def without_repeats(
    chosen: list[tuple[str, str, Path]], excuses: list[Excuse]
) -> Iterator[tuple[str, str, Path, list[str]]]:
    """Adds the tests to leave out to each file, and omits a file of which none remain."""
    seen = set()
    for release, name, file in reversed(chosen):
        tests = tests_of(file).items()
        # An excused test always runs, so that its excuse is checked.
        excused = [it.test for it in excuses if (it.release, it.file) == (release, name)]
        left_out = [test for test, code in tests if (test, code) in seen and not {name, test} & {*excused}]
        seen.update(tests)
        if not tests or len(left_out) < len(tests):
            yield release, name, file, left_out


def prepare(python: str, program: Path) -> Path | None:
    """Installs the package for a version of Python if that can be found, and returns the environment."""
    interpreter = sys.executable if python == THIS_PYTHON else find_interpreter(python)
    if interpreter is None:
        print(f"SKIPPED: released_programs needs Python {python} (put python{python} or micromamba on PATH)")
        return None
    venv = (TARGET if python == THIS_PYTHON else FOLDER / f"python{python}") / "venv"
    command = [interpreter, ROOT / "tests/run", "features", "--install", program]
    subprocess.run(command, env={**os.environ, "MOBULA_TEST_VENV": str(venv)}, check=True)
    return venv


def find_interpreter(python: str) -> str | None:
    # pyenv has a command for each of its versions, which fails unless that version is selected.
    on_path = shutil.which(f"python{python}")
    if on_path and subprocess.run([on_path, "-c", "import ensurepip"], capture_output=True).returncode == 0:
        return on_path
    prefix = FOLDER / f"conda-forge-{python}"
    if not (prefix / "bin/python").exists():
        if not shutil.which("micromamba"):
            return None
        create = ["micromamba", "create", "--yes", "--quiet", "--prefix", prefix, "--override-channels"]
        subprocess.run([*create, "--channel", "conda-forge", f"python={python}"], check=True)
    return str(prefix / "bin/python")


def run_all(
    runs: list[Run], environments: dict[str, Path], excuses: list[Excuse], program: Path, at_once: int
) -> bool:
    totals, skipped, failures = Counter(), [], []
    print(f"\n{'':6} {'time':>6} {'CPU':>6} {'tests':>5}")
    with tempfile.TemporaryDirectory() as folder:
        planned = {str(run): (run, Path(folder, f"{number}.json")) for number, run in enumerate(runs)}
        jobs = [job_of(run, report, environments[run.python], program) for run, report in planned.values()]
        for result in Queue(at_once).run(sorted(jobs, key=urgency)):
            run, report = planned[result.job.name]
            outcomes = outcomes_of(result, run, report)
            found = objections(outcomes, [it for it in excuses if run.is_covered_by(it)])
            lines = [skip_line(run, test, reason) for test, reason in outcomes.skipped.items()]
            show(result, outcomes, found, lines)
            totals.update(passed=len(set(outcomes.passed) - set(found)), failed=len(found))
            totals.update(excused=len(set(outcomes.failed) - set(found)), skipped=len(lines))
            skipped += lines
            failures += [f"FAILED: {run.release} on Python {run.python}: {test}" for test in found]
    skips_are_fine = skips.report(skipped)
    print(*failures, ", ".join(f"{count} {what}" for what, count in totals.items()), sep="\n")
    return skips_are_fine and not failures


def job_of(run: Run, report: Path, environment: Path, program: Path) -> Job:
    variables = {name: it for name, it in os.environ.items() if name not in ("MOBULA_BINARY", "PYTHONPATH")}
    variables["PATH"] = f"{environment / 'bin'}{os.pathsep}{os.environ['PATH']}"
    command = [
        environment / "bin/python",
        HERE / "outcomes.py",
        run.file,
        report,
        program.with_name("test-broker"),
        *run.left_out,
    ]
    return Job(str(run), list(map(str, command)), str(FOLDER / run.release), variables)


def outcomes_of(result: Result, run: Run, report: Path) -> Outcomes:
    if not (result.has_passed and report.exists()):
        return Outcomes([], {run.name: ["its process has ended without a result"]}, {})
    outcomes = Outcomes(**json.loads(report.read_text()))
    for test, tracebacks in list(outcomes.failed.items()):
        needs_library = all(any(text in it for text in NEEDS_NEWER_LIBRARY) for it in tracebacks)
        if run.python == OLDEST_PYTHON and needs_library:
            outcomes.skipped[test] = "a library that it uses has no recent version"
            del outcomes.failed[test]
    return outcomes


def skip_line(run: Run, test: str, reason: str) -> str:
    """Words a skip as `runner/skips.py` counts it, which the tests of 0.3.0 do not."""
    start = f"SKIPPED: {run.release}/{run.python}/{test}"
    lacking = re.search(r"needs (.*)|(.*) is not installed", reason)
    # Several libraries do not exist for the oldest Python, and the other run reports what could be installed.
    if not lacking or run.python != THIS_PYTHON:
        return f"{start}: with Python {run.python}, {reason}"
    return f"{start} needs {(lacking[1] or lacking[2]).replace('PyTorch', 'torch')}"


def show(result: Result, outcomes: Outcomes, found: dict[str, str], skip_lines: list[str]) -> None:
    times = f"{result.seconds:4.0f} s {result.processor_seconds:4.0f} s"
    print(f"{'FAILED' if found else 'ok':6} {times} {sum(map(len, outcomes)):5}  {result.job.name}")
    for line in skip_lines:
        print(line)
    if found:
        print(result.output)
    for test in outcomes.failed:
        if test not in found:
            print(f"excused: {test}")
    for test, objection in found.items():
        print(f"-- {test}\n{objection}")


if __name__ == "__main__":
    run_command(main)
