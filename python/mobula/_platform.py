"""What the package needs from the operating system: the way of Linux, and a portable side for macOS.

The crate in `support/platform/` is the node's counterpart. Workers import this module when they start,
so it imports large modules only where it uses them.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import socket
import stat
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from importlib import import_module
from types import ModuleType

IS_PORTABLE = sys.platform != "linux" or os.environ.get("MOBULA_TEST_PORTABLE") == "1"

# Flags for `send` and `recvmsg`. Python ignores SIGPIPE by default.
NO_SIGNAL = 0 if IS_PORTABLE else int(socket.MSG_NOSIGNAL)
CLOSE_ON_EXEC = 0 if IS_PORTABLE else int(socket.MSG_CMSG_CLOEXEC)

# Linux has these, and a Python that was built with an old C library has no names for them.
MFD_CLOEXEC, MFD_ALLOW_SEALING, MFD_NOEXEC_SEAL = 1, 2, 8
F_ADD_SEALS, F_SEAL_SHRINK, F_SEAL_GROW = 1033, 2, 4
ZEROS_BYTES = 1 << 20


def memory() -> int:
    """Returns the descriptor of empty memory that has no name, and that other processes can map."""
    if IS_PORTABLE:
        import tempfile

        descriptor, path = tempfile.mkstemp(prefix="mobula-")
        os.unlink(path)
        return descriptor
    flags = MFD_CLOEXEC | MFD_ALLOW_SEALING
    try:
        # Some hosts allow only memory that can never be executed.
        return create_memory(flags | MFD_NOEXEC_SEAL)
    except OSError:
        # Linux before 6.3 does not know the flag.
        return create_memory(flags)


def create_memory(flags: int) -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("mobula", flags)
    import ctypes

    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    descriptor = create(b"mobula", flags) if create else -1
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "this system has no `memfd_create`")
    return int(descriptor)


def fix_size(descriptor: int, size: int) -> None:
    """Gives new memory its size, which nobody can change afterwards on Linux."""
    if IS_PORTABLE:
        # Otherwise a full disk would end the process when it writes to its mapping.
        while size > 0:
            size -= os.write(descriptor, bytes(min(size, ZEROS_BYTES)))
    else:
        os.ftruncate(descriptor, size)
        fcntl.fcntl(descriptor, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW)


def free_pages(mapping: mmap.mmap) -> None:
    """Gives the pages of shared memory back, where that is possible."""
    if not IS_PORTABLE:
        mapping.madvise(mmap.MADV_REMOVE)


def open_memory(process: int, descriptor: int) -> int:
    """Returns a new descriptor of memory that a node has published."""
    if not IS_PORTABLE:
        return os.open(f"/proc/{process}/fd/{descriptor}", os.O_RDONLY)
    with socket.socket(socket.AF_UNIX) as lender:
        lender.connect(f"{_private_folder()}/{process}.memory")
        lender.sendall(struct.pack("<i", descriptor))
        _, lent, _, _ = socket.recv_fds(lender, 1, 1)
    if not lent:
        raise FileNotFoundError(f"process {process} has no shared memory {descriptor}")
    os.set_inheritable(lent[0], False)
    return lent[0]


def inode_of_memory(process: int, descriptor: int) -> tuple[int, int]:
    """Identifies memory that a node has published. Linux need not open it for that."""
    if not IS_PORTABLE:
        return inode_of(f"/proc/{process}/fd/{descriptor}")
    with open(open_memory(process, descriptor), "rb", buffering=0) as file:
        return inode_of(file.fileno())


def inode_of(file: str | int) -> tuple[int, int]:
    """Returns the device and the number, since a store has both memory and files."""
    status = os.stat(file)
    return status.st_dev, status.st_ino


def path_with(content: bytes) -> str:
    """Returns the path of a file that lasts as long as this process, and is removed even after a kill."""
    if IS_PORTABLE:
        _remove_leftovers()
        path = f"{_private_folder()}/{os.getpid()}.{os.urandom(8).hex()}"
    else:
        path = f"/proc/{os.getpid()}/fd/{memory()}"
    with open(path, "wb") as file:
        file.write(content)
    return path


def connect(connection: socket.socket, name: str) -> None:
    """Connects to a node of this user that listens under this name."""
    if IS_PORTABLE:
        connection.connect(os.readlink(f"{_private_folder()}/socket-{name.replace('/', '%2F')}"))
        return
    connection.connect(f"\0{name}")
    check_user(connection)


def check_user(connection: socket.socket) -> None:
    """Raises `PermissionError` unless this user has the other end. Only Linux needs and has this."""
    _, user, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    if user != os.geteuid():
        raise PermissionError("it belongs to another user")


def host_id() -> str:
    """Returns a text that is equal for the processes of one user that see the same files, or else ""."""
    with suppress(OSError):
        if IS_PORTABLE:
            return f"{socket.gethostname()} {os.stat(_private_folder()).st_ino} {os.geteuid()}"
        with open("/proc/sys/kernel/random/boot_id") as boot:
            return f"{boot.read().strip()} {os.stat('/proc/self/ns/mnt').st_ino} {os.geteuid()}"
    return ""


def process_group() -> set[int]:
    """Returns the living processes of this process's group."""
    group, members = os.getpgrp(), set()
    if IS_PORTABLE:
        import subprocess

        command = ["/bin/ps", "-A", "-o", "pid=", "-o", "pgid=", "-o", "stat="]
        lines = subprocess.check_output(command, start_new_session=True, text=True).splitlines()
        rows = map(str.split, lines)
        return {int(pid) for pid, pgid, state in rows if int(pgid) == group and not state.startswith("Z")}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError):
            if os.getpgid(pid) == group:
                with open(f"/proc/{pid}/stat", "rb") as file:
                    if not file.read().rpartition(b") ")[2].startswith(b"Z"):
                        members.add(pid)
    return members


