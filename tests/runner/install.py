"""Installs the Python package as a wheel into `target/venv`, with what its tests need."""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

from . import ROOT, TARGET

VENV = Path(os.environ.get("MOBULA_TEST_VENV") or TARGET / "venv")
PYTHON = VENV / "bin/python"


def create_environment() -> None:
    """Creates `target/venv` unless it exists. Exits with the remedy if this Python cannot."""
    if (VENV / "bin/pip").exists():
        return
    if not (find_spec("venv") and find_spec("ensurepip")):
        sys.exit(
            f"FAILED: the tests need Python's modules `venv` and `ensurepip`, which {sys.executable} lacks; "
            "on Debian and Ubuntu, run `apt install python3-venv`"
        )
    subprocess.run([sys.executable, "-m", "venv", VENV], check=True)


def install(requirements: str, program: Path) -> None:
    """`program` need not exist yet. Raises `CalledProcessError` if a step fails."""
    create_environment()
    wheel = build_wheel(program)
    listed = ["--requirement", ROOT / "python/tests" / requirements]
    # The list for the quick tier has the few dependencies of the package that tasks and actors use.
    pip("install", *listed, *([] if "quick" in requirements else [wheel]))
    # Its version is the same as in the last run.
    pip("install", "--force-reinstall", "--no-deps", wheel)


def install_libraries() -> None:
    """Installs what the package and its tests depend on, but not the package itself."""
    import tomllib  # The rest of the runner also works with Python 3.10, which lacks it.

    create_environment()
    project = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]
    pip("install", "--requirement", ROOT / "python/tests/requirements.txt", *project["dependencies"])


def build_wheel(program: Path) -> Path:
    folder = TARGET / "test-wheel"
    shutil.rmtree(folder, ignore_errors=True)
    # Building leaves files beside the sources.
    sources = shutil.copytree(ROOT / "python", folder / "source", symlinks=False)
    # The unoptimised program would take longer to pack than to test.
    script = folder / "mobula"
    script.write_text(f'#!/bin/sh\nexec {shlex.quote(str(program))} "$@"\n')
    script.chmod(0o755)
    pip("wheel", "--no-deps", "--wheel-dir", folder, sources, MOBULA_BINARY=str(script))
    return next(folder.glob("*.whl"))


def pip(action: str, *arguments: str | Path, **variables: str) -> None:
    command = [PYTHON, "-m", "pip", action, "--quiet", "--disable-pip-version-check", *arguments]
    # `.ci/run` installs further packages at the same time, and takes the same lock.
    lock = os.open(VENV, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.run(command, env={**os.environ, **variables}, check=True)
    finally:
        os.close(lock)
