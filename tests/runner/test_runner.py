"""The checks that the runner makes itself: for Python's `venv`, and for skips."""

from __future__ import annotations

import io
import os
import tempfile
import unittest
from contextlib import redirect_stdout
from pathlib import Path
from unittest import mock

from . import cargo, install, main, skips
from .tiers import TIERS

LACKS_LIGHTNING = "SKIPPED: test_fit needs lightning (pip install lightning)\n"


class Preparing(unittest.TestCase):
    def test_a_python_without_venv_is_refused_before_anything_is_compiled(self) -> None:
        with tempfile.TemporaryDirectory() as folder, mock.patch.object(cargo, "build") as build:
            with mock.patch.multiple(install, VENV=Path(folder), find_spec=lambda name: name != "ensurepip"):
                with self.assertRaisesRegex(SystemExit, "apt install python3-venv"):
                    main.prepare(TIERS["quick"])
        build.assert_not_called()


class Skips(unittest.TestCase):
    def passes(self, log: str) -> bool:
        with mock.patch.dict(os.environ, CI="true"), redirect_stdout(io.StringIO()):
            return skips.report_log(log)

    def test_a_part_may_lack_only_what_another_installs(self) -> None:
        self.assertTrue(self.passes(f"#### submission\n{LACKS_LIGHTNING}#### pytorch\n"))
        self.assertFalse(self.passes(f"#### pytorch\n{LACKS_LIGHTNING}#### cross\n"))

    def test_a_log_without_parts_counts_as_a_whole(self) -> None:
        self.assertTrue(self.passes(LACKS_LIGHTNING))
        self.assertFalse(self.passes("SKIPPED: test_video needs ffmpeg (apt install ffmpeg)\n"))
