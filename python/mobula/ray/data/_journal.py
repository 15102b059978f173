"""Lets a write to a disk continue after its program was killed.

The journal in its hidden folder begins with a digest of the job. Each further line has the number of the
source's blocks that are done, and the results of the tasks that have completed them.
"""

from __future__ import annotations

import json
import os
import shutil
import warnings
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from ... import api
from ..._data.described import PipelineWarning
from ..._runtime.version import WithoutAnnotations
from ._blocks import Block, decoded, encoded
from ._formats import OBJECT, without_pickles
from ._plans import Plan, Run
from .datasource.file_datasink import SaveMode, _FileDatasink

# The hidden folder of a write has this prefix, and then the name of the write.
UNFINISHED = ".unfinished-"


class Journal:
    def __init__(self, plan: Plan, sink: _FileDatasink, run: Run) -> None:
        self.plan, self.done, self.version = plan, 0, None
        #: For each task, its rows, its bytes, and the present and the final path of each of its files.
        self.results: list[Any] = []
        has_work = not all(step.is_guest for step in plan.steps)
        is_worth_saving = plan.is_barrier and has_work and plan.has_repeatable_origins()
        if sink.mode != SaveMode.OVERWRITE and (plan.is_repeatable or is_worth_saving):
            # The cores and the size of blocks decide how the source is divided.
            self.version = _Digests().of_deep([plan, sink, run.context, run.cores, run.block_bytes]).hex()

    def recover(self, hidden: Path) -> None:
        """Takes back the files that a killed write has moved, and discards all unless its job is the same."""
        lines = []
        with suppress(FileNotFoundError, ValueError), open(hidden / "journal") as journal:
            for line in journal:
                lines.append(json.loads(line))
        results = [result for _, own in lines[1:] for result in own]
        drafts = {Path(final): Path(draft) for *_, files in results for draft, final in files}
        # Release 0.5.0 kept no journal, but began the names of its files alike.
        unlisted = hidden.parent.rglob(f"{hidden.name.removeprefix(UNFINISHED)}_part-*")
        for final, draft in [*drafts.items(), *((it, hidden / "rows" / it.name) for it in unlisted)]:
            is_inside = hidden.parent.resolve() in final.resolve().parents and draft.parent == hidden / "rows"
            if is_inside and final.exists() and not draft.exists():
                # This also removes an empty folder of a partition, which would count as an earlier result.
                os.renames(final, draft)
        has_source = self.plan.is_repeatable or (hidden / "source").exists()
        if (
            self.version
            and lines[:1] == [self.version]
            and has_source
            and all(map(Path.exists, drafts.values()))
        ):
            self.done, self.results = lines[-1][0] if results else 0, results
            remedy = (
                'if its functions depend on something that has changed, write again with `mode="overwrite"`'
            )
            warnings.warn(
                f"this write continues a killed one in {hidden.parent}: {remedy}", PipelineWarning, 2
            )
            return
        for path in hidden.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def rest(self, hidden: Path) -> Plan:
        """Returns the plan of what is still to be written, whose blocks tell their progress."""
        source = self.plan.source
        if self.version and not self.plan.is_repeatable:
            source = partial(_saved, hidden / "source", source)
        return replace(self.plan, source=partial(_after, self.done, source))

    def noted(self, hidden: Path, written: Iterable[tuple[int | None, Any]]) -> list[Any]:
        """Takes the progress and the result of each further task, and returns the results of all."""
        with open(hidden / "journal", "w", buffering=1) as journal:
            journal.write(f"{json.dumps(self.version)}\n{json.dumps([self.done, self.results])}\n")
            count = len(self.results)
            for progress, result in written:
                self.results.append(result)
                if progress is not None:
                    journal.write(f"{json.dumps([progress, self.results[count:]])}\n")
                    count = len(self.results)
        return self.results


class _Digests(WithoutAnnotations):
    def parts(self, value: Any) -> list[bytes]:
        """What a reference or an actor holds cannot be compared with an earlier run."""
        return (
            [os.urandom(8)] if isinstance(value, (api.ObjectRef, api.ActorHandle)) else super().parts(value)
        )


def _after(done: int, source: Any, run: Run, *inputs: Plan) -> Iterator[Block]:
    numbered = islice(enumerate(source(run, *inputs), 1), done, None)
    return (replace(block, progress=number) for number, block in numbered)


def _saved(folder: Path, source: Any, run: Run, *inputs: Plan) -> Iterable[Block]:
    """Keeps the result of an exchange, so that a write that continues need not compute it again."""
    if folder.exists():
        return (Block.stored(without_pickles(decoded(it.read_bytes()))) for it in sorted(folder.iterdir()))
    blocks = list(run.computed(source(run, *inputs)))
    shutil.rmtree(draft := folder.with_suffix(".draft"), ignore_errors=True)
    draft.mkdir()
    for index, block in enumerate(blocks):
        if OBJECT in (table := block.table()).schema.types:
            return blocks
        (draft / f"{index:09}").write_bytes(encoded(table))
    draft.rename(folder)
    return blocks
