"""Runs another project's own tests, unchanged, on `mobula.ray`. docs/reference/ray.md says what to install.

    python tests/ray_programs/run.py verl|xgboost_ray|modin FOLDER [arguments of pytest]

FOLDER has the project's tests: its unpacked source, or the `site-packages` into which it was installed.
The tests run in a network namespace that has only loopback. The exit code is 0 if exactly those fail that
failures.txt lists.
"""

import os
import subprocess
import sys
import tempfile
import zlib
from collections import Counter
from pathlib import Path

import pytest

SUITES = {
    "verl": ["tests/single_controller/test_*cpu.py"],
    "xgboost_ray": ["xgboost_ray/tests/test_end_to_end.py", "xgboost_ray/tests/test_fault_tolerance.py"],
    "modin": ["modin/tests/pandas/dataframe/test_*.py"],
}
# Of Modin's tests, those run whose name has a CRC-32 that this divides.
MODIN_SAMPLE = 20
# What Modin's setup.cfg asks of pytest. Its wheel lacks that file.
MODIN_SETTINGS = [
    *("-m", "not exclude_by_default"),
    *("-o", "xfail_strict=true"),
    *("-o", "filterwarnings=error:.*defaulting to pandas.*:UserWarning"),
]
VARIABLES = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "DO_NOT_TRACK": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_OFFLINE": "1",
    "MODIN_CPUS": "2",
    "MODIN_ENGINE": "ray",
    "VERL_USE_EXTERNAL_PLUGINS": "none",
    "WANDB_MODE": "disabled",
}
INSIDE = "RAY_PROGRAMS_INSIDE"


class Tally:
    """A plugin of pytest that takes the sample, and notes the outcome of each test."""

    def __init__(self, sample):
        self.sample, self.collected, self.outcomes = sample, 0, {}

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        self.collected = len(items)
        items[:] = [item for item in items if zlib.crc32(item.nodeid.encode()) % self.sample == 0]

    def pytest_collectreport(self, report):
        if report.failed:
            self.outcomes[report.nodeid] = "failed"

    def pytest_runtest_logreport(self, report):
        if report.when == "call" or not report.passed:
            is_expected = report.skipped and hasattr(report, "wasxfail")
            self.outcomes[report.nodeid] = "failed as the project expects" if is_expected else report.outcome


def isolate(suite, folder, *arguments):
    """Starts this program again, without a network and with `import ray`."""
    program = [sys.executable, "-m", "mobula.ray", os.path.abspath(__file__), suite, os.path.abspath(folder)]
    namespace = ["unshare", "--net", *["--map-root-user"] * (os.geteuid() != 0)]
    command = [*namespace, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *program, *arguments]
    with tempfile.TemporaryDirectory() as scratch:
        return subprocess.run(command, cwd=scratch, env={**os.environ, **VARIABLES, INSIDE: "1"}).returncode


def run(suite, folder, *arguments):
    files = [str(path) for pattern in SUITES[suite] for path in sorted(Path(folder).glob(pattern))]
    if not files:
        sys.exit(f"{folder} has no {SUITES[suite][0]}")
    tally = Tally(MODIN_SAMPLE if suite == "modin" else 1)
    options = ["-q", "-c", os.devnull, f"--rootdir={folder}", f"--confcutdir={folder}", "-pno:cacheprovider"]
    options += MODIN_SETTINGS if suite == "modin" else []
    pytest.main([*options, "--disable-warnings", *arguments, *files], plugins=[tally])
    counts = ", ".join(f"{count} {outcome}" for outcome, count in Counter(tally.outcomes.values()).items())
    print(f"{suite}: ran {len(tally.outcomes)} of {tally.collected} tests: {counts}")
    failed = {name for name, outcome in tally.outcomes.items() if outcome == "failed"}
    lines = Path(__file__).with_name("failures.txt").read_text().splitlines()
    surprises = failed ^ (tally.outcomes.keys() & lines)
    for name in sorted(surprises):
        print(f"{'fails, but is not' if name in failed else 'does not fail, but is'} in failures.txt: {name}")
    return int(bool(surprises) or not tally.outcomes)


if __name__ == "__main__":
    if len(sys.argv) < 3 or sys.argv[1] not in SUITES:
        sys.exit(__doc__)
    sys.exit((run if INSIDE in os.environ else isolate)(*sys.argv[1:]))
