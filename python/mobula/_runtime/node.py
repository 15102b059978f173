"""Starts the node of a driver, or connects to a node that runs."""

from __future__ import annotations

import fcntl
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from .. import _platform
from .environment import DRIVER_VARIABLE, PRIVATE_VARIABLE, Setup
from .errors import MobulaError
from .finding import Place

if TYPE_CHECKING:
    # Workers import this module too, and start sooner without what only drivers use.
    import subprocess

    from .env import Path

# The exit status with which the program refuses its command line.
USAGE_STATUS = 2
# In a process group of its own, the node does not get the terminal's Ctrl-C.
OWN_GROUP: dict[str, Any] = (
    {"process_group": 0} if sys.version_info >= (3, 11) else {"start_new_session": True}
)


def start_node(
    place: Place,
    flags: list[str],
    setup: Setup,
    dashboard: bool | int,
    journal: Path | None,
    is_private: bool,
) -> tuple[socket.socket, subprocess.Popen[bytes]]:
    import subprocess

    flags = [*flags, *(f"--join={seed}" for seed in place.seeds)]
    flags += [f"--state={place.launched.state}"] if place.launched else []
    if place.is_cluster or dashboard:
        flags.append(f"--name={os.path.basename(sys.argv[0]).lstrip('-')[:100] or 'python'}-{os.getpid()}")
    # Other users could read an invitation or the password of a journal on the command line.
    variables = {
        DRIVER_VARIABLE: setup.driver,
        PRIVATE_VARIABLE: "1" if is_private else "",
        "MOBULA_INVITATION": place.invitation,
        "MOBULA_DASHBOARD": "0" if dashboard is True else str(dashboard or ""),
        **({} if journal is None else {"MOBULA_JOURNAL": os.fspath(journal)}),
    }
    command = [find_binary(), "python", "--driver", f"--python={sys.executable}", *flags]
    ours, theirs = socket.socketpair()
    with theirs:
        environment = {**os.environ, **variables}
        return ours, subprocess.Popen(command, stdin=theirs.fileno(), env=environment, **OWN_GROUP)


@contextmanager
def using_key(path: str | os.PathLike[str] | None) -> Iterator[None]:
    """Keeps other programs from joining with this key, since the cluster would take them for this program."""
    with ExitStack() as held:
        # The node reports a key that cannot be read, and some file systems have no locks.
        with suppress(OSError):
            if path is not None:
                file = held.enter_context(open(path, "rb"))
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    remedy = "give each its own, or use `mobula invite`"
                    raise MobulaError(f"another program is using the key {path}: {remedy}") from None
                # Forked processes have the file, too.
                held.callback(_unlock, file.fileno(), os.getpid())
        yield


def _unlock(descriptor: int, owner: int) -> None:
    if os.getpid() == owner:
        fcntl.flock(descriptor, fcntl.LOCK_UN)


def connect(name: str) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    try:
        _platform.connect(connection, name)
    except OSError as error:
        connection.close()
        raise MobulaError(f"cannot use the node behind MOBULA_SOCKET={name}: {error}") from None
    return connection


def why_missing(subcommand: str) -> str | None:
    """Returns the program's advice on how to install this subcommand, or None if it has it."""
    import subprocess

    asked = subprocess.run([find_binary(), subcommand, "--help"], capture_output=True, encoding="utf-8")
    return asked.stderr.strip().removeprefix("error: ") if asked.returncode == USAGE_STATUS else None


def find_binary() -> str:
    """Prefers the program that was installed with this package, whose folder may not be on PATH."""
    packages = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    folders = [f"{packages}/../../../bin", f"{packages}/bin", os.path.dirname(sys.executable)]
    name = os.environ.get("MOBULA_BINARY") or "mobula"
    # Importing `shutil` for its `which` would delay the first task by several milliseconds.
    paths = [name] if os.sep in name else [os.path.join(it, name) for it in [*folders, *os.get_exec_path()]]
    found = next((path for path in paths if os.path.isfile(path) and os.access(path, os.X_OK)), None)
    if found is None:
        raise MobulaError(
            f"cannot find the program `{name}`: install a wheel that contains it, or build it with "
            "`cargo install --path . --features full` and put it on PATH or into MOBULA_BINARY"
        )
    return found
