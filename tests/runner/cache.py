"""Keeps compiled third-party libraries outside the clone, so that a machine compiles them once.

A new target folder begins as a copy of the cache, and Cargo decides as always what in it is still valid.
Mobula's own crates are never kept, because Cargo tells their versions apart only by the times of their files.
`python3 -m runner.cache restore` and `python3 -m runner.cache store` do the same for scripts.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from . import ROOT, TARGET

USERS_CACHES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("MOBULA_TEST_CACHE") or USERS_CACHES / "mobula-tests").resolve()
#: The folders within a target folder in which the checks build.
PROFILES = ("debug", "loom/release")


def restore(target: Path = TARGET) -> None:
    """Copies the libraries into each folder of `target` in which nothing has been built yet."""
    for profile in PROFILES:
        kept, new = folder_of_toolchain() / profile, target / profile
        if kept.is_dir() and not new.exists():
            with failures_as_warnings(), locked(CACHE / "lock"):
                # Another process may have done it meanwhile.
                if not new.exists():
                    replace(new, kept, libraries_in(kept))


def store(target: Path = TARGET) -> None:
    """Replaces the libraries in the cache with those of `target`, if it has any that the cache lacks."""
    for profile in PROFILES:
        kept, built = folder_of_toolchain() / profile, target / profile
        if not built.is_dir():
            continue
        # Cargo holds the first lock while it builds.
        with failures_as_warnings(), locked(built / ".cargo-lock"), locked(CACHE / "lock"):
            libraries = libraries_in(built)
            if not libraries.items() <= libraries_in(kept).items():
                replace(kept, built, libraries)


def folder_of_toolchain() -> Path:
    version = subprocess.check_output(["rustc", "--version", "--verbose"], cwd=ROOT)
    return CACHE / "libraries" / hashlib.sha256(version).hexdigest()[:16]


def libraries_in(profile: Path) -> dict[str, int]:
    """Returns when each unit of a package from a registry was finished, by its folder `build/NAME/HASH`."""
    lock_file = (ROOT / "Cargo.lock").read_text()
    packages = set(re.findall(r'name = "(.+)"\nversion = .+\nsource = "registry', lock_file))
    return {
        str(file.parents[1].relative_to(profile)): file.stat().st_mtime_ns
        for file in profile.glob("build/*/*/fingerprint/*.json")
        if file.parents[2].name in packages
    }


def replace(destination: Path, source: Path, units: Iterable[str]) -> None:
    """Replaces a folder as a whole, since each library fits only the builds of those that it has used."""
    partial = destination.with_name(f"{destination.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        partial.mkdir(parents=True)
        for unit in units:
            # Cargo compares the times of these files, which this preserves.
            shutil.copytree(source / unit, partial / unit, symlinks=True)
        shutil.rmtree(destination, ignore_errors=True)
        partial.rename(destination)
    finally:
        shutil.rmtree(partial, ignore_errors=True)


@contextmanager
def locked(file: Path) -> Iterator[None]:
    """Waits until no other process holds the lock of this file."""
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@contextmanager
def failures_as_warnings() -> Iterator[None]:
    """Without the cache, as in a home folder that is full or cannot be written, builds only take longer."""
    try:
        yield
    except OSError as error:
        cause = "copying has failed" if isinstance(error, shutil.Error) else error
        print(f"warning: the cache in {CACHE} is not used: {cause}", file=sys.stderr)


if __name__ == "__main__":
    {"restore": restore, "store": store}[sys.argv[1]]()
