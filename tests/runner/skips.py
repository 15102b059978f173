"""Counts the tests that were skipped.

Every kind of test reports a skip as one line: `SKIPPED: NAME needs WHAT` if something can be installed, and
otherwise `SKIPPED: NAME: REASON`.
"""

from __future__ import annotations

import os
import re
from collections import Counter

#: With CI=true, a test may lack only what begins with one of these, and not in the parts of `.ci/run` that
#: are named beside it, since they install it.
EXPECTED_IN_CI = {
    "llama-server": ["llm"],
    # PyPI's builds for Linux bring gigabytes of CUDA, so the common environment has none.
    "torch": ["training", "pytorch"],
    "lightning": ["pytorch"],
    "transformers": ["pytorch"],
    # A container usually may not create any.
    "cgroups": [],
    # No package has Ray's tests and guides. The nightly workflow checks them out.
    "Ray's source": [],
}


def lines(output: str) -> list[str]:
    return re.findall(r"^SKIPPED: .*", output, re.MULTILINE)


def report_log(log: str) -> bool:
    """Reports on each part in a log of `.ci/run`, which begins each with the line `#### NAME`."""
    _, *sections = re.split(r"^#### (\w+)$", log, flags=re.MULTILINE)
    parts = dict(zip(sections[::2], sections[1::2])) or {"": log}
    verdicts = [report(lines(output), part) for part, output in parts.items()]
    return all(verdicts)


def report(skipped: list[str], part: str = "") -> bool:
    """Prints what to install. Returns false if CI should have had it."""
    needs = Counter(found[1] for line in skipped if (found := re.match(r"SKIPPED: [^ ]+ needs (.*)", line)))
    print(f"\nSkipped{part and f' in {part}'}: {len(skipped)}")
    for need, count in needs.most_common():
        print(f"{count:5} for lack of {need}")
    if others := len(skipped) - sum(needs.values()):
        print(f"{others:5} that do not apply here")
    expected = tuple(need for need, parts in EXPECTED_IN_CI.items() if part not in parts)
    unexpected = [need for need in needs if not need.startswith(expected)]
    if unexpected and os.environ.get("CI") == "true":
        print(f"FAILED: with CI=true, no test may be skipped for lack of {'; '.join(unexpected)}")
        return False
    return True
