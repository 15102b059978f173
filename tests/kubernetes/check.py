"""Runs `scenes.py` on a real Kubernetes of one machine.

Usage: check.py PROGRAM FOLDER [SCENE...]. FOLDER keeps the programs of Kubernetes for later runs. The model
loads in 60 s, or in as many as MOBULA_TEST_LOAD_S says.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from glob import glob
from pathlib import Path

HERE = Path(__file__).resolve().parent


def obstacle() -> str | None:
    """Returns what this machine lacks."""
    release = Path("/etc/os-release")
    if not release.exists() or "bookworm" not in release.read_text() or os.uname().machine != "x86_64":
        return "Debian 12 on x86-64"
    if os.geteuid() != 0:
        return "root"
    if not os.access("/sys/fs/cgroup/memory/cgroup.procs", os.W_OK):
        return "cgroups v1 that it may change"
    if missing := [it for it in ("micromamba", "ip", "openssl", "strip") if not shutil.which(it)]:
        return ", ".join(missing)
    if not glob("/usr/lib/postgresql/*/bin/initdb") or not os.path.exists("/usr/bin/python3"):
        return "PostgreSQL and Debian's Python (apt install postgresql python3)"
    if subprocess.run(["unshare", "--net", "--mount", "--pid", "--fork", "true"]).returncode:
        return "the right to create namespaces"
    return None


def main(program: str, folder: str, *scenes: str) -> int:
    if lacking := obstacle():
        print(f"SKIPPED: kubernetes: this machine lacks {lacking}")
        return 0
    cluster = [str(HERE / "cluster.sh"), folder]
    subprocess.run([*cluster, "tools"], check=True, stdout=subprocess.DEVNULL)
    subprocess.run([*cluster, "image", program], check=True)
    try:
        subprocess.run([*cluster, "up"], check=True)
        command = [sys.executable, str(HERE / "scenes.py"), os.path.abspath(program), *scenes]
        return subprocess.run([*cluster, "in", *command]).returncode
    finally:
        subprocess.run([*cluster, "down"], check=True)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
