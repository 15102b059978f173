"""The folder of an experiment. `docs/internals/formats.md` has its format."""

from __future__ import annotations

import json
import os
import pickle
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from ..._sweeps.storage import pickled_if_possible

VERSION = 1
SETTINGS = "tuner.pickle"
#: What a `Trainable` has saved after its last result.
FINAL_CHECKPOINT = "checkpoint_final"
#: Lists the files that callbacks have created in the folder of a trial before it began.
KEPT = ".kept.json"


class Folder(NamedTuple):
    path: str
    #: Tells apart the experiments that have had this folder. The latest one can be restored.
    id: str
    #: The name of the trainable.
    name: str
    seed: int

    @classmethod
    def read(cls, path: str) -> tuple[Folder, dict[str, Any]]:
        """Also returns the settings that could be stored."""
        if not os.path.isfile(f"{path}/{SETTINGS}"):
            raise RuntimeError(
                f"{path} has no experiment of mobula.ray: check with `Tuner.can_restore` first"
            )
        stored = pickle.loads(Path(path, SETTINGS).read_bytes())
        if stored["version"] != VERSION:
            raise RuntimeError(f"a later release has written {path}: upgrade Mobula to read it")
        settings = {name: pickle.loads(it) for name, it in stored["settings"].items() if it is not None}
        return cls(path, stored["id"], stored["name"], stored["seed"]), settings

    def write(self, settings: Mapping[str, Any]) -> None:
        pickles = {name: pickled_if_possible(value) for name, value in settings.items()}
        stored = {
            "version": VERSION,
            "id": self.id,
            "name": self.name,
            "seed": self.seed,
            "settings": pickles,
        }
        os.makedirs(self.path, exist_ok=True)
        partial = Path(self.path, f".{self.id}.partial")
        partial.write_bytes(pickle.dumps(stored, 4))
        partial.replace(f"{self.path}/{SETTINGS}")

    @property
    def sweep_path(self) -> str:
        return f"{self.path}/sweep_{self.id}"

    def trial_id(self, number: int) -> str:
        return f"{self.id}_{number:05}"

    def trial_path(self, number: int) -> str:
        return f"{self.path}/{self.name}_{self.trial_id(number)}"

    @contextmanager
    def keeping_new_files(self, number: int) -> Iterator[None]:
        """Creates the folder of a trial. `clear_trial` spares what the block adds to it."""
        (path := Path(self.trial_path(number))).mkdir(exist_ok=True)
        before = set(os.listdir(path))
        yield
        if added := set(os.listdir(path)) - before:
            (path / KEPT).write_text(json.dumps([KEPT, *added, *_kept(path)]))

    def clear_trial(self, number: int) -> None:
        path = Path(self.trial_path(number))
        kept = _kept(path)
        if not kept:
            return shutil.rmtree(path, ignore_errors=True)
        for entry in (entry for entry in path.iterdir() if entry.name not in kept):
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry, ignore_errors=True)
            else:
                entry.unlink(missing_ok=True)

    def check_shared(self) -> None:
        """A checkpoint on the disk of another host would be lost to the driver and to later attempts."""
        if not os.path.isdir(self.sweep_path):
            remedy = "set `storage_path` to a folder that all hosts share"
            raise RuntimeError(f"{os.uname().nodename} does not see the driver's {self.path}: {remedy}")


def _kept(path: Path) -> list[str]:
    return list(json.loads((path / KEPT).read_text())) if (path / KEPT).exists() else []
