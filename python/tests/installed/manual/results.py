"""Compares the results that a page states with what its examples print."""

import re

STATED = re.compile(
    r"\s# prints (.+)|^ *(?:print\(|curl )(?:.|(?<=\\)\n)*?\s# (?:prints )?(.+)", re.MULTILINE
)


def stated(code):
    return [anywhere or behind for anywhere, behind in STATED.findall(code)]


def missing(results, output):
    """Returns the first result that is not a line of the output, below that of the result before."""
    lines = ("".join(line.split()) for line in output.splitlines())
    for result in results:
        pieces = "".join(result.split()).split("…")
        pattern = ".*".join(map(re.escape, pieces))
        if any(pieces) and not any(re.fullmatch(pattern, line) for line in lines):
            return result
    return None
