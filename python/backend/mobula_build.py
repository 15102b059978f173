"""The build backend. It decides where the program `mobula` in a wheel comes from.

- `MOBULA_BINARY` names a program that is already built, or is empty for a wheel without the program.
- Otherwise maturin builds it, if cargo and the sources are there. `mobula_cargo` says with which features.
- Otherwise the wheel has none, and the package takes `mobula` from PATH. A source package
  refuses this, because pip would keep that wheel and install it again once cargo is there.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

import mobula_cargo
import mobula_sources


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    # This is pip's first call, so a wrong name is refused before maturin is fetched.
    mobula_cargo.chosen_features(config_settings)
    return ["maturin>=1.12,<2"] if _compiles() else ["wheel>=0.40"]


def build_wheel(wheel_directory: str, config_settings: Any = None, metadata_directory: Any = None) -> str:
    if _compiles():
        return _compile(wheel_directory, config_settings)
    if mobula_sources.BUNDLED.exists() and "MOBULA_BINARY" not in os.environ:
        sys.exit(
            "the source package needs cargo to build the program `mobula`; install Rust, "
            "or set `MOBULA_BINARY=` to install the package without the program"
        )
    name = str(_setuptools().build_wheel(wheel_directory, config_settings))
    binary = os.environ.get("MOBULA_BINARY")
    return _add_program(Path(wheel_directory, name), binary) if binary else name


def build_editable(wheel_directory: str, config_settings: Any = None, metadata_directory: Any = None) -> str:
    return str(_setuptools().build_editable(wheel_directory, config_settings))


def build_sdist(sdist_directory: str, config_settings: Any = None) -> str:
    if mobula_sources.BUNDLED.exists():
        return str(_setuptools().build_sdist(sdist_directory, config_settings))
    files = mobula_sources.workspace_files()
    name = str(_setuptools().build_sdist(sdist_directory, config_settings))
    mobula_sources.bundle(Path(sdist_directory, name), files)
    return name


def _compiles() -> bool:
    has_sources = mobula_sources.BUNDLED.exists() or Path("../features/tasks/Cargo.toml").exists()
    return "MOBULA_BINARY" not in os.environ and has_sources and shutil.which("cargo") is not None


def _compile(wheel_directory: str, config_settings: Any) -> str:
    maturin = import_module("maturin")
    users = maturin.get_maturin_pep517_args(config_settings)
    arguments = mobula_cargo.arguments(mobula_cargo.chosen_features(config_settings), users)
    os.environ.update(mobula_cargo.variables(users))
    settings = {**(config_settings or {}), "maturin.build-args": shlex.join(arguments)}
    try:
        return str(maturin.build_wheel(wheel_directory, settings))
    except SystemExit:
        sys.exit("cargo could not build `mobula`; set `MOBULA_BINARY=` to install the package without it")


def _setuptools() -> Any:
    return import_module("setuptools.build_meta")


def _add_program(wheel: Path, binary: str) -> str:
    """Puts the program where maturin would, and returns the name of the wheel for this platform."""
    with tempfile.TemporaryDirectory() as folder:
        _wheel_tool("unpack", wheel, "--dest", folder)
        (unpacked,) = Path(folder).iterdir()
        scripts = unpacked / f"{unpacked.name}.data" / "scripts"
        scripts.mkdir(parents=True)
        shutil.copy(binary, scripts / "mobula")
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        tags = unpacked / f"{unpacked.name}.dist-info" / "WHEEL"
        tags.write_text(tags.read_text().replace("none-any", f"none-{platform}"))
        wheel.unlink()
        _wheel_tool("pack", unpacked, "--dest-dir", wheel.parent)
    return wheel.name.replace("none-any", f"none-{platform}")


def _wheel_tool(*args: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "wheel", *args], check=True)
