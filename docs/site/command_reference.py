"""Generates the reference of the subcommands from their `--help`."""

from __future__ import annotations

import re
import subprocess
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from staging import ROOT

WIDTH = 104
#: The files whose `enum Command` lists the subcommands.
COMMANDS = ["src/bin/mobula/main.rs", "features/operate/src/command/mod.rs"]
SOURCES = ["src/bin/**/*.rs", "features/*/src/**/*.rs", "support/command/src/*.rs"]
#: The flags with which a command finds its cluster. The index shows them as one word.
CLUSTER = {"--state", "--via", "--address", "--key", "--certificate", "--allowlist", "--revocations"}


def text(program: Path) -> str:
    """Returns the page of the site, which has the whole help of each subcommand."""
    sections = []
    for words, about, usage in subcommands(program):
        usage = "\n".join(map(wrapped, usage.splitlines()))
        heading = f"#{'#' * len(words)} mobula {' '.join(words)}"
        sections.append(f"{heading}\n\n{about}\n\n```text\nUsage:{usage}\n```\n")
    return "\n".join(sections)


def index(program: Path) -> str:
    """Returns the page of the repository, which has the signatures, and links to the source of the flags."""
    sections, commands = [], subcommands(program)
    for name, about in ((words[0], about) for words, about, _ in commands if len(words) == 1):
        lines = "\n".join(signature(usage) for words, _, usage in commands if words[0] == name)
        links = ", ".join(f"[{path.name}](../../{path.relative_to(ROOT)})" for path in sources(name))
        purpose = f"{about.splitlines()[0]} Source: {links}."
        sections.append(f"## mobula {name}\n\n{purpose}\n\n```text\n{lines}\n```\n")
    return "\n".join(sections)


@cache
def subcommands(program: Path) -> list[tuple[list[str], str, str]]:
    """Returns the words, the description and the rest of the help of each subcommand."""
    parts = ((words, *help.partition("\n\nUsage:")) for words, help in helps(program, []))
    return [(words, about.rstrip(".") + ".", usage) for words, about, _, usage in parts]


def helps(program: Path, words: list[str]) -> Iterator[tuple[list[str], str]]:
    """Yields the words and the help of a subcommand, and of all below it."""
    # The help shows the values of environment variables, which may be secret.
    output = subprocess.check_output(["mobula", *words, "--help"], executable=program, env={}, text=True)
    if words:
        yield words, "\n".join(line.rstrip() for line in output.strip().splitlines())
    listed = output.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (\S+)", listed, re.MULTILINE):
        if name != "help":
            yield from helps(program, [*words, name])


def signature(usage: str) -> str:
    """Returns the first line of a usage, with the optional flags in the place of `[OPTIONS]`."""
    line = re.sub(r"(--[\w-]+) <(\w+)>", r"\1=\2", usage.splitlines()[0].strip())
    flags = dict(re.findall(r"^  (?:-\w, |    )(--[\w-]+)(?: \[?<((?:> <|[^>])+)>)?", usage, re.MULTILINE))
    shared = CLUSTER if flags.keys() >= CLUSTER else set()
    hidden = {"--help", *shared, *re.findall(r"--[\w-]+", line)}
    optional = [bracketed(flag, value) for flag, value in flags.items() if flag not in hidden]
    line = line.replace("[OPTIONS]", " ".join(["[CLUSTER]"] * bool(shared) + optional))
    return filled(line, 4)


def bracketed(flag: str, values: str) -> str:
    words = [flag, *values.split("> <")] if values else [flag]
    return f"[{('=' if len(words) == 2 else ' ').join(words)}]"


def sources(name: str) -> list[Path]:
    """Returns the files that declare the flags of a subcommand."""
    variants = "".join((ROOT / path).read_text() for path in COMMANDS)
    variant = re.search(rf"^    {name.capitalize()}\(.*?(\w+)>?\),$", variants, re.MULTILINE)
    if variant is None:
        raise SystemExit(f"{__file__}: add the file that declares `mobula {name}` to COMMANDS")
    return list(dict.fromkeys(files_of(variant[1])))


def files_of(struct: str) -> Iterator[Path]:
    """Yields the file of a struct of flags, and the files of the structs that it includes."""
    if struct in structs():
        path, body = structs()[struct]
        yield path
        for included in re.findall(r"#\[command\(flatten.*\n.*?(\w+)>?,\n", body):
            yield from files_of(included)


@cache
def structs() -> dict[str, tuple[Path, str]]:
    """Returns the file and the body of each struct of flags, by its name."""
    struct = re.compile(r"(?ms)^#\[derive\([^)]*\b(?:Args|Parser)\b.*?^[\w() :]*struct (\w+) \{(.*?)^\}")
    paths = sorted(path for pattern in SOURCES for path in ROOT.glob(pattern))
    return {name: (path, body) for path in paths for name, body in struct.findall(path.read_text())}


def wrapped(line: str) -> str:
    """Breaks a long line, and continues it below the start of its last column."""
    if line.lstrip().startswith("mobula "):
        # An example has to stay one command.
        return line
    return filled(line, line.rindex("  ") + 2 if "  " in line else 0)


def filled(line: str, indent: int) -> str:
    return textwrap.fill(
        line, WIDTH, subsequent_indent=" " * indent, break_long_words=False, break_on_hyphens=False
    )
