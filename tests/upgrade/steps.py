"""Reads the marks beside the upgrade steps of the changelog, and applies them to the previous manual."""

import re
from pathlib import Path
from typing import NamedTuple

MARK = re.compile(r"<!--\s*step\b.*?-->", re.DOTALL)
STEP = re.compile(r"<!-- step: in `([^`]+)`\s+replace `([^`]+)`\s+with `([^`]*)` -->")


class StepError(Exception):
    """A mark is malformed, or does not fit the previous release."""


class Step(NamedTuple):
    """An edit that a user of the previous release has to make."""

    #: Its line in the changelog.
    line: int
    page: str
    old: str
    new: str

    def apply(self, release: Path) -> None:
        """Replaces each occurrence in the page, which is in the folder of the release."""
        page = release / self.page
        if not page.is_file() or self.old not in page.read_text():
            raise StepError(
                f"line {self.line}: {self.page} of the previous release has no {self.old!r}; "
                "correct the mark or delete it"
            )
        page.write_text(page.read_text().replace(self.old, self.new))


def read_steps(changelog: str) -> list[Step]:
    """Returns the steps in the order of the text."""
    steps = []
    for mark in MARK.finditer(changelog):
        line = changelog.count("\n", 0, mark.start()) + 1
        found = STEP.fullmatch(mark[0])
        if not found:
            raise StepError(f"line {line}: write <!-- step: in `PAGE` replace `OLD` with `NEW` -->")
        steps.append(Step(line, *found.groups()))
    return steps
