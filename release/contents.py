"""Checks what packages contain, without installing them: `contents.py PACKAGE...`."""

from __future__ import annotations

import posixpath
import re
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# The default limits of crates.io and PyPI.
BYTES_MAX = {".crate": 10 * 2**20, ".gz": 100 * 2**20, ".whl": 100 * 2**20}
STRAY = ["*.pyc", "*/target/*", "*/.mobula/*", "*/.git/*"]
INCLUDED_FILE = re.compile(r'(?:include(?:_str|_bytes)?!\(\s*|#\[path = )"([^"]+)"')

Files = dict[str, bytes]


def problems(package: Path) -> Iterator[str]:
    files = read(package)
    if package.stat().st_size > BYTES_MAX[package.suffix]:
        yield "is larger than its registry allows"
    for licence in ["LICENSE-APACHE", "LICENSE-MIT"]:
        if set(matching(files, f"*/{licence}").values()) != {(ROOT / licence).read_bytes()}:
            yield f"lacks the repository's {licence}"
    yield from (f"contains {name}" for pattern in STRAY for name in matching(files, pattern))
    if package.suffix == ".crate":
        yield from crate_problems(files)
    else:
        yield from missing_modules(files)
    if package.suffix == ".whl":
        yield from wheel_problems(files)


def crate_problems(files: Files) -> Iterator[str]:
    (manifest,) = matching(files, "*/Cargo.toml").values()
    for key in ["categories", "description", "keywords", "license", "readme", "rust-version"]:
        if not re.search(rf'^{key} = ["\[]', manifest.decode(), re.MULTILINE):
            yield f"has no `{key}`"
    for name, source in matching(files, "*.rs").items():
        for path in INCLUDED_FILE.findall(source.decode()):
            included = posixpath.normpath(posixpath.join(posixpath.dirname(name), path))
            # Only doctests include the pages of the manual.
            if included not in files and not (path.endswith(".md") and b"doctest" in source):
                yield f"lacks {path}, which {name} includes"


def missing_modules(files: Files) -> Iterator[str]:
    tracked = subprocess.check_output(["git", "ls-files", "mobula"], cwd=ROOT / "python", text=True)
    return (f"lacks {name}" for name in tracked.splitlines() if not any(it.endswith(name) for it in files))


def wheel_problems(files: Files) -> Iterator[str]:
    notices = b"".join(matching(files, "*.dist-info/licenses/LICENSE-THIRD-PARTY").values())
    for library in ["librdkafka", "openssl", "zlib", "zstd"]:
        if f"{library}/LICENSE".encode() not in notices:
            yield f"lacks the licence of {library}"
    # librdkafka silently does without zlib if its build cannot find it, but records what it has found.
    program = b"".join(matching(files, "*.data/scripts/mobula").values())
    if b" ZLIB SSL ZSTD " not in program:
        yield "lacks a program whose Kafka client has gzip, TLS and Zstandard"


def matching(files: Files, pattern: str) -> Files:
    return {name: content for name, content in files.items() if fnmatch(name, pattern)}


def read(package: Path) -> Files:
    if package.suffix == ".whl":
        with zipfile.ZipFile(package) as wheel:
            return {name: wheel.read(name) for name in wheel.namelist()}
    with tarfile.open(package) as archive:
        return {it.name: file.read() for it in archive if (file := archive.extractfile(it))}


if __name__ == "__main__":
    found = [f"{it.name} {problem}" for it in map(Path, sys.argv[1:]) for problem in problems(it)]
    sys.exit("\n".join(found) or None)
