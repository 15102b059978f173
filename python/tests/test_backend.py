"""What the build backend asks of maturin and Cargo. Nothing is compiled."""

import os
import re
import shlex
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

REPOSITORY = Path(__file__).resolve().parents[2]
with mock.patch.object(sys, "path", [str(REPOSITORY / "python/backend"), *sys.path]):
    import mobula_build
    import mobula_cargo

MANIFEST = (REPOSITORY / "Cargo.toml").read_text("utf-8")
SMALLEST = "--features=cli,cuda,operate,tasks"


class Build(unittest.TestCase):
    """A machine with two cores and Python 3.11, whose only programs are those of `add_program`."""

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.patch(mobula_cargo, "CPU_QUOTA", self.folder / "cpu.max")
        self.patch(mobula_cargo.platform, "system", lambda: "Linux")
        self.patch(mobula_build, "_compiles", lambda: True)
        self.set_cores(2)

    def patch(self, target, name, value):
        patched = mock.patch.object(target, name, value, create=True)
        patched.start()
        self.addCleanup(patched.stop)

    def set_cores(self, count):
        self.patch(os, "sched_getaffinity", lambda _: range(count))

    def add_program(self, name, script):
        (self.folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / name).chmod(0o755)

    def build(self, settings=None, users="", **variables):
        """Returns the arguments that maturin gets, and keeps its variables."""
        maturin = mock.Mock(**{"get_maturin_pep517_args.return_value": shlex.split(users)})
        with mock.patch.dict(os.environ, {"PATH": str(self.folder), **variables}, clear=True):
            with mock.patch.dict(sys.modules, maturin=maturin):
                mobula_build.build_wheel("wheels", settings)
            self.variables = dict(os.environ)
        return shlex.split(maturin.build_wheel.call_args.args[1]["maturin.build-args"])


class Features(Build):
    def test_the_default_is_complete(self):
        self.assertEqual(self.build(), ["--features=wheel"])
        self.assertEqual(self.build(MOBULA_FEATURES=""), ["--features=wheel"])

    def test_a_setting_or_a_variable_chooses_the_smallest_program(self):
        self.assertEqual(self.build({"features": "tasks"}), [SMALLEST])
        self.assertEqual(self.build(MOBULA_FEATURES="tasks"), [SMALLEST])

    def test_the_setting_wins_over_the_variable(self):
        self.assertEqual(self.build({"features": "tasks"}, MOBULA_FEATURES="kafka"), [SMALLEST])

    def test_every_choice_has_tasks(self):
        for names in ["serve", "serve, tasks", "serve tasks", ["serve", "tasks"]]:
            self.assertEqual(self.build({"features": names}), ["--features=cli,cuda,operate,serve,tasks"])

    def test_what_needs_a_journal_has_all_of_durable(self):
        expected = "--features=cli,crash-test,cuda,durable,kafka,operate,tasks"
        self.assertEqual(self.build({"features": "kafka"}), [expected])

    def test_an_unknown_name_is_refused_in_the_first_call_with_the_valid_ones(self):
        with self.assertRaisesRegex(SystemExit, "no feature `task`: choose from tasks, serve, .*, mdns"):
            mobula_build.get_requires_for_build_wheel({"features": "serve,task"})

    def test_the_arguments_of_the_user_come_last(self):
        users = ["--locked", "--", "-C", "link-args=-a -b"]
        self.assertEqual(self.build({"features": "tasks"}, shlex.join(users)), [SMALLEST, *users])

    def test_all_names_together_are_the_feature_wheel(self):
        wheel = re.findall(r'"(.+?)"', re.search(r"(?ms)^wheel = \[(.*?)\]", MANIFEST)[1])
        offered = {feature for features in mobula_cargo.FEATURES.values() for feature in features}
        # The connectors imply `streams`.
        self.assertEqual(offered, {*wheel, "streams"})

    def test_the_remedies_of_the_program_use_the_same_names(self):
        source = (REPOSITORY / "src/bin/mobula/missing.rs").read_text("utf-8")
        named = re.findall(r'\("([\w-]+)", "(\w+)", cfg!\(feature = "\1"\)\)', source)
        self.assertEqual({name for _, name in named}, set(mobula_cargo.FEATURES))
        for feature, name in named:
            self.assertIn(feature, mobula_cargo.FEATURES[name])

    def test_pyproject_names_no_features_since_maturin_would_add_them(self):
        self.assertNotRegex((REPOSITORY / "python/pyproject.toml").read_text("utf-8"), r"(?m)^features\b")


