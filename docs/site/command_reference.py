"""Generates the reference of the subcommands from their `--help`."""

from __future__ import annotations

import re
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path


def text(program: Path) -> str:
    """Returns a table of the subcommands, and a section for each."""
    rows, sections = ["| command | purpose |\n|---|---|\n"], []
    for words, help in subcommands(program, []):
        name = " ".join(["mobula", *words])
        about, _, usage = help.partition("\n\nUsage:")
        about = about.rstrip(".") + "."
        usage = "\n".join(map(wrapped, usage.splitlines()))
        if len(words) == 1:
            rows.append(f"| [`{name}`](#{name.replace(' ', '-')}) | {about.splitlines()[0]} |\n")
        sections.append(f"\n#{'#' * len(words)} {name}\n\n{about}\n\n```text\nUsage:{usage}\n```\n")
    return "".join(rows + sections)


def subcommands(program: Path, words: list[str]) -> Iterator[tuple[list[str], str]]:
    """Yields the words and the help of a subcommand, and of all below it."""
    # The help shows the values of environment variables, which may be secret.
    output = subprocess.check_output(["mobula", *words, "--help"], executable=program, env={}, text=True)
    if words:
        yield words, "\n".join(line.rstrip() for line in output.strip().splitlines())
    listed = output.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (\S+)", listed, re.MULTILINE):
        if name != "help":
            yield from subcommands(program, [*words, name])


def wrapped(line: str) -> str:
    """Breaks a long line, and continues it below the start of its last column."""
    if line.lstrip().startswith("mobula "):
        # An example has to stay one command.
        return line
    indent = line.rindex("  ") + 2 if "  " in line else 0
    return textwrap.fill(
        line, 104, subsequent_indent=" " * indent, break_long_words=False, break_on_hyphens=False
    )
