"""Writes the input of the site generator: its settings, the pages, and all files that they link to."""

from __future__ import annotations

import argparse
import re
import shutil
import sys
from pathlib import Path

import command_reference
import python_reference
from staging import DOCS, ROOT, Staging

HERE = Path(__file__).resolve().parent
MARK = "<!-- `docs/site/build PROGRAM --update` writes the rest of this page. -->\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--update", action="store_true")
    args = parser.parse_args()

    commands, python = DOCS / "reference/commands.md", DOCS / "reference/python.md"
    generated = {
        commands: completed(commands, command_reference.index(args.program)),
        python: completed(python, python_reference.index(python_reference.link_to_source)),
    }
    if args.update:
        for page, text in generated.items():
            page.write_text(text)
    problems = [
        f"{page.relative_to(ROOT)} is out of date: run this command again with --update"
        for page, text in generated.items()
        if page.read_text() != text
    ]

    site_only = python_reference.pages()
    site_only[python] = completed(python, python_reference.index(python_reference.link_to_page))
    site_only[commands] = completed(commands, command_reference.text(args.program))
    problems += stage(args.folder, site_only)
    if problems:
        sys.exit("\n".join(problems))


def completed(page: Path, rest: str) -> str:
    """Returns the introduction of a page, which is not generated, followed by `rest`."""
    return f"{page.read_text().partition(MARK)[0]}{MARK}\n{rest}"


def stage(folder: Path, generated: dict[Path, str]) -> list[str]:
    """Fills the folder, and returns the mistakes in links and in the navigation."""
    staging = Staging(folder / "docs", generated)
    pages = [*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *generated]
    names = {staging.add(page) for page in pages}
    staging.add(ROOT / "python/README.md")
    shutil.copy(HERE / "style.css", folder / "docs")
    shutil.copy(HERE / "mkdocs.yml", folder)

    listed = set(re.findall(r"\S+\.md$", (HERE / "mkdocs.yml").read_text(), re.MULTILINE))
    return [
        *staging.problems,
        *(f"docs/site/mkdocs.yml: add {name} to `nav`" for name in sorted(names - listed)),
        *(f"docs/site/mkdocs.yml: {name} does not exist" for name in sorted(listed - names)),
    ]


if __name__ == "__main__":
    main()
