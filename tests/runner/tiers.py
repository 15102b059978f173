"""Which tests belong to which tier.

Every test program of the workspace is in `quick`, `features` or `rigs`, and a new one is in `features`
until it is named here. Of the Python modules, `training` has those for training and its libraries. `agents`
is a selection from `features`, and `sql` runs some of that tier again, with DataFusion compiled in, and
`test_lakes`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from . import ROOT


class Target(NamedTuple):
    """Something that Cargo compiles into a test program."""

    package: str
    #: `lib`, `bin`, `test` or `example`.
    kind: str
    name: str

    @property
    def job(self) -> str:
        """The name of the job that runs it."""
        return self.package if self.kind == "lib" else " ".join(self)


#: It runs each Python module as one test, and each of its tests is a job.
PYTHON_TESTS = Target("mobula", "test", "python")


@dataclass(frozen=True)
class Tier:
    covers: str
    #: The arguments of Cargo that select packages and features.
    flags: list[str]
    has_target: Callable[[Target], bool]
    #: Whether a test of `tests/python.rs` belongs to it, by its name there.
    has_python_test: Callable[[str], bool] = lambda _: False
    #: The file in `python/tests` that lists the packages for these tests.
    requirements: str | None = None
    #: Whether it tests the examples in the documentation.
    has_doc_tests: bool = False
    #: The examples that the manual and the later steps of `.ci/run` run as programs.
    examples: tuple[str, ...] = ()

    def only(self, text: str) -> Tier:
        """Returns the part of this tier whose jobs have the text in their names."""
        python = [name for name in python_tests() if self.has_python_test(name) and text in f"python {name}"]
        return replace(
            self,
            has_target=lambda it: (
                self.has_target(it) and (bool(python) if it == PYTHON_TESTS else text in it.job)
            ),
            has_python_test=lambda name: self.has_python_test(name) and text in f"python {name}",
            has_doc_tests=self.has_doc_tests and text in "documentation",
            examples=self.examples if "features::test_manual" in python else (),
        )


CORE = [
    "emulated-gpus",
    "mobula-actors",
    "mobula-command",
    "mobula-decisions",
    "mobula-environments",
    "mobula-keyed",
    "mobula-macros",
    "mobula-net",
    "mobula-node",
    "mobula-platform",
    "mobula-resources",
    "mobula-supervision",
    "mobula-tables",
    "mobula-tasks",
    "simulated-world",
    "test-support",
]
QUICK_TESTS_OF_THE_ROOT = ["cli", "cluster", "corpus", "fraud", "python", "simulation", "tidy"]
#: These two have further tests with the other features.
ALSO_WITH_FEATURES = ["fraud", "python"]
RIGS = ["faults", "gpu_check", "recover", "scale", "siege", "simulate", "upgrade_ledger", "upgrade_probe"]
EXAMPLES = tuple(
    "accounts agents carts chat_room counter digits fraud fraud_stream payments photos service shop "
    "tutorial".split()
)
TRAINING_MODULES = (
    "dask joblib libraries ray_data ray_data_files ray_data_stages ray_train ray_tune sweeps training "
    "training_moves".split()
)
RIVALS = [f"rivals-{name}" for name in ("data", "durable", "harness", "serve", "streams", "tasks")]

QUICK_FEATURES = "cli cuda fuzz keyed mdns operate ractor relay tasks test-util".split()
if sys.platform == "linux":
    QUICK_FEATURES.append("simulation")
#: Beyond the wheel, there are the features that only Rust programs use.
OTHER_FEATURES = "images otlp profiling s3 schedules websockets wheel".split()
#: With these packages selected, every library has the same features as with all of them.
SET_FEATURES = ["mobula", "mobula-fraud", "mobula-net", "mobula-platform", "test-support"]


def python_tests() -> Iterator[str]:
    """Yields the names of the tests of `tests/python.rs` from its source, so that it need not be built."""
    _, *modules = re.split(r"mod (\w+) \{", (ROOT / "tests/python.rs").read_text())
    files = [(file.stem, file.read_text()) for file in ROOT.glob("tests/python/*.rs")]
    for module, source in [*zip(modules[::2], modules[1::2]), *files]:
        for name in re.findall(r"\btest_\w+|(?<=fn )\w+", source):
            yield f"{module}::{name}"


def is_quick(target: Target) -> bool:
    is_of_root = (target.package, target.kind) == ("mobula", "test")
    return target.package in CORE or (is_of_root and target.name in QUICK_TESTS_OF_THE_ROOT)


def is_rig(target: Target) -> bool:
    return target.package in RIVALS or (target.kind == "example" and target.name in RIGS)


def is_of_features(target: Target) -> bool:
    is_repeated = target.kind == "test" and target.name in ALSO_WITH_FEATURES
    return is_repeated or not (is_quick(target) or is_rig(target))


def is_quick_python_test(name: str) -> bool:
    return name.startswith(("quick::", "interop::", "rights::"))


def is_agents_python_test(name: str) -> bool:
    return "::test_agents_" in name or name.endswith("::test_mcp")


def is_training_python_test(name: str) -> bool:
    return name.removeprefix("features::test_") in TRAINING_MODULES


def is_python_test_of_features(name: str) -> bool:
    return not (is_quick_python_test(name) or is_training_python_test(name) or name.endswith("::test_lakes"))


def features(names: list[str]) -> list[str]:
    for_tests = ["mobula-platform/test-portable", "test-support/shared-features"]
    return ["--features=" + ",".join([*(f"mobula/{name}" for name in names), *for_tests])]


FEATURES_BUT_SQL = [
    *features(QUICK_FEATURES + OTHER_FEATURES),
    "--features=mobula-data/fuzz,mobula-fraud/full",
]
ALL_BUT_SQL = ["--workspace", *(f"--exclude={package}" for package in RIVALS), *FEATURES_BUT_SQL]
#: What a submission lints and documents. Of the rivals' crates, only this one depends on DataFusion.
LINTED_WITHOUT_SQL = ["--workspace", "--exclude=rivals-data", *FEATURES_BUT_SQL]
EVERYTHING = ["--workspace", "--all-features"]

TIERS = {
    "quick": Tier(
        "the actor runtime, the cluster, the main job, tasks, and Python's tasks and actors",
        [*(f"--package={package}" for package in ["mobula", *CORE]), *features(QUICK_FEATURES)],
        is_quick,
        is_quick_python_test,
        "requirements-quick.txt",
    ),
    "features": Tier(
        "all other features as the wheel has them, and the examples in the documentation",
        ALL_BUT_SQL,
        is_of_features,
        is_python_test_of_features,
        "requirements.txt",
        has_doc_tests=True,
        examples=EXAMPLES,
    ),
    "agents": Tier(
        "MCP, and the adapters for LangGraph, Pydantic AI and OpenAI's Agents SDK",
        ALL_BUT_SQL,
        lambda target: target == PYTHON_TESTS,
        is_agents_python_test,
        "requirements.txt",
    ),
    "training": Tier(
        "training, sweeps, Ray's Data, Train and Tune, and the back ends for joblib and Dask",
        ALL_BUT_SQL,
        lambda target: target == PYTHON_TESTS,
        is_training_python_test,
        "requirements.txt",
    ),
    "python": Tier(
        "the Python modules of the tiers quick, features and training",
        ALL_BUT_SQL,
        lambda target: target == PYTHON_TESTS,
        lambda name: not name.endswith("::test_lakes"),
        "requirements.txt",
        examples=EXAMPLES,
    ),
    "sql": Tier(
        "pipelines with DataFusion compiled in, as the features `sql` and `full` have it",
        EVERYTHING,
        lambda target: target.package == "mobula-data" or target == PYTHON_TESTS,
        lambda name: name.endswith(("::test_data", "::test_exact_sql", "::test_lakes", "::test_sql")),
        "requirements.txt",
        has_doc_tests=True,
    ),
    "rigs": Tier("the unit tests of the rigs and of the benchmarks against rivals", EVERYTHING, is_rig),
}

#: The jobs that take longest, in that order. They start first, so that none of them runs alone at the end.
LONGEST = [
    "documentation",
    "test_manual",
    "test_agents_langgraph",
    "test_agents_langgraph_effects",
    "test_agents_langgraph_provider",
    "test_agents_openai",
    "test durable",
    "test_agents_pydantic",
    "test cluster",
    "test simulation",
    "test sim",
    "test_streams_nodes",
    "test_sql",
    "test data",
    "test_services_on_cluster",
    "test_launched",
    "test operate",
    "test_workflow_crashes",
    "test_training",
    "mobula-net",
    "test_supervised",
    "test_cluster",
    "test behaviour",
]
