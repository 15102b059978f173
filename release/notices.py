"""Prints the licences of the third-party code in the wheel's program: `notices.py TRIPLE`."""

from __future__ import annotations

import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
FEATURES = ["--locked", "--features", "wheel"]
LICENCE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice|unlicense", re.IGNORECASE)
COPYRIGHT = re.compile(r"^//\W*(Copyright .*)", re.MULTILINE)
# Parts of crates that are not compiled, and the GPL, which Zstandard offers as an alternative to BSD.
NOT_APPLICABLE = re.compile(r"(^|/)(\.github|contrib|debian|external|packaging|tests|zlib-ng)/|^zstd/COPYING")
# Cargo knows this crate only as a build tool, but its C sources end up in the program.
BUILD_DEPENDENCIES = {"openssl-src"}
# Crates that were published without their licence, and a crate from the same repository that has it.
SIBLINGS = {"alloc-stdlib": "alloc-no-stdlib"}

INTRODUCTION = """\
Third-party software in the program `mobula`

The program is statically linked with Rust's standard library and the crates below. Some of the crates
contain libraries in C: OpenSSL (openssl-src), librdkafka (rdkafka-sys), SQLite (libsqlite3-sys),
zlib (libz-sys) and Zstandard (zstd-sys). SQLite is in the public domain. The texts of the licences follow
the list, each under the names of the crates that it applies to.
"""

Crate = dict[str, Any]


def main(triple: str) -> None:
    crates = linked_crates(triple)
    users = defaultdict(list)
    print(INTRODUCTION)
    for crate in crates:
        print(f"{crate['name']} {crate['version']}: {crate['license']}")
        sibling = next((it for it in crates if it["name"] == SIBLINGS.get(crate["name"])), crate)
        for file, text in list(licence_files(sibling)) or [standard_licence(crate)]:
            users[text.strip()].append(f"{crate['name']} {crate['version']} ({file})")
    users[standard_library_notices()].append("Rust's standard library")
    for text, names in users.items():
        print("", "=" * 100, *names, "=" * 100, "", text, sep="\n")


def linked_crates(triple: str) -> list[Crate]:
    # `cargo metadata` alone would add what the tests and the other members of the workspace use.
    flags = ["--package=mobula", "--edges=normal,no-proc-macro", "--prefix=none", f"--target={triple}"]
    linked = {tuple(line.split()[:2]) for line in output("cargo", "tree", *FEATURES, *flags).splitlines()}
    crates = json.loads(output("cargo", "metadata", "--format-version=1", *FEATURES))["packages"]
    return [
        it
        for it in crates
        if it["source"] and ((it["name"], f"v{it['version']}") in linked or it["name"] in BUILD_DEPENDENCIES)
    ]


def licence_files(crate: Crate) -> Iterator[tuple[str, str]]:
    folder = Path(crate["manifest_path"]).parent
    for path in sorted(folder.rglob("*")):
        name = path.relative_to(folder)
        is_licence = any(map(LICENCE_FILE.match, name.parts)) and path.suffix not in (".pm", ".rs")
        if is_licence and path.is_file() and not NOT_APPLICABLE.search(name.as_posix()):
            yield name.as_posix(), read(path)


def standard_licence(crate: Crate) -> tuple[str, str]:
    """Returns the licence that a crate only names, with the copyright lines of its sources."""
    sources = Path(crate["manifest_path"]).parent.rglob("*.rs")
    holders = sorted({line for path in sources for line in COPYRIGHT.findall(read(path))})
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    notice = "\n".join(holders) or f"Copyright {authors}"
    _, mit_terms = read(ROOT / "LICENSE-MIT").split("\n", 1)
    for name, terms in [("MIT", mit_terms), ("Apache-2.0", read(ROOT / "LICENSE-APACHE"))]:
        if name in (crate["license"] or "").split(" OR "):
            return name, f"{notice}\n\n{terms.strip()}"
    sys.exit(f"{crate['name']} lacks the text of {crate['license']}: add it to SIBLINGS in {__file__}")


def standard_library_notices() -> str:
    page = Path(output("rustc", "--print=sysroot").strip(), "share/doc/rust/COPYRIGHT-library.html")
    if not page.exists():
        sys.exit(f"{page} is missing: build the wheel with a toolchain from rustup")
    text = html.unescape(re.sub(r"<[^>]*>", "", read(page)))
    return re.sub(r"\n\s*\n", "\n\n", text).strip()


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def output(*command: str) -> str:
    finished = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, encoding="utf-8")
    if finished.returncode:
        sys.exit(finished.returncode)
    return finished.stdout


if __name__ == "__main__":
    main(sys.argv[1])
