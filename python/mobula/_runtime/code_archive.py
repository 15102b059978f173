"""The zip archive in which modules, and the data files of their packages, travel to workers.

Workers import this module when they start, so it imports large modules only where it uses them.
"""

from __future__ import annotations

import io
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from .. import _platform
from .notes import note

CODE_BYTES_MAX = 64 << 20
# The comment, and so the end, of an archive with data files. A worker of an earlier release ignores it.
HAS_DATA = b"mobula: unpack"
SKIPPED = ("__pycache__", "node_modules")
SKIP_MARKS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG", "launcher.lock")
# How many files a warning names.
NAMES_MAX = 3
# As in `cluster/python/src/environment/keys.rs`.
HEAD_BYTES = 256
TITLES = rb"mobula cluster key 1|# This manifest contains the secret keys of the nodes\. Do not commit it\."
TITLED_KEY = rb"(%b)[ \t\r]*(\n|$)|mobula1:[\w\s-]{64,}$" % TITLES
BARE_KEY = rb"[0-9a-fA-F]{64}"
CHECKSUM_WORDS = ("sha2", "sha3", "blake", "checksum", ".sum", "digest", "hash")

#: The folders of the archives that this process has unpacked. They last as long as it does.
_unpacked: dict[bytes, str] = {}
_held = ExitStack()


class Code:
    """The files of an archive: for each name in it, the path on this machine."""

    def __init__(self) -> None:
        self.modules: dict[str, str] = {}
        self.data: dict[str, str] = {}

    def add_folder(self, folder: str) -> None:
        """Adds the modules in a folder, and the other files of those subfolders that are packages."""
        if not os.path.isdir(folder):
            raise NotADirectoryError(f"`code` must be a folder with modules, and {folder!r} is none")
        self._add_entries(folder, "", is_package=False)

    def add_module(self, path: str) -> None:
        """Adds the file of a module or the folder of a package, which needs no `__init__.py`."""
        name = os.path.basename(os.path.abspath(path))
        self.modules[name] = path
        if os.path.isdir(path):
            self._add_entries(path, name, is_package=True)

    def pack(self) -> bytes:
        import zipfile

        room = CODE_BYTES_MAX - sum(map(os.path.getsize, self.modules.values()))
        if room < 0:
            raise ValueError(f"the code has over {CODE_BYTES_MAX >> 20} MiB of modules: name a subfolder")
        file, data = io.BytesIO(), self._data_within(room)
        with zipfile.ZipFile(file, "w", strict_timestamps=False) as archive:
            archive.comment = HAS_DATA if data else b""
            for name, path in {**self.modules, **data}.items():
                archive.write(path, name)
        return file.getvalue()

    def _add_entries(self, folder: str, parent: str, *, is_package: bool) -> None:
        for entry in _entries(folder):
            name = os.path.join(parent, entry.name)
            if entry.is_file() and entry.name.endswith(".py"):
                self.modules[name] = entry.path
            elif entry.is_file() and is_package:
                self.data[name] = entry.path
            elif entry.is_dir() and (is_package or entry.name.isidentifier()):
                self.modules[name] = entry.path
                has_data = is_package or os.path.exists(os.path.join(entry, "__init__.py"))
                # A link that is no package may lead to a whole data set.
                if not entry.is_symlink() or (has_data and not _leads_back(entry.path)):
                    self._add_entries(entry.path, name, is_package=has_data)

    def _data_within(self, room: int) -> dict[str, str]:
        """Leaves out keys, and the largest files.

        These files are no error, since the code may not need them.
        """
        data, keys, large = {}, [], []
        for size, name, path in sorted((os.path.getsize(it), name, it) for name, it in self.data.items()):
            if size > room:
                large.append(name)
            elif _is_key_file(path):
                keys.append(name)
            else:
                data[name], room = path, room - size
        if keys:
            note(f"not sending what looks like a key ({_listed(keys)}): name a checksum *.sha256")
        if large:
            limit = f"{CODE_BYTES_MAX >> 20} MiB"
            note(f"not sending data beyond {limit} of code ({_listed(large)}): use `Env(folder=...)`")
        return data


def pack_code(folder: str | os.PathLike[str] | Code) -> bytes:
    """Archives the modules in a folder and the data files of its packages, without virtual environments."""
    if isinstance(folder, Code):
        return folder.pack()
    code = Code()
    code.add_folder(os.fspath(folder))
    return code.pack()


def path_of(archive: bytes) -> str:
    """Returns an entry for `sys.path`. Modules alone need no disk, but `open` cannot look into an archive."""
    if not archive.endswith(HAS_DATA):
        return _platform.path_with(archive)
    if archive not in _unpacked:
        _unpacked[archive] = _unpack(archive)
    return _unpacked[archive]


def _unpack(archive: bytes) -> str:
    import zipfile

    folder = _held.enter_context(_platform.temporary_folder("mobula-modules-"))
    with zipfile.ZipFile(io.BytesIO(archive)) as opened:
        for member in opened.infolist():
            path = opened.extract(member, folder)
            # The upper half of the attributes is the mode of the file.
            if member.external_attr >> 16 & 0o100:
                os.chmod(path, 0o700)
    return folder


def _entries(folder: str) -> Iterator[os.DirEntry[str]]:
    """Leaves out what cannot be read, caches, environments, and hidden files such as `.env`."""
    if not os.access(folder, os.R_OK):
        return
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        is_marked = entry.is_dir() and any(os.path.exists(os.path.join(entry, it)) for it in SKIP_MARKS)
        if not (entry.name.startswith(".") or entry.name in SKIPPED or is_marked):
            if os.access(entry, os.R_OK):
                yield entry


def _leads_back(link: str) -> bool:
    """Whether a link points to one of the folders through which it was reached."""
    return any(parent.samefile(link) for parent in Path(link).absolute().parents)


def _listed(names: list[str]) -> str:
    others = len(names) - NAMES_MAX
    return ", ".join(sorted(names)[:NAMES_MAX]) + (f" and {others} more" if others > 0 else "")


def _is_key_file(path: str) -> bool:
    with open(path, "rb") as file:
        text, name = file.read(HEAD_BYTES).strip(), os.path.basename(path).lower()
    is_checksum = not name.endswith("key") and any(word in name for word in CHECKSUM_WORDS)
    return bool(re.match(TITLED_KEY, text) or (re.fullmatch(BARE_KEY, text) and not is_checksum))
