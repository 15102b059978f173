"""The folders and the buckets in which training runs and sweeps keep their checkpoints."""

from __future__ import annotations

import fcntl
import io
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any, Union

from . import _clouds
from ._runtime.errors import MobulaError
from ._runtime.notes import note

Path = str | os.PathLike[str]
Place = Union["Folder", "Bucket", "OtherBucket"]

# A file that is still being written, or that tests whether one can be.
PARTIAL = ".partial"
# Where there is no lock, this file has the token of the run that has come last.
WRITER = ".writer"
# With pyarrow's few seconds, a store that is slow for a moment would end a long run.
S3_TIMEOUT_S = 60


class CheckpointError(MobulaError):
    """Checkpoints cannot be read or written."""


def open_place(checkpoints: Path) -> Place:
    path = os.fspath(checkpoints)
    if path.startswith("s3://"):
        return Bucket(path)
    if path.startswith(("gs://", "az://")):
        return OtherBucket(path)
    # `pathlib` turns the two slashes of a URL into one.
    if not path or re.match(r"\w+:/", path):
        raise ValueError(f"`checkpoints` must be a folder, or a string `s3://bucket/prefix`, not {path!r}")
    return Folder(path)


@contextmanager
def failing_to(action: str, place: Place) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        raise CheckpointError(f"cannot {action} {place.name}: {error}") from error


class Turn:
    """Stands in for a lock. A run that has ended writes no more, so only a run that overlaps is reported."""

    def __init__(self, place: Place) -> None:
        self.place, self.token, self.is_noted = place, os.urandom(16).hex().encode(), False
        self._take()

    def check(self) -> None:
        if self.is_noted:
            return
        with suppress(OSError):
            with self.place.reading(WRITER) as file:
                self.is_noted = file.read() != self.token
            if self.is_noted:
                what = f"another run also writes to {self.place.name}, so their checkpoints get mixed"
                note(f"{what}: stop one, and give each its own place")
                # This tells the other run, too.
                self._take()

    def _take(self) -> None:
        with self.place.writing(WRITER) as file:
            file.write(self.token)


class Folder:
    def __init__(self, path: str) -> None:
        self.name = os.path.abspath(os.path.expanduser(path))
        self.descriptor = -1

    def claim(self) -> Turn | None:
        """Returns what to check before each write, unless a lock keeps other runs out."""
        os.makedirs(self.name, exist_ok=True)
        self.descriptor = os.open(self.name, os.O_RDONLY)
        try:
            fcntl.flock(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CheckpointError(f"another run writes to {self.name}: give each its own folder") from None
        except OSError:
            # Some file systems have no locks.
            return Turn(self)
        with self.writing(PARTIAL):
            pass
        self.remove(PARTIAL)
        return None

    def release(self) -> None:
        if self.descriptor >= 0:
            # Forked processes have the descriptor, too.
            with suppress(OSError):
                fcntl.flock(self.descriptor, fcntl.LOCK_UN)
            os.close(self.descriptor)

    def names(self) -> list[str]:
        return os.listdir(self.name)

    def reading(self, name: str) -> IO[bytes]:
        return open(f"{self.name}/{name}", "rb")

    @contextmanager
    def writing(self, name: str) -> Iterator[IO[bytes]]:
        with open(f"{self.name}/{PARTIAL}", "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        os.replace(file.name, f"{self.name}/{name}")
        # Not every file system can do this for a folder.
        with suppress(OSError):
            os.fsync(self.descriptor)

    def remove(self, name: str) -> None:
        os.remove(f"{self.name}/{name}")


class Bucket:
    def __init__(self, url: str) -> None:
        try:
            from pyarrow import fs
        except ImportError:
            raise CheckpointError("checkpoints in S3 need pyarrow: run `pip install pyarrow`") from None
        self.name, self.prefix = url, url.removeprefix("s3://").rstrip("/")
        self.selector = fs.FileSelector(self.prefix, allow_not_found=True)
        self.s3 = fs.S3FileSystem(
            region=_variable("AWS_REGION", "AWS_DEFAULT_REGION"),
            endpoint_override=_variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
            connect_timeout=S3_TIMEOUT_S,
            request_timeout=S3_TIMEOUT_S,
        )

    def claim(self) -> Turn:
        with self.writing(PARTIAL):
            pass
        self.remove(PARTIAL)
        return Turn(self)

    def release(self) -> None:
        """S3 has no locks."""

    def names(self) -> list[str]:
        return [file.base_name for file in self.s3.get_file_info(self.selector)]

    def reading(self, name: str) -> Any:
        return self.s3.open_input_file(f"{self.prefix}/{name}")

    def writing(self, name: str) -> Any:
        """An object appears when its upload is completed."""
        return self.s3.open_output_stream(f"{self.prefix}/{name}", compression=None)

    def remove(self, name: str) -> None:
        self.s3.delete_file(f"{self.prefix}/{name}")


class OtherBucket:
    """A bucket of Google, or a container of Microsoft."""

    def __init__(self, url: str) -> None:
        try:
            _clouds.check_credentials(url.partition(":")[0])
        except ValueError as error:
            mistake = "`checkpoints` must be a folder, or a bucket with credentials"
            raise ValueError(f"{mistake}: {error}") from None
        try:
            from obstore.store import from_url
        except ImportError:
            raise CheckpointError(f"{url} needs obstore: run `pip install 'mobula[cloud]'`") from None
        self.name = url
        scheme, _, bucket, *prefix = url.rstrip("/").split("/", 3)
        self.prefix = "".join(prefix)
        with failing_to("open", self), self._translating():
            self.store = from_url(f"{scheme}//{bucket}")

    def claim(self) -> Turn:
        return Turn(self)

    def release(self) -> None:
        """A bucket has no locks."""

    def names(self) -> list[str]:
        with self._translating():
            return [
                it["path"].rpartition("/")[2] for it in self.store.list_with_delimiter(self.prefix)["objects"]
            ]

    def reading(self, name: str) -> IO[bytes]:
        with self._translating():
            return io.BytesIO(self.store.get(f"{self.prefix}/{name}").bytes())

    @contextmanager
    def writing(self, name: str) -> Iterator[IO[bytes]]:
        with tempfile.TemporaryFile() as file:
            yield file
            file.seek(0)
            with self._translating():
                self.store.put(f"{self.prefix}/{name}", file)

    def remove(self, name: str) -> None:
        with self._translating():
            self.store.delete(f"{self.prefix}/{name}")

    @contextmanager
    def _translating(self) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            yield
        except BaseError as error:
            # The rest of its text is the same again, as a structure.
            raise OSError(str(error).partition("\n\nDebug source")[0]) from error


def _variable(*names: str) -> str | None:
    return next(filter(None, map(os.environ.get, names)), None)
