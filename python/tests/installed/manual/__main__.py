"""Runs the pages that its arguments name, or counts the blocks of all pages."""

import sys
from collections import Counter
from unittest import SkipTest

from support import REPOSITORY

from . import pages, run


def count():
    totals = Counter()
    for path in pages.find():
        for block in pages.examples(pages.read(path)):
            totals["exempt" if not block.running() else "run in part" if block.marked("skip") else "run"] += 1
            for _, reason in block.marked("skip"):
                print(f"{path.relative_to(REPOSITORY)}:{block.line}: {reason}")
    print(", ".join(f"{number} {what}" for what, number in totals.most_common()))


if len(sys.argv) == 1:
    count()
for name in sys.argv[1:]:
    try:
        print(run(name))
    except SkipTest as reason:
        print(f"SKIPPED: {name} {reason}")
    except AssertionError as failure:
        sys.exit(str(failure))
