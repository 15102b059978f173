"""Keeps checkpoints in a folder or a bucket.

Each is one zip archive, which appears under its name only when it is complete. It has `state.pickle`, or
`shard-0.pickle` and so on, and `reports.pickle`.
"""

from __future__ import annotations

import pickle
import re
import threading
from zipfile import BadZipFile, ZipFile

from .._places import CheckpointError, Path, Place, Turn, failing_to, open_place
from .._runtime import pickling
from .._runtime.notes import note
from .result import Checkpoint, Report, Result

NAME = re.compile(r"step-(-?\d+)\.zip")


def load(checkpoints: Path) -> Result:
    """Returns the state and the reports of the newest checkpoint in a folder or under `s3://bucket/prefix`.

    Raises `CheckpointError` if there is none. Checkpoints are pickles, so load only those that you trust.
    """
    result = _newest(open_place(checkpoints))
    if result.checkpoint is None:
        raise CheckpointError(f"{checkpoints} has no checkpoint")
    return result


class Saver:
    """Writes checkpoints on a thread.

    A checkpoint that is overtaken by a newer one while it waits is left out.
    """

    def __init__(self, checkpoints: Path, keep: int) -> None:
        self.place, self.keep = open_place(checkpoints), keep
        self.turn: Turn | None = None
        self.changed = threading.Condition()
        self.waiting: tuple[Checkpoint, list[Report]] | None = None
        self.newest: Checkpoint | None = None
        self.error: Exception | None = None
        self.is_closed = False
        self.thread = threading.Thread(target=self._run, name="mobula-checkpoints", daemon=True)
        self.thread.start()

    def resume(self) -> Result:
        """Makes sure that this run can write here, and returns what earlier runs have left."""
        with failing_to("write to", self.place):
            self.turn = self.place.claim()
        result = _newest(self.place)
        self.newest = result.checkpoint
        if self.newest:
            note(f"continuing after step {self.newest.step}, from {self.place.name}")
        return result

    def save(self, result: Result) -> None:
        """Starts to write the result's checkpoint if it is new. Raises the error of an earlier write."""
        if self.error:
            raise self.error
        if result.checkpoint and result.checkpoint is not self.newest:
            self.newest = newest = result.checkpoint
            with self.changed:
                self.waiting = newest, [report for report in result.reports if report.step <= newest.step]
                self.changed.notify()

    def close(self) -> None:
        """Returns when the newest checkpoint is written."""
        with self.changed:
            self.is_closed = True
            self.changed.notify()
        self.thread.join()
        self.place.release()
        if self.error:
            raise self.error

    def _run(self) -> None:
        try:
            while (waiting := self._next()) is not None:
                with failing_to("write a checkpoint to", self.place):
                    self._write(*waiting)
        except Exception as error:
            self.error = error

    def _next(self) -> tuple[Checkpoint, list[Report]] | None:
        with self.changed:
            self.changed.wait_for(lambda: self.waiting or self.is_closed)
            waiting, self.waiting = self.waiting, None
            return waiting

    def _write(self, checkpoint: Checkpoint, reports: list[Report]) -> None:
        step, data = checkpoint
        if not hasattr(step, "__index__"):
            raise CheckpointError(f"the step of a stored checkpoint must be a whole number, not {step!r}")
        if isinstance(data, bytes):
            parts = {"state": data}
        else:
            parts = {f"shard-{rank}": shard for rank, shard in enumerate(data)}
        parts["reports"] = pickling.standalone([tuple(report) for report in reports], "the reports")
        if self.turn:
            self.turn.check()
        with self.place.writing(f"step-{int(step):09}.zip") as file, ZipFile(file, "w") as archive:
            for name, part in parts.items():
                archive.writestr(f"{name}.pickle", part)
        # Any later checkpoints are damaged, and must not take the place of good ones.
        for name in [name for other, name in _listed(self.place) if other <= step][self.keep :]:
            self.place.remove(name)


def _newest(place: Place) -> Result:
    with failing_to("read", place):
        listed = _listed(place)
        for step, name in listed:
            try:
                with place.reading(name) as file, ZipFile(file) as archive:
                    return _unpack(step, archive)
            except (BadZipFile, EOFError, KeyError) as error:
                note(f"the checkpoint {name} in {place.name} is damaged, and is skipped: {error}")
    if listed:
        raise CheckpointError(f"all checkpoints in {place.name} are damaged: remove them to start over")
    return Result()


def _unpack(step: int, archive: ZipFile) -> Result:
    size = sum(name.startswith("shard-") for name in archive.namelist())
    shards = [archive.read(f"shard-{rank}.pickle") for rank in range(size)]
    result = Result()
    result.checkpoint = Checkpoint(step, shards or archive.read("state.pickle"))
    result.reports = [Report(*fields) for fields in pickle.loads(archive.read("reports.pickle"))]
    return result


def _listed(place: Place) -> list[tuple[int, str]]:
    """Returns the step and the name of each checkpoint, the newest first."""
    return sorted(((int(it[1]), it[0]) for it in map(NAME.fullmatch, place.names()) if it), reverse=True)
