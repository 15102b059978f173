"""Reads the code blocks of a page, and the marks in its HTML comments."""

import re
import subprocess
import textwrap
from dataclasses import dataclass
from functools import cached_property

from support import REPOSITORY

OTHER_LANGUAGES = {
    "diff",
    "dockerfile",
    "ini",
    "js",
    "json",
    "mermaid",
    "rust",
    "sql",
    "text",
    "toml",
    "yaml",
}
QUOTED = "`([^`]+)`"
# These describe the next block.
MARKS = {
    "background": f" {QUOTED} until {QUOTED}",
    "continue": "",
    "fails": f" {QUOTED}",
    "file": f" {QUOTED}",
    "if": f" {QUOTED}",
    "output": "",
    "replace": f" {QUOTED} with {QUOTED}",
    "retry": "",
    "skip": rf"(?: {QUOTED})?: (\S.*)",
}
# These act at their place.
ACTIONS = {"needs": f" {QUOTED}", "run": f" {QUOTED}", "stop": f"(?: {QUOTED})?"}
PART = re.compile(
    r"<!--\s*test\b:?(?P<mark>.*?)-->"
    r"|^[ >]*(?P<fence>```+|~~~+) *(?P<language>\w*)[^\n]*\n(?P<text>.*?)^[ >]*(?P=fence) *$",
    re.MULTILINE | re.DOTALL,
)


@dataclass
class Mark:
    line: int
    name: str
    arguments: tuple


@dataclass
class Block:
    line: int
    language: str
    text: str
    marks: list

    def marked(self, name):
        """The arguments of each mark with this name."""
        return [it.arguments for it in self.marks if it.name == name]

    @property
    def file(self):
        if named := self.marked("file"):
            return named[0][0]
        heading = self.language == "python" and re.match(r"# ([\w/]+\.py)\n", self.text)
        return heading[1] if heading else None

    @cached_property
    def units(self):
        """The commands of a shell block, or the whole text of any other."""
        return list(commands(self.text)) if self.language == "sh" and not self.file else [self.text]

    def running(self):
        """The units that are not exempt, with their placeholders replaced."""
        units = [it for it in self.units if not any(text in it for text, _ in self.marked("skip"))]
        for old, new in self.marked("replace"):
            units = [it.replace(old, new) for it in units]
        return units


def find():
    return [
        REPOSITORY / "README.md",
        REPOSITORY / "python/README.md",
        *sorted(REPOSITORY.glob("docs/**/*.md")),
    ]


def read(path):
    """Returns the blocks and the actions of a page, in their order."""
    text, parts, marks = path.read_text(encoding="utf-8"), [], []
    for found in PART.finditer(text):
        line = text.count("\n", 0, found.start()) + 1
        if found["fence"]:
            language = found["language"]
            assert language in {"python", "sh", *OTHER_LANGUAGES}, f"line {line}: nothing runs {language!r}"
            parts.append(Block(line, language, textwrap.dedent(found["text"]), marks))
            marks = []
        else:
            mark = read_mark(line, found["mark"].strip())
            (parts if mark.name in ACTIONS else marks).append(mark)
    assert not marks, f"line {marks[0].line}: no block follows this mark"
    return parts


def examples(parts):
    return [it for it in parts if isinstance(it, Block) and it.language in ("python", "sh")]


def actions(parts, name):
    """The argument of each action with this name."""
    return [it.arguments[0] for it in parts if isinstance(it, Mark) and it.name == name]


def read_mark(line, text):
    for name, pattern in {**MARKS, **ACTIONS}.items():
        if found := re.fullmatch(name + pattern, text):
            return Mark(line, name, found.groups(""))
    raise AssertionError(f"line {line}: {text!r} is not a valid mark")


def commands(text):
    """Ends a command at the first line with which the shell finds it complete."""
    command = ""
    for line in text.splitlines(keepends=True):
        if not command and line.strip()[:1] in ("", "#"):
            continue
        command += line
        checked = subprocess.run(["bash", "-n"], input=command.encode(), capture_output=True, env={})
        if not checked.stderr and not line.endswith("\\\n"):
            yield command.strip()
            command = ""
    assert not command, f"the shell cannot parse {command!r}"
