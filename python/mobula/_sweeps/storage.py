"""Keeps the trials of a sweep in a folder or a bucket, as one zip archive each.

`docs/internals/formats.md` has the format.
"""

from __future__ import annotations

import json
import pickle
import re
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Any
from zipfile import BadZipFile, ZipFile

from .._places import CheckpointError, Path, Turn, failing_to, open_place
from .._runtime import pickling, raised
from .._runtime.errors import SerializationError
from .._runtime.notes import note
from .._runtime.reach import own_functions
from .._runtime.version import version_of, version_of_stage
from .bounds import Bounds, described, difference
from .searches import is_plain
from .trials import Record

VERSION = 1
NAME = re.compile(r"trial-(\d+)\.zip")


class Unstored:
    """Stands for a parameter that means nothing to a later program, such as a reference."""


class Storage:
    def __init__(self, checkpoints: Path, code: Mapping[str, str] | None = None) -> None:
        self.place, self.code = open_place(checkpoints), dict(code or {})
        self.noted: set[Any] = set()
        self.turn: Turn | None = None

    def claim(self) -> None:
        """Makes sure that this sweep can write here, and that no other does."""
        with failing_to("write to", self.place):
            self.turn = self.place.claim()

    def close(self) -> None:
        self.place.release()

    def read(self) -> dict[int, Record]:
        records = {}
        with failing_to("read", self.place):
            for match in filter(None, map(NAME.fullmatch, sorted(self.place.names()))):
                try:
                    with self.place.reading(match[0]) as file, ZipFile(file) as archive:
                        records[int(match[1])] = self._unpack(int(match[1]), archive)
                except (BadZipFile, EOFError, KeyError) as error:
                    note(f"{match[0]} in {self.place.name} is damaged, so its trial counts as new: {error}")
        return records

    def write(self, record: Record) -> None:
        summary = {"saved_steps": record.saved_steps, "finished": record.is_finished, "pruned": record.pruned}
        origin = {"bounds": record.bounds, "code": self.code}
        params = {name: pickled_if_possible(value) for name, value in record.params.items()}
        parts = {
            "trial.json": json.dumps({"version": VERSION, **summary, **origin}).encode(),
            "params.pickle": pickling.standalone((params, record.memo), "the memo of the search"),
            "reports.pickle": pickling.standalone(record.reports, "the reports"),
            "state.pickle": record.state,
            "error.pickle": None if record.error is None else raised.pack(record.error, "the sweep"),
        }
        if self.turn:
            self.turn.check()
        with failing_to("write a trial to", self.place):
            with self.place.writing(f"trial-{record.number:06}.zip") as file, ZipFile(file, "w") as archive:
                for name, part in parts.items():
                    if part is not None:
                        archive.writestr(name, part)

    def completed(self, stored: dict[str, Any], chosen: dict[str, Any]) -> dict[str, Any]:
        """Returns the stored parameters of a trial, with newly chosen values for the parameters that were
        left out.
        """
        if stored.keys() != chosen.keys():
            names = ", ".join(map(str, stored))
            raise CheckpointError(f"{self.place.name} has a sweep over {names}: give this one its own folder")
        return {name: chosen[name] if value is Unstored else value for name, value in stored.items()}

    def check_bounds(self, record: Record, bounds: Mapping[str, Bounds]) -> None:
        """Refuses a trial that was drawn from another space."""
        texts = {name: it.text for name, it in bounds.items()}
        if record.bounds is not None:
            problem = difference(record.bounds, texts)
        else:
            stored = {str(name): value for name, value in record.params.items()}
            outside = (
                name for name, it in bounds.items() if name in stored and not it.contains(stored[name])
            )
            problem = next((f"{name} from outside {texts[name]}" for name in outside), None)
        if problem:
            raise CheckpointError(
                f"the sweep in {self.place.name} has drawn {problem}: give this one its own folder"
            )

    def note_constants(self, record: Record, constants: Mapping[Any, Any]) -> None:
        """They are not refused, because one such as a path or an id may differ in each run."""
        for name, value in constants.items():
            stored = record.params[name]
            if name in self.noted or stored is value:
                continue
            are_plain = is_plain(stored) and is_plain(value)
            if (stored != value) if are_plain else (described(stored) != described(value)):
                self.noted.add(name)
                change = f"keep {name}={stored!r:.200}, and only new ones get {value!r:.200}"
                note(f"the trials in {self.place.name} {change}: use another folder to start afresh")

    def note_code(self, records: Iterable[Record]) -> None:
        """Other code is not refused, because an edit may leave the results as they are."""
        kept = [it.code for it in records if it.code and (it.is_finished or it.saved_steps)]
        # Each version of Python has its own bytecode.
        comparable = [it for it in kept if it.get("python") == self.code["python"]]
        if count := len(kept) - len(comparable):
            what = f"{count} of the trials in {self.place.name} ran under another version of Python"
            note(f"{what}, so their code is not compared: use another folder if you have changed it")
        for part in ("objective", "space"):
            if count := sum(it.get(part) != self.code[part] for it in comparable):
                what = f"the code of the {part} has changed since {count} of the trials in {self.place.name}"
                note(f"{what} ran, and their results are kept: use another folder to start afresh")
        alike = [it for it in comparable if it.get("objective") == self.code["objective"]]
        now = self.code["fingerprint"]
        if count := sum(it.get("fingerprint", now) != now for it in alike):
            what = f"values or modules that the objective uses have changed since {count} of the trials"
            remedy = "use another folder to start afresh"
            note(f"{what} in {self.place.name} ran, and their results are kept: {remedy}")

    def _unpack(self, number: int, archive: ZipFile) -> Record:
        summary, names = json.loads(archive.read("trial.json")), archive.namelist()
        if summary["version"] != VERSION:
            raise CheckpointError(f"a later release has written {self.place.name}: upgrade Mobula to read it")
        params, memo = pickle.loads(archive.read("params.pickle"))
        return Record(
            number,
            {name: Unstored if value is None else pickle.loads(value) for name, value in params.items()},
            memo,
            pickle.loads(archive.read("reports.pickle")),
            archive.read("state.pickle") if "state.pickle" in names else None,
            summary["saved_steps"],
            summary["finished"],
            summary["pruned"],
            raised.unpack(archive.read("error.pickle")) if "error.pickle" in names else None,
            summary.get("bounds"),
            summary.get("code"),
        )


def code_of(objective: Callable[..., object], samplers: Iterable[Any]) -> dict[str, str]:
    """The digests of the `objective` and the `space` cover only functions, as in release 0.5.0."""

    def digest(roots: Iterable[Any]) -> str:
        return version_of({version_of(it.__code__) for root in roots for it in own_functions(root)})

    return {
        "python": sys.implementation.cache_tag,
        "objective": digest([objective]),
        "space": digest(samplers),
        "fingerprint": version_of_stage(objective),
    }


def pickled_if_possible(value: Any) -> bytes | None:
    try:
        return pickling.standalone(value, "a value")
    except SerializationError:
        return None