class OpenSsl(Build):
    def setUp(self):
        super().setUp()
        self.add_program("pkg-config", "echo -lssl -lcrypto")
        self.add_compiler("true")

    def add_compiler(self, probe):
        self.add_program("compiled", probe)
        self.add_program("cc", f'[ "$4 $5" = "-lssl -lcrypto" ] && /bin/cp "{self.folder}/compiled" "$3"')

    def no_vendor(self, users="", **variables):
        self.build(users=users, **variables)
        return self.variables.get("OPENSSL_NO_VENDOR")

    def test_that_of_the_system_is_used(self):
        self.assertEqual(self.no_vendor(), "1")

    def test_one_is_compiled_without_pkg_config(self):
        (self.folder / "pkg-config").unlink()
        self.assertIsNone(self.no_vendor())

    def test_one_is_compiled_if_pkg_config_knows_none(self):
        self.add_program("pkg-config", "exit 1")
        self.assertIsNone(self.no_vendor())

    def test_one_is_compiled_without_headers(self):
        self.add_program("cc", "exit 1")
        self.assertIsNone(self.no_vendor())

    def test_one_is_compiled_if_a_program_would_not_find_the_library(self):
        self.add_compiler("exit 127")
        self.assertIsNone(self.no_vendor())

    def test_one_is_compiled_for_other_machines(self):
        for users in ["--zig", "--target aarch64-unknown-linux-gnu", "--compatibility=manylinux_2_28"]:
            self.assertIsNone(self.no_vendor(users))

    def test_the_choice_of_the_user_wins(self):
        self.assertEqual(self.no_vendor(OPENSSL_NO_VENDOR="0"), "0")
        self.assertIsNone(self.no_vendor(X86_64_UNKNOWN_LINUX_GNU_OPENSSL_NO_VENDOR="0"))
        self.assertEqual(self.no_vendor(OPENSSL_DIR="/opt/openssl", PKG_CONFIG="absent"), "1")


class Cores(Build):
    def setUp(self):
        super().setUp()
        self.set_cores(8)

    def test_eight_cores_get_more_units_also_in_the_packages_with_a_number_of_their_own(self):
        arguments = self.build()
        self.assertIn("--config=profile.release.codegen-units=8", arguments)
        for table, body in re.findall(r"(?ms)^\[(profile\.\w+\.package)\]$(.*?)(?=^\[|\Z)", MANIFEST):
            for package in set(re.findall(r"(?m)^([\w-]+)\b.*codegen-units", body)) - {"mobula-fraud"}:
                self.assertIn(f"--config={table}.{package}.codegen-units=8", arguments)

    def test_fewer_cores_or_jobs_keep_the_profile(self):
        self.assertEqual(self.build(CARGO_BUILD_JOBS="2"), ["--features=wheel"])
        self.set_cores(7)
        self.assertEqual(self.build(), ["--features=wheel"])

    def test_the_quota_of_a_container_counts(self):
        mobula_cargo.CPU_QUOTA.write_text("200000 100000\n")
        self.assertEqual(self.build(), ["--features=wheel"])
        mobula_cargo.CPU_QUOTA.write_text("max 100000\n")
        self.assertGreater(len(self.build()), 1)

    def test_the_number_of_the_user_wins(self):
        self.assertEqual(self.build(CARGO_PROFILE_WHEEL_CODEGEN_UNITS="1"), ["--features=wheel"])
