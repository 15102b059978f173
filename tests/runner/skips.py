"""Counts the tests that were skipped.

Every kind of test reports a skip as one line: `SKIPPED: NAME needs WHAT` if something can be installed, and
otherwise `SKIPPED: NAME: REASON`.
"""

from __future__ import annotations

import os
import re
from collections import Counter

#: With CI=true, a test may lack only what begins with one of these.
EXPECTED_IN_CI = (
    # The part `llm` of `.ci/run` has it.
    "llama-server",
    # A container usually may not create any.
    "cgroups",
    # PyPI's builds for Linux bring gigabytes of CUDA. The step "python training" uses Debian's instead.
    "torch",
    "lightning",
    "transformers",
)


def lines(output: str) -> list[str]:
    return re.findall(r"^SKIPPED: .*", output, re.MULTILINE)


def report(skipped: list[str]) -> bool:
    """Prints what to install. Returns false if CI should have had it."""
    needs = Counter(found[1] for line in skipped if (found := re.match(r"SKIPPED: [^ ]+ needs (.*)", line)))
    print(f"\nSkipped: {len(skipped)}")
    for need, count in needs.most_common():
        print(f"{count:5} for lack of {need}")
    if others := len(skipped) - sum(needs.values()):
        print(f"{others:5} that do not apply here")
    unexpected = [need for need in needs if not need.startswith(EXPECTED_IN_CI)]
    if unexpected and os.environ.get("CI") == "true":
        print(f"FAILED: with CI=true, no test may be skipped for lack of {'; '.join(unexpected)}")
        return False
    return True
