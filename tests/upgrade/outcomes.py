"""Runs a module of tests or a page of a release, and writes the outcome of each test as JSON.

`programs.py` starts it in the folder of the release, as `outcomes.py FILE REPORT BROKER [LEFT_OUT...]`.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import unittest
from contextlib import ExitStack, suppress
from pathlib import Path


class Page(unittest.TestCase):
    """Follows a page with the release's own runner of the manual."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.file = file

    def id(self) -> str:
        return str(self.file.relative_to(Path.cwd()))

    def runTest(self) -> None:
        sys.path.insert(0, str(Path.cwd() / "python/tests/installed"))
        import manual

        manual.run(self.file)


class Recorder(unittest.TestResult):
    def __init__(self) -> None:
        super().__init__()
        self.passed: list[str] = []

    def addSuccess(self, test: unittest.TestCase) -> None:
        self.passed.append(name_of(test))


class Folder(tempfile.TemporaryDirectory):
    """Some tests remove their folder while a task that they have cancelled still writes to it."""

    def cleanup(self) -> None:
        with suppress(OSError):
            super().cleanup()


def name_of(test: unittest.TestCase) -> str:
    """A subtest has the name of its test, and a failed import or set-up that of its module or class."""
    name = getattr(test, "test_case", test).id()
    return re.sub(r"^unittest\.loader\.\w+\.|^\w+ \(|\)$", "", name)


def start_broker(program: Path, stack: ExitStack) -> None:
    """Without the broker, the tests of Kafka say that they were skipped."""
    if program.exists():
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        broker = subprocess.Popen([program, "records:2"], text=True, **pipes)
        stack.callback(broker.kill)
        os.environ["MOBULA_TEST_BROKER"] = broker.stdout.readline().strip()


def without(tests: unittest.TestSuite, left_out: list[str]) -> unittest.TestSuite:
    kept = (without(it, left_out) if isinstance(it, unittest.TestSuite) else it for it in tests)
    return unittest.TestSuite(
        it for it in kept if isinstance(it, unittest.TestSuite) or it.id() not in left_out
    )


def main(file: Path, report: Path, broker: Path, left_out: list[str]) -> None:
    # As with `python -m unittest`, the modules beside this file are not to be found.
    del sys.path[0]
    # Tests interrupt themselves, and a shell makes a command in the background ignore that signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    tempfile.TemporaryDirectory = Folder
    result, failed = Recorder(), {}
    with ExitStack() as stack:
        start_broker(broker, stack)
        tests = (
            Page(file)
            if file.suffix == ".md"
            else without(unittest.TestLoader().discover(str(file.parent), file.name), left_out)
        )
        tests.run(result)
    for test, traceback in result.errors + result.failures:
        failed.setdefault(name_of(test), []).append(traceback)
    skipped = {name_of(test): reason for test, reason in result.skipped}
    if not (result.passed or failed or skipped):
        sys.exit(f"{file} has no tests")
    report.write_text(json.dumps({"passed": result.passed, "failed": failed, "skipped": skipped}))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:4]), sys.argv[4:])
