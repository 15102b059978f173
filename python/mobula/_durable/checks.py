"""Replays the open workflows of a journal against the code of this program, as `mobula check` does."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from .._runtime import declared
from .._runtime.driver import find_binary
from .._runtime.node import why_missing
from . import apps
from .errors import WorkflowError
from .steps import Duration, milliseconds

#: The exit codes with which the command has printed its findings.
CHECKED = (0, 1)


def check_workflows(
    journal: str | os.PathLike[str],
    *,
    journal_key: str | os.PathLike[str] | None = None,
    timeout: Duration = 600,
) -> list[str]:
    """Returns a line for each open workflow that would be stuck with the declared code, or would differ.

    So does a kind that has open workflows or a schedule and no code, and a kind of entity that could not read
    its states or timers. No step runs and nothing is written, so nodes may be using the journal. Raises
    `WorkflowError` if the journal cannot be read, or after the `timeout`.

        import shop

        def test_the_open_refunds_survive_the_deploy():
            assert mobula.check_workflows("backup/shop.db") == []
    """
    declared.check_not_importing()
    if not apps.workflows and not apps.entities:
        raise WorkflowError("this program has declared no workflow: import the new code before the check")
    if why := why_missing("check"):
        raise WorkflowError(why)
    flags = ["--json", f"--python={sys.executable}", f"--timeout={milliseconds(timeout, 'timeout') // 1_000}"]
    flags += [] if journal_key is None else [f"--journal-key={os.fspath(journal_key)}"]
    # Other users could read the password of a journal on the command line.
    environment = {**os.environ, "MOBULA_JOURNAL": os.fspath(journal)}
    command = [find_binary(), "check", *flags, *declared.node_flags()]
    checked = subprocess.run(command, env=environment, capture_output=True, encoding="utf-8")
    if checked.returncode not in CHECKED or not checked.stdout:
        raise WorkflowError(checked.stderr.strip().removeprefix("mobula: "))
    findings = json.loads(checked.stdout)["findings"]
    return [f"{it['subject']}: {it['text']}" for it in findings if it["effect"] != "unchecked"]
