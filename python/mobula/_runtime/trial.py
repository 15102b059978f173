"""Lets code that is loaded on trial use the cluster; see `features/operate/src/command/declared`."""

from __future__ import annotations

import atexit
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .errors import MobulaError

FOLDER_VARIABLE = "MOBULA_TRIAL"
# How long a seed may take to accept a connection.
CONNECT_TIMEOUT_S = 5

#: The folder of this trial, once it has joined.
_folder: str | None = None


def join(init: Callable[..., None]) -> bool:
    """Returns False unless this is the trial of a service. That joins the cluster, or gives up."""
    global _folder
    folder = _folder = os.environ.pop(FOLDER_VARIABLE, None)
    if folder is not None and not connect(folder, init):
        _give_up(folder)
    return folder is not None


def connect(folder: str, init: Callable[..., None]) -> bool:
    """Joins the cluster with the key of the node that is to start. Returns False if none runs."""
    with suppress(MobulaError, FileNotFoundError), open(f"{folder}/seeds") as file:
        if any(map(_may_listen, seeds := file.read().split())):
            init(seeds, key_file=f"{folder}/key", certificate=f"{folder}/certificate", check_versions=False)
            return True
    return False


def note_declared_actor(folder: str, name: str) -> None:
    with open(f"{folder}/actors", "a", encoding="utf-8") as file:
        print(name, file=file)


def note_missing_actor(name: str) -> None:
    """An actor that comes with the same deploy starts only after the trial, so its absence is no fault."""
    if _folder is not None:
        with suppress(FileNotFoundError), open(f"{_folder}/actors", encoding="utf-8") as file:
            if name in file.read().splitlines():
                _give_up(_folder)


@contextmanager
def ending_process() -> Iterator[None]:
    """Ends this process afterwards, without waiting for the threads that a declared module has started."""
    status = 0
    try:
        yield
    except BaseException as error:
        if not (isinstance(error, SystemExit) and error.code == 1):
            sys.excepthook(type(error), error, error.__traceback__)
        status = 1
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def _give_up(folder: str) -> None:
    """The node ends this process when it sees the file, and tries the service after it has joined."""
    open(f"{folder}/alone", "w").close()
    threading.Event().wait()


def _may_listen(seed: str) -> bool:
    """Spares a cold start the wait for a cluster that does not run."""
    host, _, port = seed.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT_S).close()
    except ValueError:
        pass  # It has another form than HOST:PORT.
    except OSError:
        return False
    return True
