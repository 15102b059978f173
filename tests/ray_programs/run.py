"""Runs another project's own tests, unchanged, on `mobula.ray`. `.ci/steps.sh` says what to install.

    python tests/ray_programs/run.py SUITE FOLDER [pytest's arguments]

SUITE is ray, ray_data, verl, xgboost_ray, modin, small, flaml, tuning or large_data. FOLDER has the project's
tests: its unpacked source, or the `site-packages` into which it was installed. For the last four it is the
folder of this file. For Ray it is `python/ray/tests` of its source, and RAY_TESTS can name other files there,
as in "failure generators". For Ray Data it is `python/ray/data/tests`. The tests run in a network namespace
that has only loopback. The exit code is 0 if exactly those fail that failures.txt lists. Those that it calls
not applicable are not run.

If PYTHON_WITH_RAY names the Python of an environment with Ray, the tests of Ray Data run on that instead,
also those that failures.txt calls not applicable. That shows which of them Ray itself fails.
"""

import os
import subprocess
import sys
import tempfile
import zlib
from collections import Counter
from pathlib import Path

import pytest

RAY_TESTS = """basic basic_2 actor asyncio cancel wait serialization actor_pool queue streaming_generator
    placement_group"""
RAY_DATA_TESTS = """map consumption iterator all_to_all sort split union zip formats csv json parquet
    text binary image numpy pandas"""
# A test of Ray that takes longer counts as a hang.
RAY_TIMEOUT_S = 180
SUITES = {
    "ray": [f"test_{name}.py" for name in os.environ.get("RAY_TESTS", RAY_TESTS).split()],
    "ray_data": [f"test_{name}.py" for name in os.environ.get("RAY_TESTS", RAY_DATA_TESTS).split()],
    "verl": ["tests/single_controller/test_*cpu.py"],
    "xgboost_ray": [
        "xgboost_ray/tests/test_end_to_end.py",
        "xgboost_ray/tests/test_fault_tolerance.py",
    ],
    "modin": ["modin/tests/pandas/dataframe/test_*.py"],
    "small": ["small_programs.py"],
    "flaml": ["flaml_programs.py"],
    "tuning": ["tuning_programs.py"],
    "large_data": ["large_data.py"],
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
    "FLWR_DISABLE_UPDATE_CHECK": "1",
    "FLWR_TELEMETRY_ENABLED": "0",
    "HAMILTON_TELEMETRY_ENABLED": "false",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_OFFLINE": "1",
    "MODIN_CPUS": "2",
    "MODIN_ENGINE": "ray",
    "PREFECT_CLOUD_ENABLE_ORCHESTRATION_TELEMETRY": "false",
    "PREFECT_HOME": "prefect",
    "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
    "PREFECT_SERVER_EPHEMERAL_STARTUP_TIMEOUT_SECONDS": "300",
    "RAY_worker_niceness": "0",
    "VERL_USE_EXTERNAL_PLUGINS": "none",
    "WANDB_MODE": "disabled",
}
INSIDE = "RAY_PROGRAMS_INSIDE"
NOT_APPLICABLE = "# Not applicable"
PYTHON_WITH_RAY = os.environ.get("PYTHON_WITH_RAY")


class Tally:
    """A plugin of pytest that takes the sample, and notes the outcome of each test."""

    def __init__(self, sample, left_out):
        self.sample, self.left_out, self.collected, self.outcomes = (
            sample,
            left_out,
            0,
            {},
        )

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        self.collected = len(items)
        items[:] = [item for item in items if not is_among(item.nodeid, self.left_out)]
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
    if PYTHON_WITH_RAY:
        python = [Path(__file__).resolve().parents[2] / "benches/rivals/isolated", PYTHON_WITH_RAY]
    else:
        namespace = ["unshare", "--net", *["--map-root-user"] * (os.geteuid() != 0)]
        shell = ["sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        python = [*namespace, *shell, sys.executable, "-m", "mobula.ray"]
    command = [*python, os.path.abspath(__file__), suite, os.path.abspath(folder), *arguments]
    with tempfile.TemporaryDirectory() as scratch:
        return subprocess.run(command, cwd=scratch, env={**os.environ, **VARIABLES, INSIDE: "1"}).returncode


def listed_failures():
    """Returns the tests that fail, and those that are not applicable."""
    failing, left_out = set(), set()
    for paragraph in Path(__file__).with_name("failures.txt").read_text().split("\n\n"):
        names = [line for line in paragraph.splitlines() if not line.startswith("#")]
        (left_out if paragraph.startswith(NOT_APPLICABLE) else failing).update(names)
    return failing, left_out


def is_among(test, names):
    """A name without parameters stands for all its variants."""
    return test in names or test.partition("[")[0] in names


def run(suite, folder, *arguments):
    files = [str(path) for pattern in SUITES[suite] for path in sorted(Path(folder).glob(pattern))]
    if not files:
        sys.exit(f"{folder} has no {SUITES[suite][0]}")
    failing, left_out = (set(), set()) if PYTHON_WITH_RAY else listed_failures()
    tally = Tally(MODIN_SAMPLE if suite == "modin" else 1, left_out)
    options = [
        "-q",
        "-c",
        os.devnull,
        f"--rootdir={folder}",
        f"--confcutdir={folder}",
        "-pno:cacheprovider",
    ]
    options += MODIN_SETTINGS if suite == "modin" else []
    if suite in ("ray", "ray_data"):
        options += ["--noconftest", f"-p{suite}_support", f"--timeout={RAY_TIMEOUT_S}"]
    pytest.main([*options, "--disable-warnings", *arguments, *files], plugins=[tally])
    counts = ", ".join(f"{count} {outcome}" for outcome, count in Counter(tally.outcomes.values()).items())
    print(f"{suite}: ran {len(tally.outcomes)} of {tally.collected} tests: {counts}")
    if suite == "ray_data":
        print(share_of_functions(tally.outcomes))
    failed = {name for name, outcome in tally.outcomes.items() if outcome == "failed"}
    surprises = failed ^ {name for name in tally.outcomes if is_among(name, failing)}
    for name in sorted(surprises):
        print(f"{'fails, but is not' if name in failed else 'does not fail, but is'} in failures.txt: {name}")
    return int(bool(surprises) or not tally.outcomes)


def share_of_functions(outcomes):
    """A function passes if none of its variants fails."""
    ran, failed = (
        {name.partition("[")[0] for name, outcome in outcomes.items() if outcome in wanted}
        for wanted in (["passed", "failed"], ["failed"])
    )
    return f"{len(ran - failed)} of {len(ran)} applicable functions pass"


if __name__ == "__main__":
    if len(sys.argv) < 3 or sys.argv[1] not in SUITES:
        sys.exit(__doc__)
    sys.exit((run if INSIDE in os.environ else isolate)(*sys.argv[1:]))
