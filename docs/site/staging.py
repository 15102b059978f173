"""Converts pages that are written to be read in the repository into pages of the site."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
IMAGES = {".gif", ".jpg", ".png", ".svg", ".webp"}

# Code is matched too, so that nothing inside it is mistaken for a link.
SYNTAX = re.compile(
    r"^(?P<fence> *```+)(?P<language>\w*)[^\n]*\n(?P<code>.*?)^(?P=fence)$"
    r"|(?P<comment><!--.*?-->)"
    r"|(?P<ticks>`+).+?(?P=ticks)"
    r"|(?P<before>\]\(|^\[[^]\n]+\]: )(?P<link>[^)\s]+)",
    re.MULTILINE | re.DOTALL,
)
HIDDEN_RUST = re.compile(r"^ *#( .*)?\n", re.MULTILINE)


class Staging:
    """The folder of pages. `generated` has texts that take the place of files in the repository."""

    def __init__(self, folder: Path, generated: dict[Path, str]) -> None:
        self.folder, self.generated = folder, generated
        self.added: set[Path] = set()
        self.problems: list[str] = []

    def add(self, path: Path) -> str:
        """Adds a file with everything that it links to, and returns its name on the site."""
        name = name_of(path)
        if path not in self.added:
            self.added.add(path)
            copy = self.folder / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(path.read_bytes() if path.suffix in IMAGES else self._page(path).encode())
        return name

    def _page(self, path: Path) -> str:
        if path.suffix != ".md":
            return listing(path)
        text = self.generated.get(path) or path.read_text()
        return SYNTAX.sub(lambda match: self._converted(path, match), text)

    def _converted(self, page: Path, match: re.Match[str]) -> str:
        if match["link"]:
            return match["before"] + self._link(page, match["link"])
        if match["language"] == "rust":
            code = HIDDEN_RUST.sub("", match["code"])
            return f"{match['fence']}rust\n{code}{match['fence']}"
        if match["ticks"]:
            # In a table, GitHub needs this escape, whereas Python-Markdown would show it.
            return match[0].replace(r"\|", "|")
        return "" if match["comment"] else match[0]

    def _link(self, page: Path, link: str) -> str:
        """Returns the link for the site. The generator checks its anchor."""
        url = urlsplit(link)
        if url.scheme or not url.path:
            return link
        target = (page.parent / unquote(url.path)).resolve()
        if ROOT not in target.parents or not (target.exists() or target in self.generated):
            self.problems.append(f"{page.relative_to(ROOT)}: {link} is not in the repository")
            return link
        path = posixpath.relpath(self.add(target), posixpath.dirname(name_of(page)) or ".")
        return url._replace(path=path).geturl()


def name_of(path: Path) -> str:
    """Pages and images of `docs/` keep their names, and all other files go below `repository/`."""
    is_shown_as_is = path.suffix in {".md", *IMAGES}
    if is_shown_as_is and DOCS in path.parents:
        return path.relative_to(DOCS).as_posix()
    # The generator leaves out names that begin with a dot.
    name = f"repository/{path.relative_to(ROOT).as_posix()}".replace("/.", "/dot-")
    return name if is_shown_as_is else f"{name}-listing.md"


def listing(path: Path) -> str:
    """Returns a page with the text of a source file, or with the names in a folder."""
    if path.is_dir():
        names = (it.name + "/" * it.is_dir() for it in path.iterdir() if it.name != "__pycache__")
        text = "\n".join(sorted(names))
    else:
        text = path.read_text().rstrip()
    language, fence = path.suffix[1:].replace("yml", "yaml") or "text", "`" * 8
    settings = "---\nsearch:\n  exclude: true\nhide: [navigation, toc]\n---\n"
    return f"{settings}# `{path.relative_to(ROOT)}`\n\n{fence}{language}\n{text}\n{fence}\n"
