"""What the runner decides itself: Python's `venv`, skips, the selection of jobs and the cache."""

from __future__ import annotations

import io
import os
import tempfile
import unittest
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from unittest import mock

from . import cache, cargo, install, main, skips
from .tiers import PYTHON_TESTS, TIERS, Target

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


class Selecting(unittest.TestCase):
    NET, CLUSTER = Target("mobula-net", "lib", "mobula_net"), Target("mobula", "test", "cluster")

    def built(self, tier: str, only: str) -> list[Target]:
        return list(filter(TIERS[tier].only(only).has_target, [self.NET, self.CLUSTER, PYTHON_TESTS]))

    def test_only_the_programs_of_the_selected_jobs_are_built(self) -> None:
        self.assertEqual(self.built("quick", "mobula-net"), [self.NET])
        self.assertEqual(self.built("quick", "test_tasks"), [PYTHON_TESTS])
        self.assertEqual(self.built("quick", "rust_calls_python"), [PYTHON_TESTS])
        self.assertEqual(self.built("quick", "cluster"), [self.CLUSTER, PYTHON_TESTS])
        self.assertEqual(self.built("quick", "test_workflows"), [])
        self.assertEqual(self.built("features", "test_workflows"), [PYTHON_TESTS])

    def test_the_examples_are_built_only_for_the_manual(self) -> None:
        self.assertEqual(TIERS["features"].only("test_workflows").examples, ())
        self.assertIn("tutorial", TIERS["features"].only("test_manual").examples)


class Caching(unittest.TestCase):
    LIBRARY = ("build/serde/1a/fingerprint/lib-serde.json", "build/serde/1a/out/libserde-1a.rlib")
    OWN = ("build/mobula-net/2b/fingerprint/lib-mobula_net.json", "build/mobula-net/2b/out/a.rlib", "mobula")

    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.object(cache, "CACHE", self.folder / "cache"))

    def build(self, clone: str, *files: str) -> Path:
        for name in files:
            file = self.folder / clone / "debug" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(clone)
        return self.folder / clone

    def files(self, clone: str) -> dict[str, int]:
        folder = self.folder / clone / "debug"
        return {
            str(it.relative_to(folder)): it.stat().st_mtime_ns for it in folder.rglob("*") if it.is_file()
        }

    def test_a_second_clone_gets_the_libraries_with_their_times_but_no_crate_of_mobula(self) -> None:
        cache.store(self.build("first", *self.LIBRARY, *self.OWN))
        cache.restore(self.folder / "second")
        self.assertEqual(self.files("second"), {name: self.files("first")[name] for name in self.LIBRARY})

    def test_a_folder_with_builds_is_left_as_it_is(self) -> None:
        cache.store(self.build("first", *self.LIBRARY))
        cache.restore(self.build("second", *self.OWN))
        self.assertCountEqual(self.files("second"), self.OWN)

    def test_a_cache_that_cannot_be_written_causes_only_a_warning(self) -> None:
        cache.CACHE.write_text("no folder")
        with redirect_stderr(io.StringIO()) as errors:
            cache.store(self.build("first", *self.LIBRARY))
        self.assertIn("is not used", errors.getvalue())
