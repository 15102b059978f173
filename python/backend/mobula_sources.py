"""Puts the Rust workspace into a source package, as its folder `rust`.

All members of the workspace are kept, so that the lock file and the profiles apply unchanged.
"""

from __future__ import annotations

import io
import subprocess
import sys
import tarfile
import time
from pathlib import Path

BUNDLED = Path("rust")
CHECKOUT = Path("..")
LEFT_OUT = [".*", "docs", "fuzz", "python", "release", "*/corpus/*", "*/fixtures/*", "*/screenshots/*"]
# Cargo looks for this file from the folder in which pip starts the build.
CARGO_CONFIG = ".cargo/config.toml"


def workspace_files() -> list[str]:
    """Asks git, so that no key or build output that lies in the checkout is published."""
    if not (CHECKOUT / ".git").exists():
        sys.exit("a source package can be built only in a git checkout of Mobula; build a wheel instead")
    command = ["git", "ls-files", "-z", "--", *(f":!{pattern}" for pattern in LEFT_OUT)]
    return subprocess.check_output(command, cwd=CHECKOUT, encoding="utf-8").split("\0")[:-1]


def bundle(package: Path, files: list[str]) -> None:
    """Rewrites the source package that setuptools has built, with the given files of the checkout."""
    contents = _read(package)
    contents.update({f"{BUNDLED}/{name}": (CHECKOUT / name).read_bytes() for name in files})
    contents[CARGO_CONFIG] = (CHECKOUT / CARGO_CONFIG).read_bytes()
    manifest = f'"{BUNDLED}/Cargo.toml"'.encode()
    contents["pyproject.toml"] = contents["pyproject.toml"].replace(b'"../Cargo.toml"', manifest)
    _write(package, contents)


def _read(package: Path) -> dict[str, bytes]:
    with tarfile.open(package) as archive:
        return {it.name.split("/", 1)[1]: file.read() for it in archive if (file := archive.extractfile(it))}


def _write(package: Path, contents: dict[str, bytes]) -> None:
    folder = package.name.removesuffix(".tar.gz")
    # With a fixed date, Cargo would mistake what it has compiled from an older package for current.
    now = int(time.time())
    with tarfile.open(package, "w:gz") as archive:
        for name, content in sorted(contents.items()):
            member = tarfile.TarInfo(f"{folder}/{name}")
            member.size, member.mtime = len(content), now
            archive.addfile(member, io.BytesIO(content))
