"""Reads the list of the tests of releases that may fail, and holds the outcomes of a run against it."""

from __future__ import annotations

import re
import sys
from collections.abc import Container, Mapping
from configparser import ConfigParser
from pathlib import Path
from typing import NamedTuple

REASONS = ("corrected wrong result", "private name", "conflict between the releases")


class Outcomes(NamedTuple):
    """What has become of the tests of one module or page, by their names."""

    passed: list[str]
    #: A test has a traceback for each subtest that has failed.
    failed: dict[str, list[str]]
    skipped: dict[str, str]


class Excuse(NamedTuple):
    release: str
    #: The only version of Python with which the test fails, or else empty.
    python: str
    test: str
    #: A text that each failure of the test must contain, so that the excuse covers no other failure.
    message: str
    #: Whether the test meets the case only in some runs.
    may_pass: bool = False

    @property
    def file(self) -> str:
        """The name of the page, or of the module of the test."""
        return self.test if self.test.endswith(".md") else self.test.partition(".")[0]

    @property
    def is_of_rust(self) -> bool:
        """Such a test has the name `PROGRAM.MODULE::TEST`."""
        return "::" in self.test


def read_excuses(path: Path, files: Mapping[str, Container[str]] | None = None) -> list[Excuse]:
    """Exits if an excuse is malformed, or names none of the given modules and pages of its release."""
    parser, excuses = ConfigParser(interpolation=None), []
    parser.read_string(path.read_text(encoding="utf-8"), path.name)
    for title in parser.sections():
        section = parser[title]
        if set(section) - {"may pass"} != {"reason", "failures"} or section["reason"] not in REASONS:
            sys.exit(f"FAILED: [{title}] in {path.name} needs `failures`, and a `reason` out of {REASONS}")
        for line in section["failures"].strip().splitlines():
            if not (parts := re.fullmatch(r"([\d.]+)(?:/([\d.]+))? (\S+): (.+)", line)):
                sys.exit(f"FAILED: {line!r} in {path.name} must have the form `RELEASE TEST: MESSAGE`")
            excuses.append(excuse := Excuse(*parts.groups(""), section.getboolean("may pass", False)))
            if files and not excuse.is_of_rust and excuse.file not in files.get(excuse.release, ()):
                sys.exit(f"FAILED: {excuse.release} has no {excuse.file}; remove its excuse from {path.name}")
    return excuses


def objections(outcomes: Outcomes, excuses: list[Excuse]) -> dict[str, str]:
    """Returns the tests that fail without an excuse or have an excuse without failing, and what is wrong."""
    messages, found = {it.test: it.message for it in excuses}, {}
    for test, tracebacks in outcomes.failed.items():
        if unexcused := [it for it in tracebacks if test not in messages or messages[test] not in it]:
            found[test] = "\n".join(unexcused)
    lucky = {it.test for it in excuses if it.may_pass and it.test in outcomes.passed}
    for test in sorted(messages.keys() - outcomes.failed.keys() - lucky):
        # A module or a class that is skipped or fails as a whole does not name its tests.
        if not any(f"{test}.".startswith(f"{it}.") for it in [*outcomes.skipped, *outcomes.failed]):
            found[test] = f"it {'passes' if test in outcomes.passed else 'does not exist'}; remove its excuse"
    return found