def _private_folder() -> str:
    folder = os.path.join("/tmp", f"mobula-ipc-{os.geteuid()}")
    with suppress(FileExistsError):
        os.mkdir(folder, 0o700)
    found = os.lstat(folder)
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise PermissionError(f"other users have access to {folder}: remove it")
    return folder


def _remove_leftovers() -> None:
    """Removes the entries that are named `PID.SOMETHING` after a process that has ended."""
    for entry in os.scandir(_private_folder()):
        with suppress(OSError, ValueError):
            try:
                os.kill(int(entry.name.partition(".")[0]), 0)
            except ProcessLookupError:
                os.unlink(entry)


def show_title(title: str) -> None:
    """Replaces the command line that `ps` shows for this process. The portable side cannot."""
    if IS_PORTABLE:
        return
    if library := _title_library():
        library.setproctitle(title)
        return
    # Some sandboxes do not let a process write to its own memory in this way.
    with suppress(OSError, IndexError), open("/proc/self/stat", "rb") as status:
        start, end = map(int, status.read().rpartition(b")")[2].split()[45:47])
        text = title.encode(errors="replace")[: end - start - 1].ljust(end - start, b"\0")
        with open("/proc/self/mem", "wb", buffering=0) as memory:
            os.pwrite(memory.fileno(), text, start)


@cache
def _title_library() -> ModuleType | None:
    """Returns `setproctitle` if it is installed, because any other change of the title breaks it."""
    try:
        library = import_module("setproctitle")
    except ImportError:
        return None
    # It would overwrite the environment, by which a node finds the processes that it has started.
    os.environ.setdefault("SPT_NOENV", "1")
    return library if library.getproctitle() else None


@contextmanager
def temporary_folder(prefix: str) -> Iterator[str]:
    """Yields a private folder that is removed at the end, even if this process is killed."""
    import subprocess
    import tempfile

    with tempfile.TemporaryDirectory(prefix=prefix) as folder, ExitStack() as stack:
        # The shell reads the end of its input when this process is gone. An image may have no shell.
        with suppress(OSError):
            command = ["/bin/sh", "-c", 'read -r line; rm -rf -- "$1"', "mobula-janitor", folder]
            # With the variables of a worker, the shell would be ended together with that.
            variables = {"PATH": os.environ.get("PATH", os.defpath)}
            janitor = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=variables,
                start_new_session=True,
            )
            stack.callback(stack.enter_context(janitor).kill)
        yield folder
