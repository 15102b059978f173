"""The lines that Mobula itself prints for the user of a program."""

import sys
from contextlib import suppress


def note(text: str) -> None:
    """Prints a line to standard error. A closed terminal does not fail the caller."""
    with suppress(Exception):
        print(f"mobula: {text}", file=sys.stderr, flush=True)


def warn(text: str) -> None:
    """Like `note`. If a detached actor prints this line, its node logs it as a warning."""
    note(f"warning: {text}")
