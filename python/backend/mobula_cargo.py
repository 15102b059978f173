"""Decides what Cargo compiles in an installation from source, and with which settings."""

from __future__ import annotations

import os
import platform
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

# The names that an installation can choose, each with its Cargo features. Together they are the feature
# `wheel`. `src/bin/mobula/missing.rs` names them in its remedies.
FEATURES = {
    "tasks": ["cli", "cuda", "operate", "tasks"],
    "serve": ["serve"],
    "durable": ["crash-test", "durable"],
    "postgres": ["postgres"],
    "pipelines": ["mobula-data/images", "mobula-data/s3", "pipelines"],
    "streams": ["streams"],
    "kafka": ["kafka"],
    "nats": ["nats"],
    "relay": ["relay"],
    "mdns": ["mdns"],
    "otlp": ["otlp"],
}
# Cargo would turn on only a part of `durable` for these.
NEED_DURABLE = {"postgres", "streams", "kafka", "nats"}

# The build of librdkafka ignores Cargo's profile. These flags spare it the debug information, and let the
# linker drop the functions that nothing calls.
C_FLAGS = "-g0 -ffunction-sections -fdata-sections"

# One unit for each crate is the least work, but it leaves most of these cores idle.
MANY_CORES = 8
CODEGEN_UNITS = 8
# The tables of Cargo.toml that state a number of units.
UNIT_TABLES = [
    "profile.release",
    "profile.release.package.mobula",
    "profile.release.package.mobula-node",
    "profile.wheel.package.mobula-node",
]
CPU_QUOTA = Path("/sys/fs/cgroup/cpu.max")

# It succeeds if openssl-sys supports the headers, and the loader finds a library that is not older.
OPENSSL_PROBE = """\
#include <openssl/ssl.h>
#if OPENSSL_VERSION_MAJOR < 3 || OPENSSL_VERSION_MAJOR > 4
#error "this version is not supported"
#endif
int main(void) { return !TLS_method() || OpenSSL_version_num() >> 20 < OPENSSL_VERSION_NUMBER >> 20; }
"""


def chosen_features(config_settings: Mapping[str, Any] | None) -> set[str]:
    """Returns the names in the setting `features`, or else in `MOBULA_FEATURES`, or else all names."""
    given = (config_settings or {}).get("features", os.environ.get("MOBULA_FEATURES", ""))
    # A setting that is repeated arrives as a list.
    names = set(re.findall(r"[^,\s]+", given if isinstance(given, str) else ",".join(given)))
    if unknown := names - FEATURES.keys():
        listed = ", ".join(f"`{name}`" for name in sorted(unknown))
        sys.exit(f"Mobula has no feature {listed}: choose from {', '.join(FEATURES)}, or name none for all")
    if not names:
        return set(FEATURES)
    return names | {"tasks"} | ({"durable"} if names & NEED_DURABLE else set())


def arguments(names: set[str], users: Sequence[str]) -> list[str]:
    """Returns the arguments for maturin. The user's own come last, because they may end with rustc's."""
    is_complete = names == FEATURES.keys()
    features = ["wheel"] if is_complete else sorted(it for name in names for it in FEATURES[name])
    flags = []
    if _cores() >= MANY_CORES and not _states_codegen_units(users):
        flags += [f"--config={table}.codegen-units={CODEGEN_UNITS}" for table in UNIT_TABLES]
    return [f"--features={','.join(features)}", *flags, *users]


def variables(users: Sequence[str]) -> dict[str, str]:
    """Returns the variables that the build needs, except for those that the user has set."""
    wanted = {"CFLAGS": C_FLAGS}
    if not _has_variable("OPENSSL_NO_VENDOR") and _links_openssl(users):
        wanted["OPENSSL_NO_VENDOR"] = "1"
    return {name: value for name, value in wanted.items() if name not in os.environ}


def _has_flag(users: Sequence[str], *flags: str) -> bool:
    return any(argument.partition("=")[0] in flags for argument in users)


def _states_codegen_units(users: Sequence[str]) -> bool:
    names = [f"CARGO_PROFILE_{profile}_CODEGEN_UNITS" for profile in ("RELEASE", "WHEEL")]
    return any(name in os.environ for name in names) or any("codegen-units" in it for it in users)


def _cores() -> float:
    """Counts as Cargo does, which also heeds the quota of a container."""
    if (jobs := os.environ.get("CARGO_BUILD_JOBS", "")).isdecimal():
        return int(jobs)
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    # Without a quota, the file is missing or begins with `max`.
    with suppress(OSError, ValueError):
        quota, period = map(int, CPU_QUOTA.read_text().split())
        return min(cores, quota / period)
    return cores


def _has_variable(name: str) -> bool:
    """openssl-sys also reads its variables with the target as a prefix."""
    return any(re.fullmatch(rf"(\w+_(LINUX|APPLE)_\w+_)?{name}", it) for it in os.environ)


def _links_openssl(users: Sequence[str]) -> bool:
    if any(map(_has_variable, ["OPENSSL_DIR", "OPENSSL_LIB_DIR", "OPENSSL_INCLUDE_DIR"])):
        return True
    is_for_others = _has_flag(users, "--compatibility", "--manylinux", "--target", "--zig")
    return not is_for_others and "CARGO_BUILD_TARGET" not in os.environ and _has_openssl()


def _has_openssl() -> bool:
    with tempfile.TemporaryDirectory() as folder:
        source, program = Path(folder, "probe.c"), Path(folder, "probe")
        source.write_text(OPENSSL_PROBE)
        try:
            # rustc links with `cc`, whatever `CC` says.
            _output("cc", source, "-o", program, *_openssl_flags())
            _output(program)
        except (OSError, subprocess.CalledProcessError):
            return False
    return True


def _openssl_flags() -> list[str]:
    """Looks where openssl-sys does, and in the same order."""
    if platform.system() == "Darwin":
        homebrew = "/opt/homebrew" if platform.machine() == "arm64" else "/usr/local"
        kegs = [f"{homebrew}/opt/openssl@{version}" for version in ("4", "3", "3.0")]
        for prefix in [*kegs, "/opt/pkg", "/opt/local"]:
            if Path(prefix, "include/openssl").exists():
                return [f"-I{prefix}/include", f"-L{prefix}/lib", "-lssl", "-lcrypto"]
    return shlex.split(_output(os.environ.get("PKG_CONFIG", "pkg-config"), "--cflags", "--libs", "openssl"))


def _output(*command: str | Path) -> str:
    return subprocess.check_output(command, stderr=subprocess.DEVNULL, text=True)
